package overlay

import "sync"

// A store has the entries of a cache, and the flights that fill them.
type store[V any] struct {
	// It also guards all flights and reads, and is never held during a load.
	mu      sync.Mutex
	entries entries[V]
	// The keys that are being loaded. An invalidation detaches the flight, so that nobody joins it and nothing is kept.
	flights map[string]*flight[V]
	// The flight of each key that bypasses the cache, until it is over.
	bypasses map[string]*flight[V]
	// Its share of runningLoaders.
	loaders int64
	// Only the counts that the entries and the outbox don't have.
	stats CacheStats
}

// hasOtherLoaders reports whether a loader of another cache runs. It is called under the lock.
func (s *store[V]) hasOtherLoaders() bool { return runningLoaders.Load() > s.loaders }

// An access says whether a read may use the entries, or why not.
type access int

const (
	usesEntries access = iota
	notCurrent
	// The read is from within another cache's loader.
	nested
)

// miss is called under the lock, for a read that has no entry. It counts the read, and returns the flight to join.
func (s *store[V]) miss(key string, at instant, a access) *flight[V] {
	switch a {
	case notCurrent:
		s.stats.Bypassed++
		return s.bypassFor(key, at)
	case nested:
		s.stats.Bypassed++
		s.remove(key)
	case usesEntries:
		s.stats.Misses++
	}
	return s.flightFor(key, at)
}

// flightFor replaces a flight that is older than the ttl, whose result may have expired already.
func (s *store[V]) flightFor(key string, at instant) *flight[V] {
	if f := s.flights[key]; f == nil || s.entries.hasExpired(f.began, at) {
		s.flights[key] = &flight[V]{store: s, key: key, began: at}
	}
	return s.flights[key]
}

func (s *store[V]) bypassFor(key string, at instant) *flight[V] {
	if s.bypasses[key] == nil {
		s.bypasses[key] = &flight[V]{store: s, key: key, began: at, isBypass: true}
	}
	return s.bypasses[key]
}

// countLoaders is called under the lock.
func (s *store[V]) countLoaders(change int64) {
	s.loaders += change
	runningLoaders.Add(change)
}

// remove is called under the lock.
func (s *store[V]) remove(key string) {
	s.entries.remove(key)
	delete(s.flights, key)
}

func (s *store[V]) drop(keys ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range keys {
		s.remove(key)
	}
}

func (s *store[V]) dropAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.entries.byKey) > 0 {
		s.stats.Flushes++
	}
	s.entries.clear()
	clear(s.flights)
}
