package overlay

import (
	"container/list"
	"time"
)

// After so long, a load may be stuck, perhaps on something that a waiter holds.
const slowLoad = time.Second

// A flight has the callers that have missed one key. They share the first success, and never an error.
//
// A caller joins, and waits for its release. It then takes first, or else calls begin, and one of succeed, fail and
// handOver. One that gives up before begin calls leave. All of that happens under the store's lock.
type flight[V any] struct {
	store *store[V]
	key   string
	began instant
	// The cache was not current. Callers join such a flight only before its first load, and nothing is kept.
	isBypass bool
	hasBegun bool
	// Whether its first load waits for the end of an earlier flight, whose successor it is.
	isHeld    bool
	successor *flight[V]

	// Its elements are of the type *turn[V], and the oldest comes first.
	waiters list.List
	// The callers that load, or have been released to do so.
	loaders     int
	newestBegan instant
	first       *loaded[V]
	timer       *time.Timer
	takesNewest bool
}

// A turn is one caller's place in a flight. It is released after the first success, or when the caller must load.
type turn[V any] struct {
	flight *flight[V]
	read   *read[V]
	// It is nil once the caller is released.
	place *list.Element
	// The caller has taken the flight's value, or has begun to load.
	isTaken       bool
	loadBegan     instant
	beganAttached bool
}

func (f *flight[V]) isAttached() bool { return f.store.flights[f.key] == f }

func (f *flight[V]) holdBehind(earlier *flight[V]) {
	earlier.successor = f
	f.isHeld = true
	f.newestBegan = earlier.newestBegan
}

func (f *flight[V]) join(t *turn[V]) {
	t.place = f.waiters.PushBack(t)
	if f.loaders == 0 && !f.isHeld {
		f.release(t.place)
	}
	f.armTimer()
}

func (f *flight[V]) begin(t *turn[V]) {
	// A bypassing load may see a newer value than the cache has or gets meanwhile, and no read may go back to that.
	if f.isBypass {
		f.store.remove(f.key)
	}
	f.hasBegun = true
	t.loadBegan = now()
	t.beganAttached = f.isAttached()
}

// succeed returns the value that the caller of this load gets.
func (f *flight[V]) succeed(t *turn[V], value V) V {
	// This load may have seen a newer value than the flight that has replaced this one.
	if f.isBypass || (!t.beganAttached && f.first == nil) {
		f.store.remove(f.key)
	}
	if f.first == nil {
		f.first = &loaded[V]{key: f.key, value: value, began: t.loadBegan}
		if f.isAttached() {
			f.store.entries.add(f.first)
		}
		f.releaseAll()
		f.end()
	}
	// A later load may have seen a newer value than the one that is kept, to which the next read would go back.
	if f.first.began < t.loadBegan {
		return f.first.value
	}
	return value
}

// fail makes all waiters load for themselves.
func (f *flight[V]) fail() {
	f.releaseAll()
	f.removeLoader()
}

// handOver makes one waiter load, in the place of a caller that has given up.
func (f *flight[V]) handOver() {
	f.releaseOne()
	f.removeLoader()
}

func (f *flight[V]) leave(t *turn[V]) {
	if t.place != nil {
		f.waiters.Remove(t.place)
	} else {
		f.handOver()
	}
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
	t := f.waiters.Remove(place).(*turn[V])
	t.place = nil
	f.isHeld = false
	f.loaders++
	f.newestBegan = now()
	t.read.handleRelease(t)
}

func (f *flight[V]) removeLoader() {
	f.loaders--
	if f.loaders == 0 {
		f.end()
	}
}

func (f *flight[V]) end() {
	if f.isAttached() {
		delete(f.store.flights, f.key)
	}
	if f.store.bypasses[f.key] == f {
		delete(f.store.bypasses, f.key)
	}
	successor := f.successor
	f.successor = nil
	switch {
	case successor == nil || !successor.isHeld:
	case successor.waiters.Len() > 0:
		successor.releaseOne()
	default:
		successor.end()
	}
}
