package overlay

// This file lets the callers that were just answered call again before the next request is sent. Otherwise two halves
// of them would take turns.

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// The states of a wakeup.
const (
	notAwaited int32 = iota
	awaited
	fired
)

// A wakeup tells a caller that its answer is there.
type wakeup struct {
	done  chan struct{}
	state atomic.Int32
	// It counts the caller until that runs again.
	sleepers *sync.WaitGroup
}

func newWakeup() wakeup { return wakeup{done: make(chan struct{})} }

func (w *wakeup) hasFired() bool { return w.state.Load() == fired }

// fire may be called once. If a caller is blocked in wait, it counts among the sleepers, which may be nil.
func (w *wakeup) fire(sleepers *sync.WaitGroup) {
	if w.state.Swap(fired) == awaited && sleepers != nil {
		sleepers.Add(1)
		w.sleepers = sleepers
	}
	close(w.done)
}

// wait returns an error if ctx ends or the timer expires first. The timer may be nil.
func (w *wakeup) wait(ctx context.Context, expired <-chan time.Time) error {
	if w.state.CompareAndSwap(notAwaited, awaited) {
		defer w.leave()
	}
	select {
	case <-w.done:
		return nil
	case <-expired:
		return context.DeadlineExceeded
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (w *wakeup) leave() {
	if w.state.CompareAndSwap(awaited, notAwaited) {
		return
	}
	<-w.done
	if w.sleepers != nil {
		w.sleepers.Done()
	}
}

// letCallersReturn returns when the sleepers run again, and their queue has the expected length or has stopped growing.
// Yielding alone would not do, since an idle processor resumes this goroutine at once.
func letCallersReturn(sleepers *sync.WaitGroup, expected int, length func() int) {
	sleepers.Wait()
	before := -1
	for after := length(); after != before && after < expected; after = length() {
		before = after
		runtime.Gosched()
	}
}
