package overlay

import (
	"container/list"
	"time"
)

// After so long, a load may be stuck, perhaps on something that a waiter holds.
const slowLoad = time.Second

// A flight has the callers that have missed one key. They share the results of its loads, and never an error. While any
// of them wait, the next load begins when the newest has ended or is slow.
//
// A caller joins, and waits for its release. It then takes resultFor, or else calls begin, and one of succeed, fail and
// removeLoader. One that gives up before begin calls leave. All of that happens under the store's lock.
type flight[V any] struct {
	store *store[V]
	key   string
	began instant
	// The cache was not current. So nothing is kept, and a caller shares only a load that begins after it has joined.
	isBypass   bool
	loadsBegun int

	// Its elements are of the type *turn[V], and the oldest comes first.
	waiters list.List
	// The callers that load, or have been released to do so.
	loaders int
	// The last of those to be released, until it has finished.
	newest      *turn[V]
	newestBegan instant
	// The first success ends the flight, so a bypass has none.
	first       *loaded[V]
	timer       *time.Timer
	takesNewest bool
}

// A turn is one caller's place in a flight. It is released when there is a result to share, or when the caller must load.
type turn[V any] struct {
	flight *flight[V]
	read   *read[V]
	// It is nil once the caller is released.
	place *list.Element
	// The number of the first load that is fresh enough for the caller.
	firstLoad int
	// Whether the caller has got the result of another's load. That is nil for an absent key.
	hasShared bool
	shared    *loaded[V]
	// The caller has taken a result, or has begun to load.
	isTaken       bool
	loadNumber    int
	loadBegan     instant
	beganAttached bool
}

func (f *flight[V]) isAttached() bool { return f.store.flights[f.key] == f }

func (f *flight[V]) join(t *turn[V]) {
	if f.isBypass {
		t.firstLoad = f.loadsBegun
	}
	t.place = f.waiters.PushBack(t)
	if f.newest == nil {
		f.release(t)
	}
	f.armTimer()
}

// resultFor returns false if the caller must load. The result for an absent key is nil.
func (f *flight[V]) resultFor(t *turn[V]) (result *loaded[V], exists bool) {
	if t.hasShared {
		return t.shared, true
	}
	return f.first, f.first != nil
}

func (f *flight[V]) begin(t *turn[V]) {
	// A bypassing load may see a newer value than the cache has or gets meanwhile, and no read may go back to that.
	if f.isBypass {
		f.store.remove(f.key)
	}
	t.loadNumber = f.loadsBegun
	f.loadsBegun++
	t.loadBegan = now()
	t.beganAttached = f.isAttached()
}

// succeed returns what the caller of this load gets. Both results are nil for a key that is absent.
func (f *flight[V]) succeed(t *turn[V], result *loaded[V]) *loaded[V] {
	if f.first != nil {
		// A later load may have seen a newer value than the one that is kept, to which the next read would go back.
		if f.first.began < t.loadBegan {
			return f.first
		}
		return result
	}
	f.updateStore(t, result)
	if result != nil && !f.isBypass {
		f.first = result
		f.forget()
	}
	for _, waiter := range f.waitersFor(t) {
		// For Get, only its own loader can say what an absent key means.
		if result != nil || waiter.read.takesAbsences {
			waiter.hasShared = true
			waiter.shared = result
			f.wake(waiter)
		}
	}
	f.removeLoader(t)
	return result
}

func (f *flight[V]) updateStore(t *turn[V], result *loaded[V]) {
	switch {
	case !t.beganAttached:
		// This load may have seen a newer value than the flight that is attached now.
		f.store.remove(f.key)
	case !f.isAttached():
	case result == nil:
		// No read may go back to the row that an earlier load has seen.
		f.store.remove(f.key)
	default:
		f.store.entries.add(result)
	}
}

// fail makes all who have waited for this load run their own.
func (f *flight[V]) fail(t *turn[V]) {
	for _, waiter := range f.waitersFor(t) {
		f.release(waiter)
	}
	f.removeLoader(t)
}

func (f *flight[V]) leave(t *turn[V]) {
	switch {
	case t.place != nil:
		f.waiters.Remove(t.place)
	case !t.hasShared:
		f.removeLoader(t)
	}
}

// waitersFor returns the waiters for which a caller's load is fresh enough.
func (f *flight[V]) waitersFor(loader *turn[V]) (found []*turn[V]) {
	for place := f.waiters.Front(); place != nil; place = place.Next() {
		if waiter := place.Value.(*turn[V]); waiter.firstLoad <= loader.loadNumber {
			found = append(found, waiter)
		}
	}
	return found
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
	place := f.waiters.Front()
	if f.takesNewest {
		place = f.waiters.Back()
	}
	f.takesNewest = !f.takesNewest
	f.release(place.Value.(*turn[V]))
}

// release makes a waiter load.
func (f *flight[V]) release(t *turn[V]) {
	f.loaders++
	f.newest = t
	f.newestBegan = now()
	f.wake(t)
}

func (f *flight[V]) wake(t *turn[V]) {
	f.waiters.Remove(t.place)
	t.place = nil
	t.read.handleRelease(t)
}

// removeLoader notes that a caller has finished its load, or has given up.
func (f *flight[V]) removeLoader(t *turn[V]) {
	f.loaders--
	if t == f.newest {
		f.newest = nil
		f.takesNewest = false
		f.releaseOne()
	}
	if f.waiters.Len() == 0 {
		f.stopTimer()
	}
	if f.loaders == 0 {
		f.forget()
	}
}

func (f *flight[V]) forget() {
	if f.isAttached() {
		delete(f.store.flights, f.key)
	}
	if f.store.bypasses[f.key] == f {
		delete(f.store.bypasses, f.key)
	}
}
