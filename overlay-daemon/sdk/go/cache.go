package overlay

import (
	"container/list"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"slices"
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
}

// WithMaxEntries sets the number beyond which the least recently used entry is evicted. The default is 10,000.
func WithMaxEntries(count int) CacheOption {
	return func(o *cacheOptions) { o.maxEntries = max(count, 0) }
}

// WithTTL sets the lifetime of an entry. The default is one hour, which limits the harm of an invalidation that never
// comes. With 0, an entry has no end.
func WithTTL(ttl time.Duration) CacheOption { return func(o *cacheOptions) { o.ttl = ttl } }

// RequireRelay makes the cache current only while a relay vouches that it has passed on every change of the database.
func RequireRelay() CacheOption { return func(o *cacheOptions) { o.requiresRelay = true } }

// CacheStats says how the calls of [Cache.Get] were served. Each call counts once.
type CacheStats struct {
	// Hits counts the calls for which the cache had the key.
	Hits uint64
	// Misses counts the calls for which it lacked the key, so that the caller loaded it or shared a load.
	Misses uint64
	// Bypassed counts the calls while the cache was not current, or was closed.
	Bypassed uint64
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
	// The lock of the store guards them.
	stats CacheStats
}

// NewCache returns a cache of what load returns for a key. Messages on the topic drop its keys.
//
// It logs a warning for an option with which the cache keeps nothing. If load is nil, the cache can invalidate keys, and
// each Get returns an error.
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
			load:    load,
			entries: entries[V]{capacity: o.maxEntries, ttl: o.ttl, byKey: map[string]*list.Element{}},
			flights: map[string]*flight[V]{},
		},
	}
	c.stream.isPrompt = true
	c.stream.objection = c.explainRelay
	if client.isInMemory {
		// A test's first Get already uses the cache. This fails only if the client is closed.
		_ = c.connect(c.stream.ctx)
	}
	go c.stream.follow(c.connect, c.handleNext)
	return c
}

func missingLoader[V any](context.Context, string) (none V, err error) {
	return none, errors.New("overlay: a cache needs a function that loads a key, as in NewCache(client, topic, load)")
}

// Current reports whether the cache is in use. While it is not, each Get calls the loader.
func (c *Cache[V]) Current() bool { return c.isCurrentAt(now()) }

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

// Stats returns the counts since the cache was created.
func (c *Cache[V]) Stats() CacheStats {
	c.store.mu.Lock()
	defer c.store.mu.Unlock()
	return c.stats
}

// Get returns the cached value, or else the loader's. Callers that miss the same key share one load, but no error. If ctx
// ends while the caller waits for another's load, Get returns the context's error.
func (c *Cache[V]) Get(ctx context.Context, key string) (V, error) {
	began := now()
	c.store.mu.Lock()
	// It is checked under the lock, so that no flight begins after the cache was emptied for a doubt.
	if !c.isCurrentAt(began) {
		c.stats.Bypassed++
		c.store.mu.Unlock()
		return c.bypass(ctx, key)
	}
	if entry := c.store.entries.get(key, began); entry != nil {
		c.stats.Hits++
		c.store.mu.Unlock()
		return entry.value, nil
	}
	c.stats.Misses++
	flight := c.store.flightFor(key, began)
	turn := flight.join()
	c.store.mu.Unlock()
	return flight.await(ctx, turn)
}

// Invalidate drops the keys here at once, and publishes them for all other replicas. Change the database first.
// If it fails, the cache goes on trying in the background, unless the status is 400 or 403.
func (c *Cache[V]) Invalidate(ctx context.Context, keys ...string) error {
	c.store.drop(keys...)
	// JSON would change such a key, and the other replicas would keep its entry.
	if slices.ContainsFunc(keys, func(key string) bool { return !utf8.ValidString(key) }) {
		return errors.New("overlay: the keys of a cache must be UTF-8")
	}
	return c.outbox.sendKeys(ctx, keys).orNil()
}

// Clear is like [Cache.Invalidate], for all keys.
func (c *Cache[V]) Clear(ctx context.Context) error {
	c.store.dropAll()
	return c.outbox.send(ctx, invalidation{isAll: true}).orNil()
}

// Close ends the subscription. From then on, each Get calls the loader.
func (c *Cache[V]) Close() {
	c.stream.close()
	c.store.dropAll()
}

func (c *Cache[V]) isCurrentAt(at instant) bool { return c.isVouchedAt(at) && c.stream.isCurrentAt(at) }

func (c *Cache[V]) isVouchedAt(at instant) bool {
	return !c.needsHeartbeats || at < instant(c.vouchedUntil.Load())
}

func (c *Cache[V]) explainRelay() string {
	if c.isVouchedAt(now()) {
		return ""
	}
	return "no relay has sent a heartbeat on " + c.topic + " in the last 5 s"
}

// bypass may see a newer value than the cache has or gets meanwhile, and no later read may go back to that.
func (c *Cache[V]) bypass(ctx context.Context, key string) (V, error) {
	c.store.drop(key)
	value, err := c.store.load(ctx, key)
	if err == nil {
		c.store.drop(key)
	}
	return value, err
}

func (c *Cache[V]) connect(ctx context.Context) error {
	if c.position == "" {
		c.store.dropAll()
	}
	err := c.stream.connect(ctx, "/messages", url.Values{"topic": {c.topic}, "after": {c.position}})
	// After a rollback, the sidecar may not understand the position.
	if statusOf(err) == http.StatusBadRequest {
		c.position = ""
	}
	return err
}

func (c *Cache[V]) handleNext(connection *connection) error {
	var event cloudEvent
	if err := connection.read(connection.ctx, event.decodeMember); err != nil {
		return err
	}
	if c.needsHeartbeats {
		c.checkRelay(&event, connection)
	}
	// Repeats are not skipped, because a publisher may use an id again.
	switch {
	case event.OverlayTopic != "":
		c.handleMessage(&event)
	case event.Type == gapType:
		c.store.dropAll()
	default:
		if err := event.handleNotice(connection); err != nil {
			return err
		}
		// Behind a cut, the mesh can lose a message without a gap.
		if event.isIsolated() {
			c.store.dropAll()
		}
	}
	c.position = event.OverlayPosition
	return nil
}

func (c *Cache[V]) checkRelay(event *cloudEvent, connection *connection) {
	at := now()
	// The next heartbeat may be an old one, from a frozen sidecar or a healed cut, and must revive nothing.
	if !c.isVouchedAt(at) {
		c.store.dropAll()
	}
	if isHeartbeat(event.DataContentType) && connection.isCurrentAt(at) {
		c.vouchedUntil.Store(int64(at + heartbeatLifetime))
	}
}

func (c *Cache[V]) handleMessage(event *cloudEvent) {
	if keys, isUnderstood := invalidatedKeys(event); isUnderstood {
		c.store.drop(keys...)
		return
	}
	c.store.dropAll()
	var members map[string]bool
	if json.Unmarshal(event.Data, &members) != nil || len(members) != 1 || !members["clear"] {
		c.stream.client.warn("a message on " + c.topic + " has emptied the cache, because it is no array of strings: " +
			`publish keys as in ["42"], with the content type application/json`)
	}
}

// invalidatedKeys understands an array of strings, and a pack of such arrays and strings.
func invalidatedKeys(event *cloudEvent) (keys []string, isUnderstood bool) {
	var items []any
	if json.Unmarshal(event.Data, &items) != nil || items == nil {
		return nil, false
	}
	for _, item := range items {
		inner, isArray := item.([]any)
		if !isArray || event.DataContentType != packType {
			inner = []any{item}
		}
		for _, each := range inner {
			key, isString := each.(string)
			if !isString {
				return nil, false
			}
			keys = append(keys, key)
		}
	}
	return keys, true
}
