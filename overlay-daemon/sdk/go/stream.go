package overlay

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// A connection counts as alive for so long after its last event. The sidecar sends at least one each second.
	silence = 5 * time.Second
	// The pause before a stream that the sidecar has refused tries again.
	refusalPause = time.Second
	// An event has at most 6 MiB.
	maxLineBytes = 8 << 20
)

// A connection is one response with lines of JSON. The reader takes an event only when it has handled the one before.
type connection struct {
	header http.Header
	lines  *bufio.Scanner
	ctx    context.Context
	close  context.CancelFunc
	// What the sidecar has said last.
	saysCurrent atomic.Bool

	mu       sync.Mutex
	deadline time.Time
}

// isAlive stays false once it is: old heartbeats may be waiting in a buffer, ahead of newer changes.
func (c *connection) isAlive() bool {
	if c == nil || c.ctx.Err() != nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Now().Before(c.deadline)
}

func (c *connection) read(event any) error {
	timer := time.AfterFunc(silence, c.close)
	hasLine := c.lines.Scan()
	if !timer.Stop() && !hasLine {
		return errors.New("the sidecar is silent")
	}
	if !hasLine {
		return cmp.Or(c.lines.Err(), errors.New("the sidecar has ended the response"))
	}
	c.mu.Lock()
	if now := time.Now(); now.Before(c.deadline) {
		c.deadline = now.Add(silence)
	}
	c.mu.Unlock()
	return json.Unmarshal(c.lines.Bytes(), event)
}

// A stream is a subscription or watch, across all its connections.
type stream struct {
	client *Client
	// Its topics or keys, for warnings.
	names string
	// It ends when the stream or the client is closed.
	ctx        context.Context
	close      context.CancelFunc
	connection atomic.Pointer[connection]
}

func newStream(client *Client, names ...string) *stream {
	ctx, cancel := context.WithCancel(client.ctx)
	return &stream{client: client, names: strings.Join(names, ", "), ctx: ctx, close: cancel}
}

func (s *stream) current() bool {
	c := s.connection.Load()
	return c.isAlive() && c.saysCurrent.Load()
}

func (s *stream) disconnect() {
	if c := s.connection.Load(); c != nil {
		c.close()
	}
}

// connect tries until ctx ends. The connection outlasts ctx.
func (s *stream) connect(ctx context.Context, path string, query url.Values) error {
	s.disconnect()
	lifetime, cancel := context.WithCancel(s.ctx)
	defer context.AfterFunc(ctx, cancel)()
	answer, failure := s.client.send(ctx, lifetime, request{
		method:   http.MethodGet,
		path:     path + "?" + query.Encode() + "&heartbeat=1s",
		header:   http.Header{"Accept": {"application/x-ndjson"}},
		isStream: true,
	})
	if failure != nil {
		cancel()
		return failure
	}
	context.AfterFunc(lifetime, func() { answer.Body.Close() })
	c := &connection{header: answer.Header, lines: bufio.NewScanner(answer.Body), ctx: lifetime, close: cancel}
	c.lines.Buffer(make([]byte, 32<<10), maxLineBytes)
	c.deadline = time.Now().Add(silence)
	c.saysCurrent.Store(answer.Header.Get("Overlay-Current") == "true")
	s.connection.Store(c)
	return nil
}

// handleError ends a connection that has failed, and waits until the next one is due.
func (s *stream) handleError(ctx context.Context, err error) {
	s.disconnect()
	if ctx.Err() != nil || s.ctx.Err() != nil {
		return
	}
	s.client.warn("connecting again for " + s.names + ": " + err.Error())
	if statusOf(err) != 0 {
		pause(ctx, refusalPause)
	} else {
		pause(ctx, retryPause)
	}
}

// follow calls handleNext for each event, and reconnects until the stream is closed.
func (s *stream) follow(connect func(context.Context) error, handleNext func(*connection) error) {
	for s.ctx.Err() == nil {
		var err error
		if c := s.connection.Load(); c.isAlive() {
			err = handleNext(c)
		} else {
			err = connect(s.ctx)
		}
		if err != nil {
			s.handleError(s.ctx, err)
		}
	}
}

// statusOf returns the status with which the sidecar has refused a request, or else 0.
func statusOf(err error) int {
	var failure *Error
	if errors.As(err, &failure) {
		return failure.Status
	}
	return 0
}
