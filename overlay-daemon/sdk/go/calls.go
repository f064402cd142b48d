package overlay

// This file has the queue in which calls that overlap wait for a shared request.

import (
	"context"
	"math"
	"net/http"
	"sync"
	"time"
)

const (
	// The sidecar's limits for a shared request.
	maxSharedCalls = 256
	maxSharedBytes = 64 << 10
	// A call with a larger frame bypasses the queue.
	maxFrameBytes = 16 << 10
	// A request without an answer keeps the queue busy for so long.
	maxBusy = 10 * time.Millisecond
	// The end of a busy period that has no time limit.
	untilDispatch = instant(math.MaxInt64)
)

// A callQueue lets the calls that come while a request is under way share the next one. It makes only their first
// attempts. Each call in it has a blocked caller, and leaves it once the request before has had 10 ms.
type callQueue struct {
	sidecar *sidecar

	// It also guards all queued calls and shared requests.
	mu      sync.Mutex
	waiting []*queuedCall
	// The number of the latest period.
	periods uint64
	// The queue is free from this time on, unless calls wait.
	busyUntil instant
	// It ends a period at busyUntil, and runs only while calls wait.
	timer *time.Timer
}

// A busyPeriod lasts while the requests that were sent together keep a queue busy. The zero value is no period.
type busyPeriod struct {
	queue  *callQueue
	number uint64
}

// A queuedCall is a call that has found its queue busy.
type queuedCall struct {
	// Its frame is the line and the body.
	line, body []byte
	isSet      bool
	// It is nil until the call is sent.
	request *sharedRequest
	// It fires when the call has its outcome.
	finished wakeup
	outcome  queueOutcome
}

// A queueOutcome is how a call leaves the queue. Unless its attempt was made, the call goes on alone at once.
type queueOutcome struct {
	attempt
	// The call must end this period after its next attempt.
	period busyPeriod
}

func (c *queuedCall) size() int { return len(c.line) + len(c.body) }

func (c *queuedCall) isFinished() bool { return c.finished.hasFired() }

func (c *queuedCall) finish(outcome queueOutcome, sleepers *sync.WaitGroup) {
	c.outcome = outcome
	c.finished.fire(sleepers)
}

// submit returns when the call has an answer, must go on alone, or gives up. The timeout applies unless ctx has a deadline.
func (q *callQueue) submit(ctx context.Context, r request, timeout time.Duration) queueOutcome {
	line, isValid := frameLine(r)
	if !isValid || len(line)+len(r.content.bytes) > maxFrameBytes || ctx.Err() != nil {
		return queueOutcome{}
	}
	call, period := q.join(line, r)
	if call == nil {
		return queueOutcome{period: period}
	}

	var expired <-chan time.Time
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		timer := time.NewTimer(timeout)
		defer timer.Stop()
		expired = timer.C
	}
	// Closing the client fails all requests, and so finishes the call.
	if err := call.finished.wait(ctx, expired); err != nil {
		q.giveUp(call, err)
	}
	return call.outcome
}

// join returns no call if the caller is to send a plain request.
func (q *callQueue) join(line []byte, r request) (*queuedCall, busyPeriod) {
	q.mu.Lock()
	defer q.mu.Unlock()
	at := now()
	if !q.sidecar.sharesAt(at) {
		return nil, busyPeriod{}
	}
	if q.isFreeAt(at) {
		return nil, q.beginPeriod(at + maxBusy)
	}
	if len(q.waiting) == 0 && q.busyUntil != untilDispatch {
		period := busyPeriod{q, q.periods}
		q.timer = time.AfterFunc(q.busyUntil-at, period.end)
	}
	call := &queuedCall{line: line, body: r.content.bytes, isSet: r.method == http.MethodPut, finished: newWakeup()}
	q.waiting = append(q.waiting, call)
	return call, busyPeriod{}
}

// giveUp finishes a call, unless it has an outcome already.
func (q *callQueue) giveUp(call *queuedCall, cause error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if call.isFinished() {
		return
	}
	call.finish(queueOutcome{attempt: attempt{err: q.sidecar.noAnswer(cause), mayHaveArrived: call.request != nil}}, nil)
	if call.request != nil {
		call.request.leave(call)
	}
}

// isFreeAt needs the lock.
func (q *callQueue) isFreeAt(at instant) bool { return at >= q.busyUntil && len(q.waiting) == 0 }

// beginPeriod replaces the latest period. It needs the lock.
func (q *callQueue) beginPeriod(until instant) busyPeriod {
	if q.timer != nil {
		q.timer.Stop()
		q.timer = nil
	}
	q.periods++
	q.busyUntil = until
	return busyPeriod{q, q.periods}
}

// end frees the queue, or sends the calls that wait. It does nothing if the period has ended already.
func (p busyPeriod) end() {
	q := p.queue
	if q == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if p.number != q.periods {
		return
	}
	if len(q.waiting) == 0 {
		q.beginPeriod(0)
	} else {
		q.scheduleDispatch(new(sync.WaitGroup), 1)
	}
}

// endWithAnswers is like end, but keeps the queue busy until so many callers have been able to call again. It does that
// for a late answer too, unless another request keeps the queue busy. It needs the lock.
func (p busyPeriod) endWithAnswers(sleepers *sync.WaitGroup, callers int) {
	if q := p.queue; p.number == q.periods || q.isFreeAt(now()) {
		q.scheduleDispatch(sleepers, callers)
	}
}

// scheduleDispatch needs the lock.
func (q *callQueue) scheduleDispatch(sleepers *sync.WaitGroup, callers int) {
	q.beginPeriod(untilDispatch)
	expected := len(q.waiting) + callers
	go func() {
		letCallersReturn(sleepers, expected, q.length)
		q.dispatch()
	}()
}

func (q *callQueue) length() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.waiting)
}

// dispatch sends all calls that wait, in as few requests as the limits allow.
func (q *callQueue) dispatch() {
	q.mu.Lock()
	defer q.mu.Unlock()
	groups := groupCalls(q.waiting)
	q.waiting = nil
	if len(groups) == 0 {
		q.beginPeriod(0)
		return
	}
	at := now()
	period := q.beginPeriod(at + maxBusy)
	for _, calls := range groups {
		if len(calls) > 1 && q.sidecar.sharesAt(at) {
			go newSharedRequest(period, calls).run()
			continue
		}
		for _, call := range calls {
			call.finish(queueOutcome{period: period}, nil)
		}
	}
}

// groupCalls returns the calls of each request. It leaves out those that have given up.
func groupCalls(waiting []*queuedCall) (groups [][]*queuedCall) {
	group := waiting[:0]
	size := 0
	for _, call := range waiting {
		if call.isFinished() {
			continue
		}
		if len(group) == maxSharedCalls || size+call.size() > maxSharedBytes {
			groups = append(groups, group)
			group = group[len(group):]
			size = 0
		}
		group = append(group, call)
		size += call.size()
	}
	if len(group) > 0 {
		groups = append(groups, group)
	}
	return groups
}
