package overlay

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	// A reader that leaves so much unread loses its connection. It then gets a gap, or all values again.
	maxUnreadBytes = 16 << 20
	// The stamp of all lines. No line waits anywhere else, so the deadline never comes.
	never = instant(math.MaxInt64 / 2)
)

// An exchange is the transport of a client that works within its process. It answers in the sidecar's formats, so that
// caches, watches and subscriptions run unchanged. It has no permissions, limits or history.
type exchange struct {
	// It ends when the client is closed.
	ctx     context.Context
	created time.Time

	mu          sync.Mutex
	state       sidecarState
	subscribers map[*connection]reader
	watchers    map[*connection]reader
	values      map[string]*storedValue
	// The number of the newest message, which is also its id and the position after it.
	messages uint64
	versions uint64
}

type reader struct {
	// Its topics or keys, and prefixes.
	names    []string
	isPrompt bool
}

type storedValue struct {
	content
	version string
	// It is empty for a value without an end.
	expires string
	expiry  *time.Timer
}

// An object is one of JSON.
type object map[string]any

func (o object) encode() []byte {
	// Its members are strings, numbers, bytes, and JSON that the client has encoded.
	encoded, _ := json.Marshal(o)
	return encoded
}

func (o object) response() response { return response{status: http.StatusOK, content: o.encode()} }

func newExchange(ctx context.Context) *exchange {
	return &exchange{
		ctx:         ctx,
		created:     time.Now(),
		state:       sidecarState{Current: true},
		subscribers: map[*connection]reader{},
		watchers:    map[*connection]reader{},
		values:      map[string]*storedValue{},
	}
}

func (e *exchange) send(ctx context.Context, r request) (response, *Error) {
	target, failure := e.admit(ctx, r)
	if failure != nil {
		return response{}, failure
	}
	var answer response
	var prompt []*connection
	e.mu.Lock()
	topic, isTopic := strings.CutPrefix(target.Path, "/topics/")
	key, isKey := strings.CutPrefix(target.Path, "/values/")
	switch {
	case isTopic:
		answer, prompt = e.publish(topic, r)
	case !isKey:
		answer = object{"values": e.list(target.Query()["key"]), "current": e.state.Current, "remembers_since": e.created}.response()
	case r.method == http.MethodGet:
		answer = e.get(key)
	case r.method == http.MethodPut:
		answer, prompt = e.set(key, r.content, target.Query().Get("ttl"))
	default:
		prompt = e.delete(key)
	}
	e.mu.Unlock()
	waitUntilIdle(prompt)
	return answer, nil
}

func (e *exchange) setCurrent(isCurrent bool) {
	e.mu.Lock()
	e.state = sidecarState{Current: isCurrent}
	if !isCurrent {
		e.state.Reason = "partition"
		e.state.Detail = "the test has called SetCurrent(false)"
	}
	position := object{"type": positionType, "data": e.state, "overlayposition": strconv.FormatUint(e.messages, 10)}
	prompt := deliver(e.subscribers, position, nil)
	prompt = append(prompt, deliver(e.watchers, e.stateEvent(), nil)...)
	e.mu.Unlock()
	waitUntilIdle(prompt)
}

// stateEvent returns the state as a watch gets it.
func (e *exchange) stateEvent() object {
	if e.state.Current {
		return object{"type": "synced", "remembers_since": e.created}
	}
	return object{"type": "unsynced", "remembers_since": e.created, "reason": e.state.Reason, "detail": e.state.Detail}
}

// waitUntilIdle spares a test the wait for its caches and watches.
func waitUntilIdle(prompt []*connection) {
	for _, c := range prompt {
		c.waitUntilIdle()
	}
}

func (e *exchange) connect(ctx, lifetime context.Context, r request) (*connection, *Error) {
	target, failure := e.admit(ctx, r)
	if failure != nil {
		return nil, failure
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	var c *connection
	if query := target.Query(); target.Path == "/values" {
		c = e.watch(lifetime, query["key"])
		e.watchers[c] = reader{query["key"], r.isPrompt}
	} else {
		c = e.subscribe(lifetime, query.Get("after"))
		e.subscribers[c] = reader{query["topic"], r.isPrompt}
	}
	context.AfterFunc(c.ctx, func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		delete(e.watchers, c)
		delete(e.subscribers, c)
	})
	return c, nil
}

func (e *exchange) close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	for key := range e.values {
		e.forget(key)
	}
}

func (e *exchange) admit(ctx context.Context, r request) (*url.URL, *Error) {
	if err := e.ctx.Err(); err != nil {
		return nil, &Error{Detail: "the client is closed", cause: err}
	}
	target, err := url.Parse(r.path)
	if err = cmp.Or(ctx.Err(), err); err != nil {
		return nil, &Error{Detail: err.Error(), cause: err}
	}
	return target, nil
}

// broadcast gives an event to the readers of a topic or key, and returns those that are prompt.
func broadcast(readers map[*connection]reader, name string, event object) []*connection {
	return deliver(readers, event, func(r reader) bool { return matches(r.names, name) })
}

// deliver gives an event to the readers that it concerns, which for nil are all. It returns those that are prompt.
func deliver(readers map[*connection]reader, event object, concerns func(reader) bool) (prompt []*connection) {
	text := event.encode()
	for c, r := range readers {
		if concerns != nil && !concerns(r) {
			continue
		}
		if c.push(text, never)-len(text) >= maxUnreadBytes {
			c.end(errors.New("the reader is too far behind"))
		}
		if r.isPrompt {
			prompt = append(prompt, c)
		}
	}
	return prompt
}

func (e *exchange) subscribe(lifetime context.Context, after string) *connection {
	newest := strconv.FormatUint(e.messages, 10)
	position := cmp.Or(after, newest)
	c := newConnection(lifetime, http.Header{"Overlay-Position": {position}}, never)
	c.setState(e.state)
	if position != newest {
		c.push(object{"type": gapType, "data": object{"missed": 0}, "overlayposition": newest}.encode(), never)
	}
	return c
}

func (e *exchange) publish(topic string, r request) (response, []*connection) {
	e.messages++
	id := strconv.FormatUint(e.messages, 10)
	event := object{
		"id":              id,
		"overlayposition": id,
		"overlaytopic":    topic,
		"overlaysender":   r.header.Get("Overlay-Sender"),
		"traceparent":     r.header.Get("Traceparent"),
		"datacontenttype": r.content.contentType,
	}
	if jsonTypes.MatchString(r.content.contentType) {
		event["data"] = json.RawMessage(r.content.bytes)
	} else {
		event["data_base64"] = base64.StdEncoding.EncodeToString(r.content.bytes)
	}
	return object{"id": id}.response(), broadcast(e.subscribers, topic, event)
}

func (e *exchange) watch(lifetime context.Context, names []string) *connection {
	c := newConnection(lifetime, nil, never)
	for _, change := range e.list(names) {
		c.push(change.encode(), never)
	}
	c.push(e.stateEvent().encode(), never)
	return c
}

// change returns the value as a watch gets it. A list takes that form too.
func (v *storedValue) change(key string) object {
	data := base64.StdEncoding.EncodeToString(v.bytes)
	return object{"type": "set", "key": key, "version": v.version, "expires": v.expires, "content_type": v.contentType, "data_base64": data}
}

func (e *exchange) list(names []string) []object {
	var changes []object
	for _, key := range slices.Sorted(maps.Keys(e.values)) {
		if matches(names, key) {
			changes = append(changes, e.values[key].change(key))
		}
	}
	return changes
}

func (e *exchange) get(key string) response {
	headers := responseHeaders{Current: strconv.FormatBool(e.state.Current)}
	value := e.values[key]
	if value == nil {
		return response{status: http.StatusNotFound, headers: headers}
	}
	headers.Version = value.version
	headers.Expires = value.expires
	headers.ContentType = value.contentType
	return response{http.StatusOK, headers, bytes.Clone(value.bytes)}
}

func (e *exchange) set(key string, body content, ttl string) (response, []*connection) {
	e.forget(key)
	e.versions++
	value := &storedValue{content: body, version: fmt.Sprintf("%032x", e.versions)}
	if lifetime, err := time.ParseDuration(ttl); err == nil {
		value.expires = time.Now().Add(lifetime).UTC().Format(time.RFC3339Nano)
		value.expiry = time.AfterFunc(lifetime, func() { e.expire(key, value) })
	}
	e.values[key] = value
	return object{"version": value.version}.response(), broadcast(e.watchers, key, value.change(key))
}

func (e *exchange) expire(key string, value *storedValue) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.values[key] == value {
		e.delete(key)
	}
}

func (e *exchange) delete(key string) []*connection {
	e.forget(key)
	return broadcast(e.watchers, key, object{"type": "delete", "key": key})
}

func (e *exchange) forget(key string) {
	if value := e.values[key]; value != nil && value.expiry != nil {
		value.expiry.Stop()
	}
	delete(e.values, key)
}
