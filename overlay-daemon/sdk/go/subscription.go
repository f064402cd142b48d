package overlay

import (
	"context"
	"encoding/json"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// An Event is a [Message] or a [Gap].
type Event interface{ isEvent() }

// A Message is a message, or one event of a pack.
type Message struct {
	Topic string
	// Data is JSON, text or bytes, as ContentType says. An event of a pack is always JSON.
	Data        []byte
	ContentType string
	ID          string
	Sender      string
	Traceparent string
}

// A Gap says that messages are lost, or may be.
type Gap struct {
	// Topic is empty if it is unknown.
	Topic string
	// Missed is a lower bound.
	Missed uint64
}

func (Message) isEvent() {}
func (Gap) isEvent()     {}

// A SubscribeOption says where a subscription begins. Without one, it begins now.
type SubscribeOption func(*subscribeOptions)

type subscribeOptions struct {
	since *time.Duration
	after string
}

// Since begins with the messages of this last span of time.
func Since(span time.Duration) SubscribeOption {
	return func(o *subscribeOptions) { o.since = &span }
}

// After resumes at the [Subscription.Position] of an earlier subscription.
func After(position string) SubscribeOption { return func(o *subscribeOptions) { o.after = position } }

// A Subscription resumes, skips repeats and unpacks. One goroutine at a time may read its events, and any may call its
// other methods.
type Subscription struct {
	stream   *stream
	query    url.Values
	position atomic.Pointer[string]
	seen     seenSet
	// The last line, and what its events have in common.
	line     borrowedEvent
	template Message
	// The events of that line, and how many of them the application has had.
	events []Event
	taken  int
}

// Subscribe subscribes to topics and prefixes, and returns once the sidecar has accepted that. The subscription outlasts ctx.
func (c *Client) Subscribe(ctx context.Context, topics []string, options ...SubscribeOption) (*Subscription, error) {
	o := apply(subscribeOptions{}, options)
	query := url.Values{"topic": slices.Clone(topics)}
	if o.since != nil {
		if err := checkUnit("Since", *o.since); err != nil {
			// A computed duration may be that short too.
			c.warn("the subscription asks for next to no history: " + err.Error())
		}
		query.Set("since", milliseconds(*o.since))
	}
	s := &Subscription{stream: newStream(c, topics...), query: query, seen: newSeenSet()}
	s.setPosition(o.after)
	ctx, cancel := c.bound(ctx, defaultTimeout)
	defer cancel()
	if err := s.connect(ctx); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// Current reports whether the subscription is current, and your loop is at most 5 s behind the sidecar.
func (s *Subscription) Current() bool { return s.stream.current() }

// Reason says why the subscription is not current, such as "partition" or "disconnected". It is empty if the
// subscription is current.
func (s *Subscription) Reason() string { return s.stream.reason() }

// Position is where [After] resumes behind the events that you have had. Within a pack, it is before that pack.
func (s *Subscription) Position() string { return strings.Clone(*s.position.Load()) }

// Close ends the subscription, and any loop over its events.
func (s *Subscription) Close() { s.stream.close() }

// Events yields messages and gaps until the subscription is closed. It ends with an error if ctx ends, or if the sidecar
// refuses to resume. A later loop goes on where an earlier one has stopped.
func (s *Subscription) Events(ctx context.Context) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(s.stream.ctx, cancel)()
		// When ctx ends, the socket is released. The exchange in memory has none, and no history for a later loop.
		if !s.stream.client.isInMemory {
			defer func() {
				if ctx.Err() != nil {
					s.stream.disconnect()
				}
			}()
		}
		for {
			err := ctx.Err()
			if err == nil && len(s.events) == 0 {
				err = s.advance(ctx)
			}
			switch {
			case s.stream.ctx.Err() != nil:
				return
			case err != nil:
				yield(nil, err)
				return
			case len(s.events) > 0 && !yield(s.take(), nil):
				return
			}
		}
	}
}

func (s *Subscription) setPosition(position string) { s.position.Store(&position) }

func (s *Subscription) connect(ctx context.Context) error {
	s.query.Set("after", s.Position())
	if err := s.stream.connect(ctx, "/messages", s.query); err != nil {
		return err
	}
	s.setPosition(s.stream.connection.Load().header.Get("Overlay-Position"))
	return nil
}

// advance reads one line, or reconnects. It returns an error only if no further attempt can succeed.
func (s *Subscription) advance(ctx context.Context) error {
	var err error
	if c := s.stream.connection.Load(); c.isOpen() {
		err = s.handleNext(ctx, c)
	} else {
		err = s.connect(ctx)
	}
	if err == nil {
		return nil
	}
	// The connection is intact if only the wait for a line has ended.
	if ctx.Err() != nil {
		return nil
	}
	// The token's file may be renewed late.
	status := statusOf(err)
	if status != 0 && !(status == http.StatusUnauthorized && s.stream.client.isTokenRenewable) {
		return err
	}
	s.stream.handleError(ctx, err)
	return nil
}

func (s *Subscription) handleNext(ctx context.Context, c *connection) error {
	text, err := c.take(ctx)
	if err != nil {
		return err
	}
	event := &s.line
	if err := event.decode(text); err != nil {
		return err
	}
	switch {
	case event.OverlayTopic != "":
		if s.seen.add(identity{event.OverlayTopic, event.Source, event.ID}) {
			event.describe(&s.template)
			s.events = event.appendEvents(s.events, s.template)
		}
	case event.Type == gapType:
		gap := Gap{Topic: strings.Clone(event.Subject)}
		if err := json.Unmarshal(event.Data, &gap); err != nil {
			return err
		}
		s.events = append(s.events, gap)
	default:
		if err := event.handleNotice(c); err != nil {
			return err
		}
	}
	if len(s.events) == 0 {
		s.setPosition(event.OverlayPosition)
	}
	return nil
}

func (s *Subscription) take() Event {
	event := s.events[s.taken]
	s.events[s.taken] = nil
	s.taken++
	if s.taken == len(s.events) {
		s.events = s.events[:0]
		s.taken = 0
		s.setPosition(s.line.OverlayPosition)
	}
	return event
}
