package overlay

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"sync"
	"time"
)

// Responses are read in pieces of up to this size.
const sharedReadBytes = 64 << 10

var sharedReadBuffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// A sharedRequest carries several calls of a queue. It is never repeated, since that could undo a later write of a
// caller who has given up. It ends with the client, when a Set gives up, or when no caller waits for it any more.
type sharedRequest struct {
	period busyPeriod
	calls  []*queuedCall
	ctx    context.Context
	abort  context.CancelFunc

	// The queue's lock guards these.
	unanswered int
	hasAnswers bool
}

// newSharedRequest needs the queue's lock.
func newSharedRequest(period busyPeriod, calls []*queuedCall) *sharedRequest {
	r := &sharedRequest{period: period, calls: calls, unanswered: len(calls)}
	r.ctx, r.abort = context.WithCancel(period.queue.sidecar.client.ctx)
	for _, call := range calls {
		call.request = r
	}
	return r
}

// leave notes that a call has given up. It needs the queue's lock.
func (r *sharedRequest) leave(call *queuedCall) {
	r.unanswered--
	// Only a hang-up stops a Set in the sidecar, where it could otherwise overwrite its caller's next write.
	if call.isSet || r.unanswered == 0 {
		r.abort()
	}
}

func (r *sharedRequest) run() {
	defer r.abort()
	body := content{callsType, joinFrames(r.calls)}
	sent := r.period.queue.sidecar.attempt(r.ctx, request{method: http.MethodPost, path: "/calls", content: body}, streamedBody)
	if sent.stream.Response != nil {
		defer sent.stream.Body.Close()
	}
	if sent.status == http.StatusOK {
		r.receive(sent.stream.Body, sent.token)
	}
	r.finish(sent)
}

// receive hands out answers until the response ends, fails or is malformed.
func (r *sharedRequest) receive(body io.Reader, token string) {
	unparsed := sharedReadBuffers.Get().(*bytes.Buffer)
	defer sharedReadBuffers.Put(unparsed)
	unparsed.Reset()
	for {
		unparsed.Grow(sharedReadBytes)
		piece := unparsed.AvailableBuffer()[:sharedReadBytes]
		count, readErr := body.Read(piece)
		unparsed.Write(piece[:count])
		answers, parseErr := takeAnswers(unparsed, len(r.calls))
		unanswered := r.handOut(answers, token)
		if readErr != nil || parseErr != nil {
			return
		}
		if unanswered == 0 {
			r.drain(body)
			return
		}
	}
}

// drain waits a while for the end of the response, so that its connection can be used again.
func (r *sharedRequest) drain(body io.Reader) {
	timer := time.AfterFunc(silence, r.abort)
	defer timer.Stop()
	// After an error, the connection is closed.
	_, _ = io.Copy(io.Discard, body)
}

// handOut returns how many calls still wait for their answers.
func (r *sharedRequest) handOut(answers []callAnswer, token string) int {
	q := r.period.queue
	for index := range answers {
		q.sidecar.client.warn(answers[index].Warnings...)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	callers := r.unanswered
	var sleepers sync.WaitGroup
	for index := range answers {
		answer := &answers[index]
		call := r.calls[answer.Call]
		if call.isFinished() {
			continue
		}
		r.unanswered--
		// A value that is too large to share a response is read alone.
		if answer.Status == http.StatusMisdirectedRequest {
			call.finish(queueOutcome{}, nil)
		} else {
			call.finish(queueOutcome{attempt: attempt{response: answer.response(), token: token}}, &sleepers)
		}
	}
	if len(answers) > 0 && !r.hasAnswers {
		r.hasAnswers = true
		r.period.endWithAnswers(&sleepers, callers)
	}
	return r.unanswered
}

// finish lets each unanswered call go on alone.
func (r *sharedRequest) finish(sent attempt) {
	defer r.period.end()
	q := r.period.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	switch sent.status {
	case http.StatusForbidden, http.StatusNotFound, http.StatusMethodNotAllowed:
		q.sidecar.sendSingly()
	}
	mayHaveArrived := sent.mayHaveArrived || sent.status == http.StatusOK || leavesOutcomeOpen(sent.status)
	for _, call := range r.calls {
		if !call.isFinished() {
			call.finish(queueOutcome{attempt: attempt{mayHaveArrived: mayHaveArrived}}, nil)
		}
	}
}
