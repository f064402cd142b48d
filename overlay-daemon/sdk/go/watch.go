package overlay

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"sync"
	"time"
)

const (
	// How long the stream may take to mention a change that a download has found. A current one is at most maxLag behind.
	mentionTimeout = maxLag + time.Second
	// Bytes can't be frozen, so each caller gets a copy. Beyond this size that would cost too much.
	maxCopiedBytes = 64 << 10
)

// A WatchOption configures [Client.Watch].
type WatchOption func(*watchOptions)

type watchOptions struct{ onChange func(string, *Value) }

// OnChange makes the watch's goroutine call a function with each key that changes. The value is nil if the key is gone.
func OnChange(handle func(key string, value *Value)) WatchOption {
	return func(o *watchOptions) { o.onChange = handle }
}

// A Watch is a map in memory that follows keys and prefixes. The mesh's capacity bounds it. It is safe for concurrent use.
type Watch struct {
	stream   *stream
	keys     []string
	onChange func(string, *Value)
	// It is called at each synced or unsynced.
	onState func()
	// Keys that this connection has not mentioned. A lost value causes no delete, so synced removes them.
	unconfirmed map[string]Value
	// The connection is sending its first values. Only those can wait, since synced or unsynced is sure to follow them.
	isLoading bool
	// The batch of entries that wait to be downloaded together. It begins with a large value.
	deferred []entry
	// The keys for which a download has found a later state than its event had, and when.
	ahead map[string]instant
	// When to look for old ones among those.
	checkAheadAt instant

	// Only the watch's goroutine writes these.
	mu             sync.RWMutex
	values         map[string]Value
	remembersSince time.Time
}

// Watch returns a map of keys and prefixes, once it has the values that the sidecar can get. The watch outlasts ctx.
func (c *Client) Watch(ctx context.Context, keys []string, options ...WatchOption) (*Watch, error) {
	o := apply(watchOptions{}, options)
	hasState := make(chan struct{})
	w := &Watch{stream: newStream(c, keys...), keys: slices.Clone(keys), onChange: o.onChange, values: map[string]Value{}}
	w.stream.isPrompt = o.onChange == nil
	w.onState = sync.OnceFunc(func() { close(hasState) })
	ctx, cancel := c.bound(ctx, defaultTimeout)
	defer cancel()
	if err := w.connect(ctx); err != nil {
		w.Close()
		return nil, err
	}
	go w.stream.follow(w.connect, w.handleNext)
	select {
	case <-hasState:
		return w, nil
	case <-ctx.Done():
		w.Close()
		return nil, &Error{Detail: "the sidecar has not sent the values in time", cause: ctx.Err()}
	}
}

// Current reports whether the map has all keys, and is current.
func (w *Watch) Current() bool { return w.stream.current() }

// Reason says why the map is not current, such as "partition" or "unknown". It is empty if the map is current.
func (w *Watch) Reason() string { return w.stream.reason() }

// WaitUntilCurrent returns nil once the watch is current. Its error has the reason if ctx ends first, or if the watch is closed.
func (w *Watch) WaitUntilCurrent(ctx context.Context) error {
	return w.stream.waitUntilCurrent(ctx, "the watch")
}

// RemembersSince returns the time since which the mesh has lost no write.
func (w *Watch) RemembersSince() time.Time {
	w.mu.RLock()
	defer w.mu.RUnlock()
	return w.remembersSince
}

// Get looks a key up. The answer for a key that is not watched is never current.
func (w *Watch) Get(key string) Answer {
	isWatched := matches(w.keys, key)
	w.mu.RLock()
	defer w.mu.RUnlock()
	answer := Answer{Current: isWatched && w.Current()}
	if value, exists := w.values[key]; exists {
		answer.Value = new(forCaller(value))
	}
	return answer
}

// List returns a copy of the map.
func (w *Watch) List() Listing {
	w.mu.RLock()
	defer w.mu.RUnlock()
	values := make(map[string]Value, len(w.values))
	for key, value := range w.values {
		values[key] = forCaller(value)
	}
	return Listing{values, w.Current(), w.remembersSince}
}

// forCaller returns what one caller gets of a value in the map.
func forCaller(value Value) Value {
	if len(value.Data) <= maxCopiedBytes {
		value.Data = bytes.Clone(value.Data)
	} else {
		// Otherwise, two callers would append into the same memory.
		value.Data = slices.Clip(value.Data)
	}
	return value
}

// Close stops following. The map keeps its values, and is no longer current.
func (w *Watch) Close() { w.stream.close() }

func (w *Watch) connect(ctx context.Context) error {
	w.unconfirmed = maps.Clone(w.values)
	w.isLoading = true
	w.deferred = nil
	w.ahead = map[string]instant{}
	return w.stream.connect(ctx, "/values", url.Values{"key": w.keys, "watch": {"true"}})
}

// A watchEvent is a line of the sidecar's response.
type watchEvent struct {
	entry
	Type           string    `json:"type"`
	Reason         string    `json:"reason"`
	Detail         string    `json:"detail"`
	Unknown        string    `json:"unknown"`
	RemembersSince time.Time `json:"remembers_since"`
}

func (w *Watch) handleNext(c *connection) error {
	var change watchEvent
	if err := c.read(c.ctx, &change); err != nil {
		return err
	}
	if err := w.checkAhead(c); err != nil {
		return err
	}
	if deferred := w.deferred; len(deferred) > 0 && (change.Type != "set" || !fits(deferred, &change.entry)) {
		w.deferred = nil
		if err := w.setAll(deferred); err != nil {
			return err
		}
	}
	if w.isLoading && change.Type == "set" && (len(w.deferred) > 0 || change.Object != "") {
		w.deferred = append(w.deferred, change.entry)
		return nil
	}

	switch change.Type {
	case "set":
		if change.Object != "" {
			return w.setAll([]entry{change.entry})
		}
		return w.set(&change.entry, nil)
	case "delete", "expire":
		if !w.isOvertaken(&change.entry) {
			delete(w.ahead, change.Key)
			w.put(change.Key, nil)
		}
	case "synced", "unsynced":
		w.isLoading = false
		isSynced := change.Type == "synced"
		if isSynced {
			for key := range w.unconfirmed {
				w.put(key, nil)
			}
		}
		w.mu.Lock()
		w.remembersSince = change.RemembersSince
		c.setState(sidecarState{Current: isSynced, Reason: cmp.Or(change.Reason, "unknown"), Detail: cmp.Or(change.Detail, change.Unknown)})
		w.mu.Unlock()
		w.onState()
	case "error":
		return errors.New(change.Detail)
	}
	return nil
}

// checkAhead finds a download that has come from another sidecar behind a proxy, which did not have the key yet.
func (w *Watch) checkAhead(c *connection) error {
	if len(w.ahead) == 0 {
		return nil
	}
	at := now()
	if at < w.checkAheadAt || !c.isCurrentAt(at) {
		return nil
	}
	w.checkAheadAt = at + time.Second
	for key, since := range w.ahead {
		if at > since+mentionTimeout {
			return disagreement(key)
		}
	}
	return nil
}

func disagreement(key string) error {
	return fmt.Errorf("the download of %s disagrees with the watch", key)
}

// isOvertaken reports whether a download has brought a later value. The event would turn the map back.
func (w *Watch) isOvertaken(e *entry) bool {
	_, isAhead := w.ahead[e.Key]
	return isAhead && e.Version < w.values[e.Key].Version
}

func (w *Watch) isKnown(e *entry) bool { return w.values[e.Key].Version == e.Version }

// setAll applies the entries in order, up to the first whose download has failed.
func (w *Watch) setAll(batch []entry) error {
	unknown := slices.DeleteFunc(slices.Clone(batch), func(e entry) bool { return e.Object == "" || w.isKnown(&e) || w.isOvertaken(&e) })
	large := w.stream.client.download(w.stream.ctx, unknown, defaultTimeout)
	for index := range batch {
		if err := w.set(&batch[index], large); err != nil {
			return err
		}
	}
	return nil
}

func (w *Watch) set(e *entry, large map[string]*downloadResult) error {
	if w.isOvertaken(e) {
		return nil
	}
	_, wasAhead := w.ahead[e.Key]
	delete(w.ahead, e.Key)
	_, exists := w.values[e.Key]
	// An absence has no version, so only another read tells whether this event is older.
	wasFoundAbsent := wasAhead && !exists
	switch {
	case w.isKnown(e):
		delete(w.unconfirmed, e.Key)
	case e.Object != "" || wasFoundAbsent:
		if large[e.Key] == nil {
			large = w.stream.client.download(w.stream.ctx, []entry{*e}, defaultTimeout)
		}
		return w.putDownload(e, large[e.Key])
	default:
		w.put(e.Key, new(e.inlineValue()))
	}
	return nil
}

func (w *Watch) putDownload(e *entry, answer *downloadResult) error {
	switch value := answer.Value; {
	case answer.err != nil:
		return answer.err
	case value == nil && !answer.Current, value != nil && value.Version < e.Version:
		return disagreement(e.Key)
	case value == nil || value.Version != e.Version:
		w.ahead[e.Key] = now()
	}
	w.put(e.Key, answer.Value)
	return nil
}

func (w *Watch) put(key string, value *Value) {
	// One event can change many keys, and the watch may be closed between two of them.
	if w.stream.ctx.Err() != nil {
		return
	}
	delete(w.unconfirmed, key)
	known, exists := w.values[key]
	if (value == nil && !exists) || (value != nil && value.Version == known.Version) {
		return
	}
	w.mu.Lock()
	if value != nil {
		w.values[key] = *value
	} else {
		delete(w.values, key)
	}
	w.mu.Unlock()
	if w.onChange == nil {
		return
	}
	if value != nil {
		value = new(forCaller(*value))
	}
	w.onChange(key, value)
}
