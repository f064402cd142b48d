package overlay

// This file has the part of a cache that follows its topic.

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
)

func (c *Cache[V]) isVouchedAt(at instant) bool {
	return !c.needsHeartbeats || at < instant(c.vouchedUntil.Load())
}

func (c *Cache[V]) explainRelay() string {
	if c.isVouchedAt(now()) {
		return ""
	}
	return "no relay has sent a heartbeat on " + c.topic + " in the last 5 s"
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
	if err := connection.read(connection.ctx, &event); err != nil {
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
	// Under a prefix, one topic's relay would vouch for all the others.
	if isHeartbeat(event.DataContentType) && event.OverlayTopic == c.topic && connection.isCurrentAt(at) {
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
