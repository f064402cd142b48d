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
}

// An httpResponse is the answer to one attempt.
type httpResponse struct {
	*http.Response
	// It is empty for a stream, which is read from Body.
	content []byte
	socket  net.Conn
	sentAt  instant
}

func newSidecar(client *Client, url string, readToken func() (string, error)) *sidecar {
	// Unlike the default transport, this one never uses a proxy.
	pool := &http.Transport{
		DialContext:           dial,
		TLSHandshakeTimeout:   handshakeTimeout,
		ResponseHeaderTimeout: defaultTimeout,
		MaxIdleConnsPerHost:   16,
		DisableCompression:    true,
		ReadBufferSize:        32 << 10,
	}
	return &sidecar{client: client, url: url, readToken: readToken, pool: pool}
}

func (s *sidecar) send(ctx context.Context, r request) (response, *Error) {
	answer, failure := s.repeat(ctx, ctx, r, wholeBody)
	if failure != nil {
		return response{}, failure
	}
	return response{answer.StatusCode, answer.Header, answer.content}, nil
}

func (s *sidecar) connect(ctx, lifetime context.Context, r request) (*connection, *Error) {
	open, hangUp := context.WithCancel(lifetime)
	defer context.AfterFunc(ctx, hangUp)()
	answer, failure := s.repeat(ctx, open, r, streamedBody)
	if failure != nil {
		hangUp()
		return nil, failure
	}
	c := newConnection(lifetime, answer.Header, answer.sentAt)
	context.AfterFunc(c.ctx, hangUp)
	go receive(c, answer, hangUp)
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

// repeat makes attempts until ctx ends. The body of a stream lasts as long as lifetime.
func (s *sidecar) repeat(ctx, lifetime context.Context, r request, mode bodyMode) (httpResponse, *Error) {
	isWrite := r.method != http.MethodGet
	r, refusal := withinLimits(r)
	if refusal != nil {
		return httpResponse{}, refusal
	}
	header := http.Header{}
	maps.Copy(header, r.header)
	if isWrite {
		header.Set("Idempotency-Key", rand.Text())
	}
	if r.content.contentType != "" {
		header.Set("Content-Type", r.content.contentType)
	}
	r.header = header

	failure := &Error{}
	for ctx.Err() == nil && s.client.ctx.Err() == nil {
		var connections atomic.Int32
		trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connections.Add(1) }}
		var answer httpResponse
		token, err := s.readToken()
		if err == nil {
			answer, err = s.attempt(httptrace.WithClientTrace(lifetime, trace), r, token, mode)
			if err != nil {
				err = fmt.Errorf("no answer from the sidecar at %s: %w", s.url, err)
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
			} else if next, _ := s.readToken(); failure.Status != http.StatusUnauthorized || next == token {
				return httpResponse{}, failure
			}
		}
		if deadline, hasDeadline := ctx.Deadline(); hasDeadline && time.Until(deadline) <= wait {
			failure.cause = context.DeadlineExceeded
			return httpResponse{}, failure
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
	return httpResponse{}, failure
}

func (s *sidecar) attempt(ctx context.Context, r request, token string, mode bodyMode) (httpResponse, error) {
	answer := httpResponse{sentAt: now()}
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) { answer.socket = got.Conn }})
	outgoing, err := http.NewRequestWithContext(ctx, r.method, s.url+r.path, bytes.NewReader(r.content.bytes))
	if err != nil {
		return httpResponse{}, err
	}
	outgoing.Header = r.header.Clone()
	outgoing.Header.Set("Authorization", "Bearer "+token)
	incoming, err := s.pool.RoundTrip(outgoing)
	if err != nil {
		return httpResponse{}, err
	}
	s.client.warn(incoming.Header.Values("Overlay-Warning")...)
	answer.Response = incoming
	if mode == streamedBody && answer.isAnswer() {
		return answer, nil
	}
	defer incoming.Body.Close()
	if r.readBody != nil && answer.isAnswer() {
		answer.content, err = r.readBody(incoming.Body)
	} else {
		answer.content, err = readBody(incoming)
	}
	return answer, err
}

func readBody(incoming *http.Response) ([]byte, error) {
	if incoming.ContentLength < 0 {
		return io.ReadAll(incoming.Body)
	}
	body := bytes.NewBuffer(make([]byte, 0, min(incoming.ContentLength, maxPreallocation)+bytes.MinRead))
	_, err := body.ReadFrom(incoming.Body)
	return body.Bytes(), err
}

func (e *Error) handleProblem(answer httpResponse, isWrite bool) {
	var problem struct{ Detail string }
	// Something between here and the sidecar may answer without JSON.
	_ = json.Unmarshal(answer.content, &problem)
	e.Status = answer.StatusCode
	e.Detail = cmp.Or(problem.Detail, http.StatusText(e.Status))
	if isWrite && e.Status >= 500 && e.Status != http.StatusServiceUnavailable {
		e.MaybeAccepted = true
	}
}

// isAnswer tells an answer from an error. Only the 404 of an absent key has the header, and any other has a wrong path.
func (r httpResponse) isAnswer() bool {
	return r.StatusCode < 300 || (r.StatusCode == http.StatusNotFound && r.Header.Get("Overlay-Current") != "")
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
