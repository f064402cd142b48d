package overlay

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// The limit for a TCP handshake, and for one of TLS. Either goes on after its request has ended.
const handshakeTimeout = 10 * time.Second

// The pool keeps as many connections as were in use at once, up to this number.
const maxIdleConnections = 1024

// After a sidecar or proxy has refused the route for shared requests, calls go alone for so long.
const singlyPeriod = time.Minute

const (
	// A subscription with a longer path is sent as a form. Proxies often take only 8 KiB of URL and headers.
	longPath = 4 << 10
	// The sidecar takes 64 KiB of URL and headers. Its advice for more is to send a form, which only a subscription can.
	maxPath = 56 << 10
	// An answer that announces its size gets its whole buffer at once, up to this size.
	maxPreallocation = 64 << 20
)

// A sidecar is the transport over HTTP. It repeats requests where that is safe.
type sidecar struct {
	client *Client
	url    string
	// A function, so that printing the client shows no token.
	readToken func() (string, error)
	pool      *http.Transport
	// Reads have their own queue, so that they stay quick while writes hang.
	reads, writes callQueue
	// No request is shared before this instant.
	singlyUntil atomic.Int64
}

// An attempt is the result of sending a request once, alone or as a call of a shared request.
type attempt struct {
	// Its status is 0 without an answer. Its content is empty for a stream.
	response
	// It is set for a successful request with a streamed body.
	stream httpResponse
	token  string
	// Why there is no answer.
	err error
	// Whether the sidecar may have got the request without answering it.
	mayHaveArrived bool
}

func (a *attempt) wasMade() bool { return a.status != 0 || a.err != nil }

// An httpResponse is a response whose body is yet to be read.
type httpResponse struct {
	*http.Response
	socket net.Conn
	sentAt instant
}

func newSidecar(client *Client, url string, readToken func() (string, error)) *sidecar {
	// Unlike the default transport, this one never uses a proxy.
	pool := &http.Transport{
		DialContext:           dial,
		TLSHandshakeTimeout:   handshakeTimeout,
		ResponseHeaderTimeout: defaultTimeout,
		MaxIdleConnsPerHost:   maxIdleConnections,
		DisableCompression:    true,
		ReadBufferSize:        32 << 10,
		WriteBufferSize:       32 << 10,
	}
	s := &sidecar{client: client, url: url, readToken: readToken, pool: pool}
	s.reads.sidecar = s
	s.writes.sidecar = s
	return s
}

func (s *sidecar) send(ctx context.Context, r request) (response, *Error) {
	answer, failure := s.repeat(ctx, ctx, withIdempotencyKey(r), wholeBody, queueOutcome{})
	return answer.response, failure
}

// sendQueued is like send, but the first attempt goes through a queue. The timeout applies unless ctx has a deadline.
func (s *sidecar) sendQueued(ctx context.Context, r request, timeout time.Duration) (response, *Error) {
	began := time.Now()
	r = withIdempotencyKey(r)
	queue := &s.writes
	if r.method == http.MethodGet {
		queue = &s.reads
	}
	queued := queue.submit(ctx, r, timeout)
	if queued.isAnswer() {
		return queued.response, nil
	}

	// The call may end before it has made an attempt.
	defer queued.period.end()
	ctx, cancel := s.client.bound(ctx, timeout-time.Since(began))
	defer cancel()
	answer, failure := s.repeat(ctx, ctx, r, wholeBody, queued)
	return answer.response, failure
}

func (s *sidecar) sharesAt(at instant) bool { return at >= instant(s.singlyUntil.Load()) }

// sendSingly makes all calls bypass the queues for a while.
func (s *sidecar) sendSingly() { s.singlyUntil.Store(int64(now() + singlyPeriod)) }

func withIdempotencyKey(r request) request {
	if r.method != http.MethodGet {
		r.idempotencyKey = rand.Text()
	}
	return r
}

func (s *sidecar) connect(ctx, lifetime context.Context, r request) (*connection, *Error) {
	open, hangUp := context.WithCancel(lifetime)
	defer context.AfterFunc(ctx, hangUp)()
	answer, failure := s.repeat(ctx, open, r, streamedBody, queueOutcome{})
	if failure != nil {
		hangUp()
		return nil, failure
	}
	c := newConnection(lifetime, answer.stream.Header, answer.stream.sentAt)
	context.AfterFunc(c.ctx, hangUp)
	go receive(c, answer.stream, slept(), hangUp)
	return c, nil
}

func (s *sidecar) close() { s.pool.CloseIdleConnections() }

// A bodyMode says whether an attempt reads the body of a successful answer.
type bodyMode int

const (
	wholeBody bodyMode = iota
	streamedBody
)

// withinLimits returns a request that means the same, and whose URL the sidecar takes.
func withinLimits(r request) (request, *Error) {
	if query, isSubscription := strings.CutPrefix(r.path, "/messages?"); isSubscription && len(r.path) > longPath {
		r.method = http.MethodPost
		r.path = "/messages"
		r.content = content{"application/x-www-form-urlencoded", []byte(query)}
	}
	if len(r.path) > maxPath {
		detail := "a list or watch has at most 64 keys and prefixes, and a key or topic at most 255 bytes"
		return r, &Error{Status: http.StatusBadRequest, Detail: detail}
	}
	return r, nil
}

// repeat makes attempts until ctx ends, and goes on from where a queue has left the call. The body of a stream lasts as
// long as lifetime.
func (s *sidecar) repeat(ctx, lifetime context.Context, r request, mode bodyMode, queued queueOutcome) (attempt, *Error) {
	isWrite := r.method != http.MethodGet
	r, refusal := withinLimits(r)
	if refusal != nil {
		return attempt{}, refusal
	}

	failure := &Error{MaybeAccepted: isWrite && queued.mayHaveArrived}
	for last := queued.attempt; last.wasMade() || (ctx.Err() == nil && s.client.ctx.Err() == nil); last = (attempt{}) {
		if !last.wasMade() {
			last = s.attempt(lifetime, r, mode)
			queued.period.end()
		}
		failure.MaybeAccepted = failure.MaybeAccepted || (isWrite && last.mayHaveArrived)
		wait := retryPause
		switch {
		case last.err != nil:
			// If the deadline has cut this attempt short, an earlier answer explains more.
			if failure.Status == 0 || ctx.Err() == nil {
				failure.Status = 0
				failure.Detail = last.err.Error()
			}
		case last.isAnswer():
			return last, nil
		default:
			failure.handleProblem(last.response, isWrite)
			if seconds, err := strconv.ParseUint(last.headers.RetryAfter, 10, 31); err == nil {
				wait = max(time.Duration(seconds)*time.Second, retryPause)
			} else if next, _ := s.readToken(); failure.Status != http.StatusUnauthorized || next == last.token {
				return attempt{}, failure
			}
		}
		if deadline, hasDeadline := ctx.Deadline(); hasDeadline && time.Until(deadline) <= wait {
			failure.cause = context.DeadlineExceeded
			return attempt{}, failure
		}
		if ctx.Err() == nil {
			s.client.warn("trying again: " + failure.Detail)
			if r.onRetry != nil {
				r.onRetry(*failure)
			}
			pause(ctx, wait)
		}
	}
	failure.cause = ctx.Err()
	if s.client.ctx.Err() != nil {
		failure.Detail = "the client is closed"
	} else if failure.Detail == "" {
		failure.Detail = ctx.Err().Error()
	}
	return attempt{}, failure
}

// attempt sends a request once.
func (s *sidecar) attempt(ctx context.Context, r request, mode bodyMode) attempt {
	token, err := s.readToken()
	if err != nil {
		return attempt{err: err}
	}
	var connections atomic.Int32
	stream := httpResponse{sentAt: now()}
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) {
		connections.Add(1)
		stream.socket = got.Conn
	}})
	incoming, err := s.roundTrip(ctx, r, token)
	if err != nil {
		return attempt{err: s.noAnswer(err), mayHaveArrived: connections.Load() > 0}
	}
	s.client.warn(incoming.Header.Values("Overlay-Warning")...)
	// If a reused connection breaks, the transport repeats the request by itself, and reports only the last outcome.
	result := attempt{token: token, mayHaveArrived: connections.Load() > 1}
	result.status = incoming.StatusCode
	result.headers = headersOf(incoming.Header)
	if mode == streamedBody && result.isAnswer() {
		stream.Response = incoming
		result.stream = stream
		return result
	}

	defer incoming.Body.Close()
	if r.readBody != nil && result.isAnswer() {
		result.content, err = r.readBody(incoming.Body)
	} else {
		result.content, err = readBody(incoming)
	}
	if err != nil {
		return attempt{err: s.noAnswer(err), mayHaveArrived: true}
	}
	return result
}

func (s *sidecar) roundTrip(ctx context.Context, r request, token string) (*http.Response, error) {
	outgoing, err := http.NewRequestWithContext(ctx, r.method, s.url+r.path, bytes.NewReader(r.content.bytes))
	if err != nil {
		return nil, err
	}
	maps.Copy(outgoing.Header, r.header)
	outgoing.Header.Set("Authorization", "Bearer "+token)
	if r.idempotencyKey != "" {
		outgoing.Header.Set("Idempotency-Key", r.idempotencyKey)
	}
	if r.content.contentType != "" {
		outgoing.Header.Set("Content-Type", r.content.contentType)
	}
	// The transport can't repeat a request whose body it can't get again.
	if r.content.contentType == callsType {
		outgoing.GetBody = nil
	}
	return s.pool.RoundTrip(outgoing)
}

func (s *sidecar) noAnswer(cause error) error {
	return fmt.Errorf("no answer from the sidecar at %s: %w", s.url, cause)
}

func headersOf(header http.Header) responseHeaders {
	return responseHeaders{
		ContentType: header.Get("Content-Type"),
		RetryAfter:  header.Get("Retry-After"),
		Current:     header.Get("Overlay-Current"),
		Version:     header.Get("Overlay-Version"),
		Expires:     header.Get("Overlay-Expires"),
	}
}

func readBody(incoming *http.Response) ([]byte, error) {
	if incoming.ContentLength < 0 {
		return io.ReadAll(incoming.Body)
	}
	body := bytes.NewBuffer(make([]byte, 0, min(incoming.ContentLength, maxPreallocation)+bytes.MinRead))
	_, err := body.ReadFrom(incoming.Body)
	return body.Bytes(), err
}

func (e *Error) handleProblem(answer response, isWrite bool) {
	var problem struct{ Detail string }
	// Something between here and the sidecar may answer without JSON.
	_ = json.Unmarshal(answer.content, &problem)
	e.Status = answer.status
	e.Detail = cmp.Or(problem.Detail, http.StatusText(e.Status))
	if isWrite && leavesOutcomeOpen(e.Status) {
		e.MaybeAccepted = true
	}
}

// leavesOutcomeOpen reports whether a write that has failed with this status may have been accepted.
func leavesOutcomeOpen(status int) bool {
	return status >= 500 && status != http.StatusServiceUnavailable
}

func readToken(token, file string) (string, error) {
	if token == "" {
		content, err := os.ReadFile(file)
		if err != nil {
			return "", fmt.Errorf("cannot read the token file: %w", err)
		}
		token = string(content)
	}
	token = strings.TrimSpace(strings.TrimPrefix(token, byteOrderMark))
	if strings.ContainsRune(token, 0) {
		return "", errors.New("the token seems to be UTF-16: save its file as UTF-8")
	}
	if token == "" || strings.ContainsFunc(token, func(r rune) bool { return r < '!' || r > '~' }) {
		return "", errors.New("the token is empty, or has characters that no token has")
	}
	return token, nil
}
