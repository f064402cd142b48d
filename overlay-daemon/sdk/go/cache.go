package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"unicode/utf8"
)

// A CacheOption configures [NewCache].
type CacheOption func(*cacheOptions)

type cacheOptions struct {
	maxEntries    int
	ttl           time.Duration
	requiresRelay bool
	// It is a loadMany[V]. An option has no type parameter.
	loadMany any
}

// WithMaxEntries sets the number beyond which the least recently used entry is evicted. The default is 10,000.
func WithMaxEntries(count int) CacheOption {
	return func(o *cacheOptions) { o.maxEntries = max(count, 0) }
}

// WithTTL sets the lifetime of an entry. The default is one hour, which limits the harm of an invalidation that never
// comes. With 0, an entry has no end.
func WithTTL(ttl time.Duration) CacheOption { return func(o *cacheOptions) { o.ttl = ttl } }

// WithLoadMany sets a function that loads several keys at once for [Cache.GetMany]. It leaves out the keys that have no
// value. Its values must have the same type as those of the cache's loader.
func WithLoadMany[V any](load func(ctx context.Context, keys []string) (map[string]V, error)) CacheOption {
	return func(o *cacheOptions) { o.loadMany = loadMany[V](load) }
}

// RequireRelay makes the cache current only while a relay vouches that it has passed on every change of the database.
func RequireRelay() CacheOption { return func(o *cacheOptions) { o.requiresRelay = true } }

// CacheStats says what a cache has done. Each key of a read counts once under one of the first three.
type CacheStats struct {
	// Hits counts the reads for which the cache had the key.
	Hits uint64
	// Misses counts the reads for which it lacked the key, so that the caller loaded it or shared a load.
	Misses uint64
	// Bypassed counts the reads while the cache was not current, and those from within another cache's loader.
	Bypassed uint64
	// Entries is how many it has now.
	Entries uint64
	// Evictions counts the entries that the bound of [WithMaxEntries] has pushed out.
	Evictions uint64
	// Loads counts the calls of either loader.
	Loads uint64
	// Flushes counts how often it was emptied while it had entries.
	Flushes uint64
	// UnsentKeys is how many invalidated keys the mesh has yet to accept. A Clear counts as one.
	UnsentKeys uint64
}

// A Cache is a read-through cache whose keys are dropped by messages. It is safe for concurrent use.
type Cache[V any] struct {
	stream   *stream
	outbox   *outbox
	topic    string
	position string
	// Whether the cache needs heartbeats, and the instant until which the last one counts.
	needsHeartbeats bool
	vouchedUntil    atomic.Int64
	store           store[V]
	load            func(context.Context, string) (V, error)
	// It may be nil.
	loadMany loadMany[V]
}

// NewCache returns a cache of what load returns for a key. Messages on the topic drop its keys.
//
// It logs a warning for an option with which the cache keeps nothing. If load is nil, the cache can invalidate keys, and
// each Get returns an error. A loader that reads another cache must pass on its context.
func NewCache[V any](client *Client, topic string, load func(ctx context.Context, key string) (V, error), options ...CacheOption) *Cache[V] {
	o := apply(cacheOptions{maxEntries: 10_000, ttl: time.Hour}, options)
	// Released programs may pass such arguments, so they cause no panic.
	if o.maxEntries == 0 {
		client.warn("the cache of " + topic + " keeps nothing: pass a positive number to WithMaxEntries")
	}
	if o.ttl < 0 {
		client.warn("the cache of " + topic + " keeps nothing: pass a positive duration to WithTTL, or 0 for no end")
	}
	if err := checkUnit("WithTTL", o.ttl); err != nil {
		client.warn("the cache of " + topic + " keeps next to nothing: " + err.Error())
	}
	if o.requiresRelay && strings.HasSuffix(topic, "*") {
		client.warn("the cache of " + topic + " keeps nothing: RequireRelay needs that relay's topic, and no prefix")
	}
	if load == nil {
		load = missingLoader[V]
	}
	c := &Cache[V]{
		stream: newStream(client, topic),
		outbox: &outbox{client: client, topic: topic, queuedKeys: map[string]*batch{}},
		topic:  topic,
		// A test has no relay, and invalidates for itself.
		needsHeartbeats: o.requiresRelay && !client.isInMemory,
		store: store[V]{
			entries:  entries[V]{capacity: o.maxEntries, ttl: cmp.Or(o.ttl, endless), byKey: map[string]*loaded[V]{}},
			flights:  map[string]*flight[V]{},
			bypasses: map[string]*flight[V]{},
		},
		load:     load,
		loadMany: typedLoadMany[V](o.loadMany),
	}
	client.addStore(c.stream.ctx, &c.store, topic)
	c.stream.isPrompt = true
	c.stream.objection = c.explainRelay
	if client.isInMemory {
		// A test's first Get already uses the cache. This fails only if the client is closed.
		_ = c.connect(c.stream.ctx)
	} else {
		go logOutages(c.stream.ctx, topic, c.Reason)
	}
	go c.stream.follow(c.connect, c.handleNext)
	return c
}

func missingLoader[V any](context.Context, string) (none V, err error) {
	return none, errors.New("overlay: a cache needs a function that loads a key, as in NewCache(client, topic, load)")
}

func typedLoadMany[V any](option any) loadMany[V] {
	if load, fits := option.(loadMany[V]); fits || option == nil {
		return load
	}
	return func(context.Context, []string) (none map[string]V, err error) {
		return nil, fmt.Errorf("overlay: the function of WithLoadMany must return a %T", none)
	}
}

// Current reports whether the cache is in use. While it is not, reads go to the loader.
func (c *Cache[V]) Current() bool { return c.isVouchedAt(now()) && c.stream.current() }

// Reason says why the cache is not current, such as "disconnected" or "no_relay". It is empty if the cache is current.
func (c *Cache[V]) Reason() string {
	reason := c.stream.reason()
	if reason == "" && !c.isVouchedAt(now()) {
		return "no_relay"
	}
	return reason
}

// WaitUntilCurrent returns nil once the cache is current. Its error has the reason if ctx ends first, or if the cache is closed.
func (c *Cache[V]) WaitUntilCurrent(ctx context.Context) error {
	return c.stream.waitUntilCurrent(ctx, "the cache")
}

// Stats returns a snapshot of the counts.
func (c *Cache[V]) Stats() CacheStats {
	unsentKeys := c.outbox.unsentKeys()
	c.store.mu.Lock()
	defer c.store.mu.Unlock()
	stats := c.store.stats
	stats.Hits = c.store.entries.hits
	stats.Entries = uint64(len(c.store.entries.byKey))
	stats.Evictions = c.store.entries.evictions
	stats.UnsentKeys = uint64(unsentKeys)
	return stats
}

// Get returns the cached value, or else the loader's. Callers that miss the same key share one load, but no error. If ctx
// ends while the caller waits for another's load, Get returns the context's error.
func (c *Cache[V]) Get(ctx context.Context, key string) (V, error) {
	began := now()
	c.store.mu.Lock()
	access := usesEntries
	// The compiler can't inline accessAt, whose call would add 5% to each hit.
	if !c.isVouchedAt(began) || !c.stream.connection.Load().isCurrentAt(began) || c.store.hasOtherLoaders() {
		access = c.accessAt(ctx, began)
	}
	if access == usesEntries {
		if entry := c.store.entries.get(key, began); entry != nil {
			c.store.mu.Unlock()
			return entry.value, nil
		}
	}
	return c.miss(ctx, c.store.miss(key, began, access))
}

// accessAt is called under the lock, so that no flight begins after the cache was emptied for a doubt.
func (c *Cache[V]) accessAt(ctx context.Context, at instant) access {
	switch {
	case !c.isVouchedAt(at) || !c.stream.connection.Load().isCurrentAt(at):
		return notCurrent
	case c.store.hasOtherLoaders() && needsFreshLoad(ctx, &c.store):
		return nested
	}
	return usesEntries
}

// miss is called under the lock, and releases it.
func (c *Cache[V]) miss(ctx context.Context, f *flight[V]) (value V, err error) {
	r := newRead(&c.store)
	r.join(f)
	err = r.complete(ctx, func(ctx context.Context, _ []string) (map[string]V, error) {
		value, err = c.load(ctx, f.key)
		return map[string]V{f.key: value}, err
	})
	if err != nil {
		return value, err
	}
	return r.found[f.key], nil
}

// GetMany does what [Cache.Get] does for each key, with one call of the function of [WithLoadMany] for those that it must
// load itself. A key that this function leaves out is not in the result. Without it, it gets one key after the other.
func (c *Cache[V]) GetMany(ctx context.Context, keys ...string) (map[string]V, error) {
	keys = unique(keys)
	if c.loadMany == nil {
		return c.getEach(ctx, keys)
	}
	r := newRead(&c.store)
	r.takesAbsences = true
	began := now()
	c.store.mu.Lock()
	access := c.accessAt(ctx, began)
	for _, key := range keys {
		if access == usesEntries {
			if entry := c.store.entries.get(key, began); entry != nil {
				r.found[key] = entry.value
				continue
			}
		}
		r.join(c.store.miss(key, began, access))
	}
	if err := r.complete(ctx, c.loadChecked); err != nil {
		return nil, err
	}
	return r.found, nil
}

// loadChecked refuses a result that may have a key in another spelling, since that key would seem to be absent.
func (c *Cache[V]) loadChecked(ctx context.Context, keys []string) (map[string]V, error) {
	// The loader may change its slice.
	values, err := c.loadMany(ctx, slices.Clone(keys))
	if err != nil {
		return nil, err
	}
	lacking := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { _, exists := values[key]; return exists })
	if len(lacking) == 0 || len(values)+len(lacking) == len(keys) {
		return values, nil
	}
	added := maps.Clone(values)
	for _, key := range keys {
		delete(added, key)
	}
	return nil, fmt.Errorf("overlay: the result of the function of WithLoadMany lacks the key %q and adds %q: "+
		"return only the keys that it was given, in the same spelling", slices.Min(lacking), slices.Min(slices.Collect(maps.Keys(added))))
}

func (c *Cache[V]) getEach(ctx context.Context, keys []string) (map[string]V, error) {
	found := make(map[string]V, len(keys))
	for _, key := range keys {
		value, err := c.Get(ctx, key)
		if err != nil {
			return nil, err
		}
		found[key] = value
	}
	return found, nil
}

// unique returns each key once, in their order.
func unique(keys []string) (result []string) {
	seen := make(map[string]bool, len(keys))
	for _, key := range keys {
		if !seen[key] {
			seen[key] = true
			result = append(result, key)
		}
	}
	return result
}

// Invalidate drops the keys here at once, and publishes them for all other replicas. Change the database first.
// If it fails, the cache goes on trying in the background, unless the status is 400 or 403.
func (c *Cache[V]) Invalidate(ctx context.Context, keys ...string) error {
	for _, s := range c.stream.client.storesOf(c.topic) {
		s.drop(keys...)
	}
	// JSON would change such a key, and the other replicas would keep its entry.
	if slices.ContainsFunc(keys, func(key string) bool { return !utf8.ValidString(key) }) {
		return errors.New("overlay: the keys of a cache must be UTF-8")
	}
	return c.outbox.sendKeys(ctx, keys).orNil()
}

// Clear is like [Cache.Invalidate], for all keys.
func (c *Cache[V]) Clear(ctx context.Context) error {
	for _, s := range c.stream.client.storesOf(c.topic) {
		s.dropAll()
	}
	return c.outbox.send(ctx, invalidation{isAll: true}).orNil()
}

// Close ends the subscription. From then on, reads go to the loader.
func (c *Cache[V]) Close() {
	c.stream.close()
	c.store.dropAll()
}
