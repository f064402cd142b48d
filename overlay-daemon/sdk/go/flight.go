package overlay

import (
	"container/list"
	"context"
	"time"
)

// After so long, a load may be stuck, perhaps on something that a waiter holds.
const slowLoad = time.Second

// A flight has the callers that have missed one key. They share the first success, and never an error.
type flight[V any] struct {
	store *store[V]
	key   string
	began instant

	// Its elements are of the type *turn, and the oldest comes first.
	waiters list.List
	// The callers that load, or have been released to do so.
	loaders     int
	newestBegan instant
	first       *loaded[V]
	timer       *time.Timer
	takesNewest bool
}

// A turn is one caller's place in a flight.
type turn struct {
	// It is closed after the first success, or when the caller must load for itself. It is nil for the first caller.
	released chan struct{}
	// It is nil once the caller is released.
	place *list.Element
}

func (f *flight[V]) isAttached() bool { return f.store.flights[f.key] == f }

// join is called under the lock. The caller then releases that, and passes the turn to await.
func (f *flight[V]) join() *turn {
	if f.loaders == 0 {
		f.addLoader()
		return &turn{}
	}
	t := &turn{released: make(chan struct{})}
	t.place = f.waiters.PushBack(t)
	f.armTimer()
	return t
}

// await returns the flight's first success, or else the result of the caller's own load.
func (f *flight[V]) await(ctx context.Context, t *turn) (V, error) {
	if t.released == nil {
		return f.run(ctx)
	}
	select {
	case <-t.released:
	case <-ctx.Done():
	}
	f.store.mu.Lock()
	first := f.first
	err := ctx.Err()
	if first == nil && err != nil {
		f.leave(t)
	}
	f.store.mu.Unlock()
	switch {
	case first != nil:
		return first.value, nil
	case err != nil:
		var none V
		return none, err
	}
	return f.run(ctx)
}

func (f *flight[V]) run(ctx context.Context) (value V, err error) {
	f.store.mu.Lock()
	began := now()
	beganAttached := f.isAttached()
	f.store.mu.Unlock()
	hasReturned := false
	// It is deferred, since the loader may panic.
	defer func() {
		f.store.mu.Lock()
		defer f.store.mu.Unlock()
		switch {
		case hasReturned && err == nil:
			// This load may have seen a newer value than the flight that has replaced this one.
			if !beganAttached && f.first == nil {
				f.store.remove(f.key)
			}
			value = f.succeed(&loaded[V]{f.key, value, began})
		case hasReturned && ctx.Err() == nil:
			f.releaseAll()
			f.removeLoader()
		default:
			f.releaseOne()
			f.removeLoader()
		}
	}()
	value, err = f.store.load(ctx, f.key)
	hasReturned = true
	return value, err
}

// succeed returns the value that the caller of this load gets.
func (f *flight[V]) succeed(result *loaded[V]) V {
	if f.first == nil {
		f.first = result
		if f.isAttached() {
			delete(f.store.flights, f.key)
			f.store.entries.add(result)
		}
		f.releaseAll()
	}
	// A later load may have seen a newer value than the one that is kept, to which the next read would go back.
	if f.first.began < result.began {
		return f.first.value
	}
	return result.value
}

// leave removes a waiter that has given up. If it was to load, another does.
func (f *flight[V]) leave(t *turn) {
	if t.place != nil {
		f.waiters.Remove(t.place)
		return
	}
	f.releaseOne()
	f.removeLoader()
}

func (f *flight[V]) armTimer() {
	if f.timer == nil && f.waiters.Len() > 0 {
		f.timer = time.AfterFunc(f.newestBegan+slowLoad-now(), f.handleTimer)
	}
}

func (f *flight[V]) handleTimer() {
	f.store.mu.Lock()
	defer f.store.mu.Unlock()
	f.stopTimer()
	if now()-f.newestBegan >= slowLoad {
		f.releaseOne()
	}
	f.armTimer()
}

func (f *flight[V]) stopTimer() {
	if f.timer != nil {
		f.timer.Stop()
		f.timer = nil
	}
}

func (f *flight[V]) releaseOne() {
	if f.waiters.Len() == 0 {
		return
	}
	// The oldest waiter must get its turn. But the newest may be the last loader itself, which reads its own key.
	if f.takesNewest {
		f.release(f.waiters.Back())
	} else {
		f.release(f.waiters.Front())
	}
	f.takesNewest = !f.takesNewest
}

func (f *flight[V]) releaseAll() {
	f.stopTimer()
	for f.waiters.Len() > 0 {
		f.release(f.waiters.Front())
	}
}

func (f *flight[V]) release(place *list.Element) {
	t := f.waiters.Remove(place).(*turn)
	t.place = nil
	f.addLoader()
	close(t.released)
}

func (f *flight[V]) addLoader() {
	f.loaders++
	f.newestBegan = now()
}

func (f *flight[V]) removeLoader() {
	f.loaders--
	if f.loaders == 0 && f.isAttached() {
		delete(f.store.flights, f.key)
	}
}
