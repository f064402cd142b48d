// Package overlay offers the messages, values and caches of an overlay mesh, through its sidecar. Begin with [NewClient].
//
// Data is sent as bytes if it is a []byte, as text if it is a string, and otherwise as JSON. A call is repeated until its
// context ends. Without a deadline, that is for 30 s, or 5 s for a read of values. Warnings go to [slog.Default].
//
// The manual is overlay-daemon/docs/libraries.md.
package overlay

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/url"
	"os"
	"strings"
	"sync"
	"time"
)

// Version is the release that this library belongs to.
const Version = "0.13.0"

// The same warning is logged only once in this time.
const warningInterval = time.Minute

// Closing a client waits so long for invalidations.
const closeTimeout = 5 * time.Second

// A Client talks to one sidecar. It is safe for concurrent use.
type Client struct {
	transport        transport
	isTokenRenewable bool
	isInMemory       bool
	// It ends when the client is closed.
	ctx    context.Context
	cancel context.CancelFunc

	mu     sync.Mutex
	warned map[string]time.Time
	// The publishers that have queued events, or a failure that their Close has yet to report.
	busy map[*Publisher]struct{}
	// The outboxes that have keys to send. The channel is closed when they have none left.
	sending map[*outbox]chan struct{}
	// The stores of the open caches, with their topics.
	stores map[anyStore]string
}

// An anyStore is a store of any type of values.
type anyStore interface {
	drop(keys ...string)
	dropAll()
}

// A ClientOption configures [NewClient].
type ClientOption func(*clientOptions)

type clientOptions struct{ url, token, tokenFile string }

// WithURL sets the sidecar's address. The default is OVERLAY_URL.
func WithURL(url string) ClientOption { return func(o *clientOptions) { o.url = url } }

// WithTokenFile names a file that is read for each request. The default is OVERLAY_TOKEN_FILE.
func WithTokenFile(path string) ClientOption { return func(o *clientOptions) { o.tokenFile = path } }

// WithToken sets a fixed token, in place of the file.
func WithToken(token string) ClientOption { return func(o *clientOptions) { o.token = token } }

func apply[T any, Option ~func(*T)](defaults T, options []Option) T {
	for _, option := range options {
		option(&defaults)
	}
	return defaults
}

// NewClient returns a client. It sends nothing yet.
func NewClient(options ...ClientOption) (*Client, error) {
	o := apply(clientOptions{}, options)
	address := cmp.Or(o.url, os.Getenv("OVERLAY_URL"))
	if address == "" {
		return nil, errors.New("overlay: set OVERLAY_URL to the sidecar's address, such as http://127.0.0.1:9580, or use WithURL. " +
			"In tests, NewInMemoryClient needs no sidecar")
	}
	if parsed, err := url.Parse(address); err != nil || parsed.Host == "" || (parsed.Scheme != "http" && parsed.Scheme != "https") {
		return nil, errors.New("overlay: WithURL or OVERLAY_URL must begin with http:// or https://, as in http://127.0.0.1:9580")
	}
	tokenFile := cmp.Or(o.tokenFile, os.Getenv("OVERLAY_TOKEN_FILE"))
	if o.token == "" && tokenFile == "" {
		return nil, errors.New("overlay: set OVERLAY_TOKEN_FILE, or use WithTokenFile or WithToken")
	}
	c := newClient()
	c.transport = newSidecar(c, strings.TrimRight(address, "/"), func() (string, error) { return readToken(o.token, tokenFile) })
	c.isTokenRenewable = o.token == ""
	return c, nil
}

// NewInMemoryClient returns a client for tests, which needs no sidecar. Its messages and values reach only what it has
// opened itself.
func NewInMemoryClient() *Client {
	c := newClient()
	c.transport = newExchange(c.ctx)
	c.isInMemory = true
	return c
}

func newClient() *Client {
	ctx, cancel := context.WithCancel(context.Background())
	return &Client{
		ctx:     ctx,
		cancel:  cancel,
		warned:  map[string]time.Time{},
		busy:    map[*Publisher]struct{}{},
		sending: map[*outbox]chan struct{}{},
		stores:  map[anyStore]string{},
	}
}

// SetCurrent begins or ends an outage of a client for tests. As in a partition, writes go on. It returns an error for any
// other client.
func (c *Client) SetCurrent(isCurrent bool) error {
	e, isInMemory := c.transport.(*exchange)
	if !isInMemory {
		return errors.New("overlay: only a client for tests has SetCurrent: create it with NewInMemoryClient")
	}
	e.setCurrent(isCurrent)
	return nil
}

// Close flushes the client's publishers, waits up to 5 s for invalidations, and closes everything that it has opened.
func (c *Client) Close() error {
	grace, cancel := context.WithTimeout(c.ctx, closeTimeout)
	defer cancel()
	c.mu.Lock()
	busy := maps.Clone(c.busy)
	sending := maps.Clone(c.sending)
	c.mu.Unlock()
	var errs []error
	for publisher := range busy {
		errs = append(errs, publisher.Close())
	}
	for outbox, emptied := range sending {
		select {
		case <-emptied:
		case <-grace.Done():
		}
		if outbox.hasKeys() {
			c.warn("closing with invalidations on " + outbox.topic + " that are not accepted yet")
		}
	}
	c.cancel()
	c.transport.close()
	return errors.Join(errs...)
}

// addStore notes a cache's store until its lifetime ends.
func (c *Client) addStore(lifetime context.Context, s anyStore, topic string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stores[s] = topic
	context.AfterFunc(lifetime, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.stores, s)
	})
}

// storesOf returns the stores that follow a topic. They get its messages too, but perhaps after Invalidate has returned.
func (c *Client) storesOf(topic string) (found []anyStore) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for s, followed := range c.stores {
		if matches([]string{followed}, topic) {
			found = append(found, s)
		}
	}
	return found
}

func (c *Client) setSending(o *outbox, isSending bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if isSending {
		c.sending[o] = make(chan struct{})
	} else {
		close(c.sending[o])
		delete(c.sending, o)
	}
}

func (c *Client) setBusy(publisher *Publisher, isBusy bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if isBusy {
		c.busy[publisher] = struct{}{}
	} else {
		delete(c.busy, publisher)
	}
}

func (c *Client) warn(texts ...string) {
	for _, text := range texts {
		c.mu.Lock()
		isDue := time.Now().After(c.warned[text])
		if isDue {
			if len(c.warned) >= 64 {
				clear(c.warned)
			}
			c.warned[text] = time.Now().Add(warningInterval)
		}
		c.mu.Unlock()
		if isDue {
			logWarning(text)
		}
	}
}

func logWarning(text string) { slog.Warn("overlay: " + text) }
