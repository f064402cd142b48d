package overlay

import (
	"container/list"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"
	"unicode/utf8"
)

// A CacheOption configures [NewCache].
type CacheOption func(*cacheOptions)

type cacheOptions struct {
	maxEntries int
	ttl        time.Duration
}

// WithMaxEntries sets the number beyond which the least recently used entry is evicted. The default is 10,000.
func WithMaxEntries(count int) CacheOption {
	return func(o *cacheOptions) { o.maxEntries = max(count, 0) }
}

// WithTTL sets the lifetime of an entry. By default, it has no end.
func WithTTL(ttl time.Duration) CacheOption { return func(o *cacheOptions) { o.ttl = ttl } }

// A Cache is a read-through cache whose keys are dropped by messages. It is safe for concurrent use.
type Cache[V any] struct {
	stream   *stream
	topic    string
	load     func(context.Context, string) (V, error)
	options  cacheOptions
	position string

	mu      sync.Mutex
	entries map[string]*list.Element
	// Its elements are of the type cacheEntry[V], and the least recently used comes first.
	order list.List
	// A ticket for each key that is being loaded. An invalidation removes it, so that the result is not kept.
	tickets    map[string]uint64
	lastTicket uint64
}

type cacheEntry[V any] struct {
	key    string
	value  V
	loaded time.Time
}

// NewCache returns a cache of what load returns for a key. Messages on the topic drop its keys.
func NewCache[V any](client *Client, topic string, load func(ctx context.Context, key string) (V, error), options ...CacheOption) *Cache[V] {
	c := &Cache[V]{
		stream:  newStream(client, topic),
		topic:   topic,
		load:    load,
		options: apply(cacheOptions{maxEntries: 10_000}, options),
		entries: map[string]*list.Element{},
		tickets: map[string]uint64{},
	}
	go c.stream.follow(c.connect, c.handleNext)
	return c
}

// Current reports whether the cache is in use. While it is not, each Get calls the loader.
func (c *Cache[V]) Current() bool { return c.stream.current() }

// Get returns the cached value, or else the loader's. It keeps no error.
func (c *Cache[V]) Get(ctx context.Context, key string) (V, error) {
	value, ticket, isHit := c.find(key)
	if isHit {
		return value, nil
	}
	var loaded *cacheEntry[V]
	// It is deferred, since the loader may panic.
	defer func() { c.endLoad(key, ticket, loaded) }()
	began := time.Now()
	value, err := c.load(ctx, key)
	if err == nil {
		loaded = &cacheEntry[V]{key, value, began}
	}
	return value, err
}

// Invalidate drops the keys here at once, and publishes them for all other replicas. Change the database first.
func (c *Cache[V]) Invalidate(ctx context.Context, keys ...string) error {
	c.drop(keys)
	// JSON would change such a key, and the other replicas would keep its entry.
	if slices.ContainsFunc(keys, func(key string) bool { return !utf8.ValidString(key) }) {
		return errors.New("overlay: the keys of a cache must be UTF-8")
	}
	// A nil slice would be sent as null, which empties every cache.
	_, err := c.stream.client.Publish(ctx, c.topic, append([]string{}, keys...))
	return err
}

// Close ends the subscription. From then on, each Get calls the loader.
func (c *Cache[V]) Close() {
	c.stream.close()
	c.dropAll()
}

// find returns the cached value, or else the ticket for a load. The result of the ticket 0 is never kept.
func (c *Cache[V]) find(key string) (value V, ticket uint64, isHit bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.Current() {
		// This load may see a newer value, and the cache must not go back to an older one afterwards.
		c.remove(key)
		delete(c.tickets, key)
		return value, 0, false
	}
	if element := c.entries[key]; element != nil {
		entry := element.Value.(cacheEntry[V])
		if c.options.ttl == 0 || time.Since(entry.loaded) < c.options.ttl {
			c.order.MoveToBack(element)
			return entry.value, 0, true
		}
		c.remove(key)
	}
	if c.tickets[key] == 0 {
		c.lastTicket++
		c.tickets[key] = c.lastTicket
	}
	return value, c.tickets[key], false
}

func (c *Cache[V]) endLoad(key string, ticket uint64, loaded *cacheEntry[V]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if ticket == 0 || c.tickets[key] != ticket {
		return
	}
	delete(c.tickets, key)
	if loaded != nil {
		c.entries[key] = c.order.PushBack(*loaded)
	}
	if len(c.entries) > c.options.maxEntries {
		c.remove(c.order.Front().Value.(cacheEntry[V]).key)
	}
}

func (c *Cache[V]) remove(key string) {
	if element := c.entries[key]; element != nil {
		c.order.Remove(element)
		delete(c.entries, key)
	}
}

func (c *Cache[V]) drop(keys []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, key := range keys {
		c.remove(key)
		delete(c.tickets, key)
	}
}

func (c *Cache[V]) dropAll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.entries)
	clear(c.tickets)
	c.order.Init()
}

func (c *Cache[V]) connect(ctx context.Context) error {
	if c.position == "" {
		c.dropAll()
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
	if err := connection.read(&event); err != nil {
		return err
	}
	// Repeats are not skipped, because a publisher may use an id again.
	if event.OverlayTopic == "" && event.Type != gapType {
		if err := event.handleNotice(connection); err != nil {
			return err
		}
	} else if keys, isUnderstood := invalidatedKeys(&event); isUnderstood {
		c.drop(keys)
	} else {
		c.dropAll()
	}
	c.position = event.OverlayPosition
	return nil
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
