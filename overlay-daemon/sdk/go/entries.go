package overlay

import (
	"container/list"
	"time"
)

// entries is a map that evicts its least recently used entry. It is not safe for concurrent use.
type entries[V any] struct {
	capacity int
	// With 0, entries have no end.
	ttl   time.Duration
	byKey map[string]*list.Element
	// Its elements are of the type *loaded[V], and the least recently used comes first.
	order list.List
	// How many entries the capacity has pushed out.
	evictions uint64
}

// loaded is the result of a load.
type loaded[V any] struct {
	key   string
	value V
	began instant
}

func (e *entries[V]) get(key string, at instant) *loaded[V] {
	element := e.byKey[key]
	if element == nil {
		return nil
	}
	entry := element.Value.(*loaded[V])
	if e.hasExpired(entry.began, at) {
		e.remove(key)
		return nil
	}
	e.order.MoveToBack(element)
	return entry
}

func (e *entries[V]) hasExpired(began, at instant) bool { return e.ttl != 0 && at-began >= e.ttl }

func (e *entries[V]) add(entry *loaded[V]) {
	e.remove(entry.key)
	e.byKey[entry.key] = e.order.PushBack(entry)
	if len(e.byKey) > e.capacity {
		e.remove(e.order.Front().Value.(*loaded[V]).key)
		e.evictions++
	}
}

func (e *entries[V]) remove(key string) {
	if element := e.byKey[key]; element != nil {
		e.order.Remove(element)
		delete(e.byKey, key)
	}
}

func (e *entries[V]) clear() {
	clear(e.byKey)
	e.order.Init()
}
