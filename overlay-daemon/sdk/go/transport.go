package overlay

import (
	"context"
	"io"
	"net/http"
	"time"
)

const (
	defaultTimeout = 30 * time.Second
	// It allows for the 4 s in which the sidecar looks for a daemon.
	readTimeout = 5 * time.Second
	// The pause before a request without an answer is repeated, and before a stream reconnects.
	retryPause = 250 * time.Millisecond
	// The pause before a stream or an invalidation that the sidecar has refused tries again.
	refusalPause = time.Second
)

// A transport answers the requests of one client. It is the sidecar, or the exchange in memory.
type transport interface {
	// send returns an error unless the answer is a success, or says that a key is absent.
	send(ctx context.Context, r request) (response, *Error)
	// connect is like send, for a subscription or watch. The connection lasts as long as lifetime.
	connect(ctx, lifetime context.Context, r request) (*connection, *Error)
	close()
}

type request struct {
	method, path string
	header       http.Header
	content      content
	// All attempts of a write have the same key. The transport over HTTP sets it.
	idempotencyKey string
	// If it is set, it gets each failure after which the request is repeated.
	onRetry func(Error)
	// If it is set, it reads the body of each successful answer over HTTP, and returns the response's content.
	readBody func(io.Reader) ([]byte, error)
	// The stream's reader runs no code of the application, so a writer in this process may wait for it.
	isPrompt bool
}

type response struct {
	status  int
	headers responseHeaders
	content []byte
}

// responseHeaders has the headers that calls look at, under their names in a frame.
type responseHeaders struct {
	ContentType string `json:"content-type"`
	RetryAfter  string `json:"retry-after"`
	Current     string `json:"overlay-current"`
	Version     string `json:"overlay-version"`
	Expires     string `json:"overlay-expires"`
}

// isAnswer tells an answer from an error. Only the 404 of an absent key has the header, and any other has a wrong path.
func (r response) isAnswer() bool {
	return (r.status > 0 && r.status < 300) || (r.status == http.StatusNotFound && r.headers.Current != "")
}

// A sendFunc is [Client.sendAlone] or [Client.sendQueued]. Its timeout applies unless ctx has a deadline.
type sendFunc func(ctx context.Context, r request, timeout time.Duration) (response, *Error)

// sendAlone gives each attempt a request of its own.
func (c *Client) sendAlone(ctx context.Context, r request, timeout time.Duration) (response, *Error) {
	ctx, cancel := c.bound(ctx, timeout)
	defer cancel()
	return c.transport.send(ctx, r)
}

// sendQueued lets the first attempt share a request with other calls.
func (c *Client) sendQueued(ctx context.Context, r request, timeout time.Duration) (response, *Error) {
	if s, isSidecar := c.transport.(*sidecar); isSidecar {
		return s.sendQueued(ctx, r, timeout)
	}
	return c.sendAlone(ctx, r, timeout)
}

// bound returns a context that also ends with the client, and after the timeout unless it has a deadline.
func (c *Client) bound(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	deadline, hasDeadline := ctx.Deadline()
	if !hasDeadline {
		deadline = time.Now().Add(timeout)
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	stop := context.AfterFunc(c.ctx, cancel)
	return ctx, func() { stop(); cancel() }
}

// sendForJSON decodes the answer into body, and logs its warnings.
func (c *Client) sendForJSON(ctx context.Context, r request, body answerBody) *Error {
	answer, failure := c.transport.send(ctx, r)
	if failure != nil {
		return failure
	}
	return c.decodeAnswer(r, answer, body)
}

// write sends a message or value, and returns the receipt.
func (c *Client) write(ctx context.Context, send sendFunc, r request, timeout time.Duration) (receipt, *Error) {
	answer, failure := send(ctx, r, timeout)
	if failure != nil {
		return receipt{}, failure
	}
	var written receipt
	failure = c.decodeAnswer(r, answer, &written)
	return written, failure
}

func (c *Client) decodeAnswer(r request, answer response, body answerBody) *Error {
	if err := decodeJSON(answer.content, body); err != nil {
		return &Error{Detail: "the answer is not a sidecar's", MaybeAccepted: r.method != http.MethodGet, cause: err}
	}
	c.warn(body.warnings()...)
	return nil
}

func pause(ctx context.Context, duration time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
}
