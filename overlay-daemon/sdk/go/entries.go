package overlay

import (
	"math"
	"time"
)

// The ttl of entries that have no end.
const endless = time.Duration(math.MaxInt64)

// entries is a map that evicts its least recently used entry. It is not safe for concurrent use.
type entries[V any] struct {
	capacity int
	ttl      time.Duration
	byKey    map[string]*loaded[V]
	// The ends of a list in the order of use. With container/list, each hit would pay for a type assertion and a call.
	oldest, newest *loaded[V]
	// How often get has found an entry, and how many entries the capacity has pushed out.
	hits, evictions uint64
}

// loaded is the result of a load.
type loaded[V any] struct {
	key   string
	value V
	began instant
	// Its neighbours, while it is an entry.
	older, newer *loaded[V]
}

func (e *entries[V]) get(key string, at instant) *loaded[V] {
	entry := e.byKey[key]
	if entry == nil {
		return nil
	}
	if e.hasExpired(entry.began, at) {
		e.remove(key)
		return nil
	}
	if entry != e.newest {
		e.unlink(entry)
		e.append(entry)
	}
	e.hits++
	return entry
}

func (e *entries[V]) hasExpired(began, at instant) bool { return at-began >= e.ttl }

func (e *entries[V]) add(entry *loaded[V]) {
	e.remove(entry.key)
	e.byKey[entry.key] = entry
	e.append(entry)
	if len(e.byKey) > e.capacity {
		e.remove(e.oldest.key)
		e.evictions++
	}
}

func (e *entries[V]) remove(key string) {
	if entry := e.byKey[key]; entry != nil {
		e.unlink(entry)
		delete(e.byKey, key)
	}
}

func (e *entries[V]) clear() {
	clear(e.byKey)
	e.oldest = nil
	e.newest = nil
}

func (e *entries[V]) append(entry *loaded[V]) {
	entry.older = e.newest
	if e.newest == nil {
		e.oldest = entry
	} else {
		e.newest.newer = entry
	}
	e.newest = entry
}

func (e *entries[V]) unlink(entry *loaded[V]) {
	if entry.older == nil {
		e.oldest = entry.newer
	} else {
		entry.older.newer = entry.newer
	}
	if entry.newer == nil {
		e.newest = entry.older
	} else {
		entry.newer.older = entry.older
	}
	entry.older = nil
	entry.newer = nil
}
