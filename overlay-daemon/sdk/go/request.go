package overlay

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptrace"
	"strconv"
	"sync/atomic"
	"time"
)

const (
	defaultTimeout = 30 * time.Second
	// It allows for the 4 s in which the sidecar looks for a daemon.
	readTimeout = 5 * time.Second
	// The pause before a request without an answer is repeated, and before a stream reconnects.
	retryPause = 250 * time.Millisecond
)

// An Error says why a request has failed. It wraps the context's error if that has ended the attempts.
type Error struct {
	// Status is the HTTP status, or 0 if the sidecar has not answered.
	Status int
	// Detail says what happened, usually in the sidecar's words.
	Detail string
	// MaybeAccepted is false if the write has had no effect.
	MaybeAccepted bool
	cause         error
}

func (e *Error) Error() string {
	text := e.Detail
	if e.Status != 0 {
		text = fmt.Sprintf("%d: %s", e.Status, text)
	}
	if e.MaybeAccepted {
		text += " (the mesh may have accepted the write)"
	}
	return "overlay: " + text
}

func (e *Error) Unwrap() error { return e.cause }

type request struct {
	method, path string
	header       http.Header
	content      content
	isStream     bool
}

type response struct {
	*http.Response
	// It is empty for a stream, which is read from Body.
	content []byte
}

// isAnswer tells an answer from an error. Only the 404 of an absent key has the header, and any other has a wrong path.
func (r response) isAnswer() bool {
	return r.StatusCode < 300 || (r.StatusCode == http.StatusNotFound && r.Header.Get("Overlay-Current") != "")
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

// sendForJSON decodes the answer into members, and logs its warnings.
func (c *Client) sendForJSON(ctx context.Context, r request, members any) *Error {
	answer, failure := c.send(ctx, ctx, r)
	if failure != nil {
		return failure
	}
	var notes struct{ Warnings []string }
	if err := cmp.Or(json.Unmarshal(answer.content, members), json.Unmarshal(answer.content, &notes)); err != nil {
		return &Error{Detail: "the answer is not a sidecar's", MaybeAccepted: r.method != http.MethodGet, cause: err}
	}
	c.warn(notes.Warnings...)
	return nil
}

// send repeats a request where that is safe, until ctx ends. The body of a stream lasts as long as lifetime.
func (c *Client) send(ctx, lifetime context.Context, r request) (response, *Error) {
	isWrite := r.method != http.MethodGet
	header := http.Header{}
	maps.Copy(header, r.header)
	if isWrite {
		key := make([]byte, 16)
		if _, err := rand.Read(key); err != nil {
			return response{}, &Error{Detail: err.Error(), cause: err}
		}
		header.Set("Idempotency-Key", hex.EncodeToString(key))
	}
	if r.content.contentType != "" {
		header.Set("Content-Type", r.content.contentType)
	}
	r.header = header

	failure := &Error{}
	for ctx.Err() == nil && c.ctx.Err() == nil {
		var connections atomic.Int32
		trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connections.Add(1) }}
		var answer response
		token, err := c.readToken()
		if err == nil {
			answer, err = c.attempt(httptrace.WithClientTrace(lifetime, trace), r, token)
			if err != nil {
				err = fmt.Errorf("no answer from the sidecar at %s: %w", c.url, err)
			}
		}
		// If a reused connection breaks, the transport repeats the request by itself, and reports only the last outcome.
		unanswered := connections.Load()
		if err == nil {
			unanswered--
		}
		failure.MaybeAccepted = failure.MaybeAccepted || (isWrite && unanswered > 0)
		wait := retryPause
		switch {
		case err != nil:
			// If the deadline has cut this attempt short, an earlier answer explains more.
			if failure.Status == 0 || ctx.Err() == nil {
				failure.Status = 0
				failure.Detail = err.Error()
			}
		case answer.isAnswer():
			return answer, nil
		default:
			failure.handleProblem(answer, isWrite)
			if seconds, err := strconv.ParseUint(answer.Header.Get("Retry-After"), 10, 31); err == nil {
				wait = max(time.Duration(seconds)*time.Second, retryPause)
			} else if next, _ := c.readToken(); failure.Status != http.StatusUnauthorized || next == token {
				return response{}, failure
			}
		}
		if deadline, hasDeadline := ctx.Deadline(); hasDeadline && time.Until(deadline) <= wait {
			failure.cause = context.DeadlineExceeded
			return response{}, failure
		}
		if ctx.Err() == nil {
			c.warn("trying again: " + failure.Detail)
			pause(ctx, wait)
		}
	}
	failure.cause = ctx.Err()
	if c.ctx.Err() != nil {
		failure.Detail = "the client is closed"
	} else if failure.Detail == "" {
		failure.Detail = ctx.Err().Error()
	}
	return response{}, failure
}

func (c *Client) attempt(ctx context.Context, r request, token string) (response, error) {
	outgoing, err := http.NewRequestWithContext(ctx, r.method, c.url+r.path, bytes.NewReader(r.content.bytes))
	if err != nil {
		return response{}, err
	}
	outgoing.Header = r.header.Clone()
	outgoing.Header.Set("Authorization", "Bearer "+token)
	incoming, err := c.transport.RoundTrip(outgoing)
	if err != nil {
		return response{}, err
	}
	c.warn(incoming.Header.Values("Overlay-Warning")...)
	answer := response{Response: incoming}
	if r.isStream && answer.isAnswer() {
		return answer, nil
	}
	defer incoming.Body.Close()
	answer.content, err = io.ReadAll(incoming.Body)
	return answer, err
}

func (e *Error) handleProblem(answer response, isWrite bool) {
	var problem struct{ Detail string }
	// Something between here and the sidecar may answer without JSON.
	_ = json.Unmarshal(answer.content, &problem)
	e.Status = answer.StatusCode
	e.Detail = cmp.Or(problem.Detail, http.StatusText(e.Status))
	if isWrite && e.Status >= 500 && e.Status != http.StatusServiceUnavailable {
		e.MaybeAccepted = true
	}
}

// orNil keeps a nil *Error from becoming an error that is not nil.
func (e *Error) orNil() error {
	if e == nil {
		return nil
	}
	return e
}

func pause(ctx context.Context, duration time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
}
