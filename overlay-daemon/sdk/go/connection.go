package overlay

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// A reader is current while it has all that the sidecar wrote more than so long ago.
const maxLag = 5 * time.Second

var errConnectionClosed = errors.New("the connection is closed")

type line struct {
	text  []byte
	stamp instant
}

// A sidecarState is what the sidecar has said last about a stream. It is the data of a position event.
type sidecarState struct {
	Current bool
	// Why it is not current, in a word such as "partition".
	Reason string
	// The same in a sentence.
	Detail string
}

// A connection has the lines of one response that wait for their reader, and the deadline until which that reader is
// current. Whoever pushes lines bounds them.
//
// A line from a buffer proves nothing about the present. So each line has a stamp: the last time before its arrival at
// which the socket was found empty. All that the sidecar wrote before the stamp precedes the line. A reader takes a line
// only when it has handled the one before, so it then has everything up to the stamp.
type connection struct {
	header http.Header
	ctx    context.Context
	close  context.CancelFunc
	// The deadline, or the earliest instant if the sidecar says that it is not current, or the response has ended.
	currentUntil atomic.Int64

	mu          sync.Mutex
	changed     sync.Cond
	lines       []line
	unreadBytes int
	// Whether the reader has handled all lines, and waits for the next.
	isIdle   bool
	state    sidecarState
	deadline instant
	// When the reader came back after its deadline, or 0. Only a later stamp shows that it has caught up.
	lapsedAt instant
	// Why no more lines will arrive.
	ending error
}

// newConnection takes a stamp from before the sidecar wrote the header.
func newConnection(lifetime context.Context, header http.Header, stamp instant) *connection {
	c := &connection{header: header, deadline: stamp + maxLag}
	c.changed.L = &c.mu
	c.ctx, c.close = context.WithCancel(lifetime)
	c.setState(sidecarState{Current: header.Get("Overlay-Current") == "true"})
	context.AfterFunc(c.ctx, func() { c.end(errConnectionClosed) })
	return c
}

func (c *connection) isOpen() bool { return c != nil && c.ctx.Err() == nil }

// isCurrentAt is part of each cache hit. With a call of isOpen, it would be too large for the compiler to inline.
func (c *connection) isCurrentAt(at instant) bool {
	return c != nil && at < instant(c.currentUntil.Load()) && c.ctx.Err() == nil
}

// reason says in a word why the connection is not current. It is empty if the connection is current.
func (c *connection) reason() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.ending != nil || c.ctx.Err() != nil:
		return "disconnected"
	case now() >= c.deadline:
		return "behind"
	case c.state.Current:
		return ""
	}
	return cmp.Or(c.state.Reason, "behind")
}

// explain says why the connection is not current, for an error's text.
func (c *connection) explain() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.ending != nil:
		return c.ending.Error()
	case now() >= c.deadline:
		return "it is over 5 s behind its sidecar"
	}
	return cmp.Or(c.state.Detail, "the sidecar has yet to catch up with the mesh")
}

func (c *connection) setState(state sidecarState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.state = state
	c.announce()
}

// push adds one or more lines, and returns how many bytes are unread.
func (c *connection) push(lines []byte, stamp instant) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ending == nil {
		for text := range bytes.Lines(lines) {
			c.lines = append(c.lines, line{text, stamp})
		}
		c.unreadBytes += len(lines)
		c.isIdle = false
		c.changed.Broadcast()
	}
	return c.unreadBytes
}

// end makes the reader get the error, after the lines that have arrived.
func (c *connection) end(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ending = cmp.Or(c.ending, err)
	c.announce()
}

// waitForRoom returns when less than the limit is unread, or the response has ended.
func (c *connection) waitForRoom(limit int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.ending == nil && c.unreadBytes >= limit {
		c.changed.Wait()
	}
}

// waitUntilIdle returns when the reader has handled all lines, or the response has ended.
func (c *connection) waitUntilIdle() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.ending == nil && !c.isIdle {
		c.changed.Wait()
	}
}

// read decodes the next line. If ctx ends first, the connection stays usable.
func (c *connection) read(ctx context.Context, event any) error {
	text, err := c.take(ctx)
	if err != nil {
		return err
	}
	return decodeJSON(text, event)
}

// take is like read, but returns the line itself. Nobody may modify it.
func (c *connection) take(ctx context.Context) ([]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.lines) == 0 {
		if err := cmp.Or(c.ending, ctx.Err()); err != nil {
			return nil, err
		}
		c.isIdle = true
		c.changed.Broadcast()
		stop := context.AfterFunc(ctx, c.wake)
		c.changed.Wait()
		stop()
	}
	next := c.lines[0]
	c.lines[0] = line{}
	c.lines = c.lines[1:]
	c.unreadBytes -= len(next.text)
	c.renew(next.stamp)
	c.announce()
	return next.text, nil
}

func (c *connection) renew(stamp instant) {
	if at := now(); at >= c.deadline && c.lapsedAt == 0 {
		c.lapsedAt = at
	}
	if stamp >= c.lapsedAt {
		c.lapsedAt = 0
		c.deadline = stamp + maxLag
	}
}

// announce makes a change known to those who don't hold the lock. Its caller holds it.
func (c *connection) announce() {
	if c.state.Current && c.ending == nil {
		c.currentUntil.Store(int64(c.deadline))
	} else {
		c.currentUntil.Store(math.MinInt64)
	}
	c.changed.Broadcast()
}

func (c *connection) wake() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.changed.Broadcast()
}
