package overlay

import (
	"context"
	"sync"
)

// A store has the entries of a cache, and the flights that fill them.
type store[V any] struct {
	load func(context.Context, string) (V, error)

	// It also guards all flights, and is never held during a load.
	mu      sync.Mutex
	entries entries[V]
	// The keys that are being loaded. An invalidation detaches the flight, so that nobody joins it and nothing is kept.
	flights map[string]*flight[V]
}

// flightFor is called under the lock. It replaces a flight that is older than the ttl, whose result may have expired already.
func (s *store[V]) flightFor(key string, at instant) *flight[V] {
	if f := s.flights[key]; f == nil || s.entries.hasExpired(f.began, at) {
		s.flights[key] = &flight[V]{store: s, key: key, began: at}
	}
	return s.flights[key]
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
	s.entries.clear()
	clear(s.flights)
}
