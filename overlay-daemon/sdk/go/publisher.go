package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"
)

const (
	maxQueuedEvents = 10_000
	maxQueuedBytes  = 16 << 20
	// A pack grows only to this size, but a single event may be larger.
	packBytes = 256 << 10
	// With its brackets, it stays below the limit of a message.
	maxEventBytes = 1<<20 - 3
)

// A PublishOption configures [Client.Publish], or each request of a [Publisher].
type PublishOption func(*publishOptions)

type publishOptions struct {
	sender, traceparent string
	timeout             time.Duration
}

// WithSender sets any name, by which subscribers can recognise the message.
func WithSender(name string) PublishOption { return func(o *publishOptions) { o.sender = name } }

// WithTraceparent sets the W3C trace context that subscribers get.
func WithTraceparent(traceparent string) PublishOption {
	return func(o *publishOptions) { o.traceparent = traceparent }
}

// WithTimeout sets for how long a request is repeated if no context has a deadline for it. The default is 30 s.
func WithTimeout(timeout time.Duration) PublishOption {
	return func(o *publishOptions) { o.timeout = timeout }
}

// Publish publishes bytes, text or JSON. It returns the message's id once the mesh has accepted it.
func (c *Client) Publish(ctx context.Context, topic string, data any, options ...PublishOption) (string, error) {
	body, err := encode(data)
	if err != nil {
		return "", err
	}
	id, failure := c.publish(ctx, c.sendQueued, topic, body, apply(publishOptions{}, options))
	return id, failure.orNil()
}

func (c *Client) publish(ctx context.Context, send sendFunc, topic string, body content, o publishOptions) (string, *Error) {
	if err := checkUnit("WithTimeout", o.timeout); err != nil {
		return "", &Error{Detail: err.Error()}
	}
	header, failure := o.header()
	if failure != nil {
		return "", failure
	}
	r := request{method: http.MethodPost, path: topicPath(topic), header: header, content: body}
	accepted, failure := c.write(ctx, send, r, cmp.Or(o.timeout, defaultTimeout))
	return accepted.ID, failure
}

// header returns nil if the options need none.
func (o publishOptions) header() (http.Header, *Error) {
	if o.sender == "" && o.traceparent == "" {
		return nil, nil
	}
	header := http.Header{}
	for name, value := range map[string]string{"Overlay-Sender": o.sender, "Traceparent": o.traceparent} {
		if strings.ContainsFunc(value, unicode.IsControl) {
			return nil, &Error{Detail: name + " must not have control characters"}
		}
		if value != "" {
			header.Set(name, value)
		}
	}
	return header, nil
}

func topicPath(topic string) string { return "/topics/" + url.PathEscape(topic) }

// A Receipt has the result of one event of a [Publisher].
type Receipt struct {
	done    wakeup
	id      string
	failure *Error
}

// Wait returns the event's id once the mesh has accepted it. If ctx ends first, the event may still be published.
func (r *Receipt) Wait(ctx context.Context) (string, error) {
	if err := r.done.wait(ctx, nil); err != nil {
		return "", &Error{Detail: err.Error(), MaybeAccepted: true, cause: err}
	}
	return r.id, r.failure.orNil()
}

type queuedEvent struct {
	content
	receipt *Receipt
}

// A Publisher publishes on one topic in the order of the calls, and packs what has queued up. It is safe for concurrent use.
type Publisher struct {
	client  *Client
	topic   string
	options publishOptions

	mu         sync.Mutex
	changed    sync.Cond
	queue      []queuedEvent
	bytes      int
	isSending  bool
	unreported *Error
	// Why no more events are taken.
	refusal *Error
}

// Publisher returns a publisher for one topic.
func (c *Client) Publisher(topic string, options ...PublishOption) *Publisher {
	p := &Publisher{client: c, topic: topic, options: apply(publishOptions{}, options)}
	p.changed.L = &p.mu
	return p
}

// Publish queues a []byte, or anything else as JSON. It blocks only while the queue is full, and until ctx ends. You need
// not wait for the receipt: failures are also logged, and [Publisher.Close] reports them.
func (p *Publisher) Publish(ctx context.Context, data any) (*Receipt, error) {
	event := queuedEvent{content{contentType: packType}, &Receipt{done: newWakeup()}}
	var err error
	if _, isBinary := data.([]byte); isBinary {
		event.content, err = encode(data)
	} else {
		event.bytes, err = encodeJSON(data)
	}
	if err != nil {
		return nil, err
	}
	if len(event.bytes) > maxEventBytes {
		return nil, errors.New("overlay: an event must be smaller than 1 MiB")
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for p.refusal == nil && (len(p.queue) >= maxQueuedEvents || p.bytes+len(event.bytes) > maxQueuedBytes) {
		if ctx.Err() != nil {
			return nil, &Error{Detail: "the publisher's queue is full", cause: ctx.Err()}
		}
		stop := context.AfterFunc(ctx, p.wake)
		p.changed.Wait()
		stop()
	}
	if p.refusal != nil {
		return nil, p.refusal
	}
	p.queue = append(p.queue, event)
	p.bytes += len(event.bytes)
	if !p.isSending {
		p.isSending = true
		p.client.setBusy(p, true)
		go p.run()
	}
	return event.receipt, nil
}

func (p *Publisher) wake() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.changed.Broadcast()
}

// Close waits for all queued events, and returns the first error that any event has had.
func (p *Publisher) Close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refusal = cmp.Or(p.refusal, &Error{Detail: "the publisher is closed"})
	p.changed.Broadcast()
	for p.isSending {
		p.changed.Wait()
	}
	failure := p.unreported
	p.unreported = nil
	p.client.setBusy(p, false)
	return failure.orNil()
}

func (p *Publisher) run() {
	for batch := p.nextBatch(); len(batch) > 0; batch = p.nextBatch() {
		body := batch[0].content
		isPack := body.contentType == packType
		if isPack {
			body = pack(batch)
		}
		id, failure := p.client.publish(context.Background(), p.client.sendAlone, p.topic, body, p.options)
		if failure != nil {
			p.fail(batch, failure)
			continue
		}
		expected := p.length() + len(batch)
		var sleepers sync.WaitGroup
		for index, event := range batch {
			event.receipt.id = id
			if isPack {
				event.receipt.id += "." + strconv.Itoa(index)
			}
			event.receipt.done.fire(&sleepers)
		}
		letCallersReturn(&sleepers, expected, p.length)
	}
}

func (p *Publisher) length() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.queue)
}

func pack(batch []queuedEvent) content {
	size := 1
	for _, event := range batch {
		size += len(event.bytes) + 1
	}
	array := append(make([]byte, 0, size), '[')
	for _, event := range batch {
		array = append(append(array, event.bytes...), ',')
	}
	array[len(array)-1] = ']'
	return content{packType, array}
}

func (p *Publisher) nextBatch() []queuedEvent {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.changed.Broadcast()
	count := 0
	size := 0
	for _, event := range p.queue {
		size += len(event.bytes) + 1
		if count > 0 && (size > packBytes || event.contentType != packType || p.queue[0].contentType != packType) {
			break
		}
		count++
		p.bytes -= len(event.bytes)
	}
	batch := slices.Clone(p.queue[:count])
	clear(p.queue[:count])
	p.queue = p.queue[count:]
	if len(batch) == 0 {
		p.isSending = false
		p.client.setBusy(p, p.unreported != nil)
	}
	return batch
}

func (p *Publisher) fail(batch []queuedEvent, failure *Error) {
	unsent := &Error{Status: failure.Status, Detail: "an earlier event has failed: " + failure.Detail}
	p.mu.Lock()
	queued := p.queue
	p.queue = nil
	p.bytes = 0
	p.unreported = cmp.Or(p.unreported, failure)
	// The sidecar may go on trying, so a later event could overtake these.
	if failure.MaybeAccepted {
		p.refusal = unsent
	}
	p.mu.Unlock()
	p.client.warn(fmt.Sprintf("publishing on %s has failed: %s", p.topic, failure.Detail))
	reject(batch, failure)
	reject(queued, unsent)
}

func reject(events []queuedEvent, failure *Error) {
	for _, event := range events {
		event.receipt.failure = failure
		event.receipt.done.fire(nil)
	}
}
