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
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"time"
)

// Version is the release that this library belongs to.
const Version = "0.11.0"

// The same warning is logged only once in this time.
const warningInterval = time.Minute

// A Client talks to one sidecar. It is safe for concurrent use.
type Client struct {
	url string
	// A function, so that printing the client shows no token.
	readToken        func() (string, error)
	isTokenRenewable bool
	transport        *http.Transport
	// It ends when the client is closed.
	ctx    context.Context
	cancel context.CancelFunc

	mu     sync.Mutex
	warned map[string]time.Time
	// The publishers that have queued events, or a failure that their Close has yet to report.
	busy map[*Publisher]struct{}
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
		return nil, errors.New("overlay: set OVERLAY_URL to the sidecar's address, such as http://127.0.0.1:9700, or use WithURL")
	}
	if parsed, err := url.Parse(address); err != nil || parsed.Host == "" || (parsed.Scheme != "http" && parsed.Scheme != "https") {
		return nil, errors.New("overlay: WithURL or OVERLAY_URL must begin with http:// or https://, as in http://127.0.0.1:9700")
	}
	tokenFile := cmp.Or(o.tokenFile, os.Getenv("OVERLAY_TOKEN_FILE"))
	if o.token == "" && tokenFile == "" {
		return nil, errors.New("overlay: set OVERLAY_TOKEN_FILE, or use WithTokenFile or WithToken")
	}
	ctx, cancel := context.WithCancel(context.Background())
	return &Client{
		url:              strings.TrimRight(address, "/"),
		readToken:        func() (string, error) { return readToken(o.token, tokenFile) },
		isTokenRenewable: o.token == "",
		// Unlike the default transport, this one never uses a proxy.
		transport: &http.Transport{MaxIdleConnsPerHost: 16, ResponseHeaderTimeout: defaultTimeout, DisableCompression: true},
		ctx:       ctx,
		cancel:    cancel,
		warned:    map[string]time.Time{},
		busy:      map[*Publisher]struct{}{},
	}, nil
}

func readToken(token, file string) (string, error) {
	if token == "" {
		content, err := os.ReadFile(file)
		if err != nil {
			return "", fmt.Errorf("cannot read the token file: %w", err)
		}
		token = string(content)
	}
	token = strings.TrimSpace(token)
	if token == "" || strings.ContainsFunc(token, func(r rune) bool { return r < '!' || r > '~' }) {
		return "", errors.New("the token is empty, or has characters that no token has")
	}
	return token, nil
}

// Close flushes the client's publishers, and closes everything that it has opened.
func (c *Client) Close() error {
	c.mu.Lock()
	busy := maps.Clone(c.busy)
	c.mu.Unlock()
	var errs []error
	for publisher := range busy {
		errs = append(errs, publisher.Close())
	}
	c.cancel()
	c.transport.CloseIdleConnections()
	return errors.Join(errs...)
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
			slog.Warn("overlay: " + text)
		}
	}
}
