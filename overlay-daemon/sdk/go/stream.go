package overlay

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
)

// A warning names at most so many topics or keys.
const maxNames = 5

// A stream is a subscription or watch, across all its connections.
type stream struct {
	client *Client
	// Its topics or keys, for warnings.
	names string
	// The reader runs no code of the application.
	isPrompt bool
	// It says why the stream's owner is not current even if the stream is. Without an objection, its text is empty.
	objection func() string
	// It ends when the stream or the client is closed.
	ctx        context.Context
	close      context.CancelFunc
	connection atomic.Pointer[connection]

	mu sync.Mutex
	// Why the stream has no connection.
	failure error
	// It is closed when the stream may have become current. It is nil while nobody waits for that.
	progress chan struct{}
}

func newStream(client *Client, names ...string) *stream {
	ctx, cancel := context.WithCancel(client.ctx)
	return &stream{client: client, names: summarize(names), objection: func() string { return "" }, ctx: ctx, close: cancel}
}

func summarize(names []string) string {
	if len(names) <= maxNames {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNames], ", "), len(names)-maxNames)
}

func (s *stream) current() bool { return s.connection.Load().isCurrentAt(now()) }

// reason says in a word why the stream is not current. It is empty if the stream is current.
func (s *stream) reason() string {
	if c := s.connection.Load(); c != nil {
		return c.reason()
	}
	return "disconnected"
}

// waitUntilCurrent needs follow to run. The subject begins the error's text.
func (s *stream) waitUntilCurrent(ctx context.Context, subject string) error {
	ctx, cancel := s.client.bound(ctx, defaultTimeout)
	defer cancel()
	for {
		progress := s.nextProgress()
		switch {
		case s.current() && s.objection() == "":
			return nil
		case s.ctx.Err() != nil:
			return &Error{Detail: subject + " is closed"}
		case ctx.Err() != nil:
			status, detail := s.explain()
			return &Error{Status: status, Detail: subject + " is not current: " + detail, cause: ctx.Err()}
		}
		select {
		case <-progress:
		case <-s.ctx.Done():
		case <-ctx.Done():
		}
	}
}

func (s *stream) nextProgress() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.progress == nil {
		s.progress = make(chan struct{})
	}
	return s.progress
}

func (s *stream) reportProgress() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.progress != nil {
		close(s.progress)
		s.progress = nil
	}
}

// explain says why the stream is not current, for an error's text.
func (s *stream) explain() (status int, detail string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	refusal, isRefusal := errors.AsType[*Error](s.failure)
	switch c := s.connection.Load(); {
	case isRefusal:
		return refusal.Status, refusal.Detail
	case s.failure != nil:
		return 0, s.failure.Error()
	case s.current() && s.objection() != "":
		return 0, s.objection()
	case c != nil:
		return 0, c.explain()
	}
	return 0, "the sidecar has not answered yet"
}

func (s *stream) setFailure(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failure = err
}

func (s *stream) disconnect() {
	if c := s.connection.Load(); c != nil {
		c.close()
	}
}

// connect tries until ctx ends. The connection outlasts ctx.
func (s *stream) connect(ctx context.Context, path string, query url.Values) error {
	s.disconnect()
	header := http.Header{"Accept": {"application/x-ndjson"}}
	if path == "/messages" {
		// Unpacking here costs far less than a line for each event.
		header.Set("Overlay-Packs", "whole")
	}
	c, failure := s.client.transport.connect(ctx, s.ctx, request{
		method:   http.MethodGet,
		path:     path + "?" + query.Encode() + "&heartbeat=1s",
		header:   header,
		onRetry:  func(failure Error) { s.setFailure(&failure) },
		isPrompt: s.isPrompt,
	})
	if failure != nil {
		return failure
	}
	s.setFailure(nil)
	s.connection.Store(c)
	return nil
}

// handleError ends a connection that has failed, and waits until the next one is due.
func (s *stream) handleError(ctx context.Context, err error) {
	s.disconnect()
	if ctx.Err() != nil || s.ctx.Err() != nil {
		return
	}
	s.setFailure(err)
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
		if c := s.connection.Load(); c.isOpen() {
			err = handleNext(c)
		} else {
			err = connect(s.ctx)
		}
		if err != nil {
			s.handleError(s.ctx, err)
		}
		s.reportProgress()
	}
}
