package overlay

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// A Value is the content of a key. A [Watch] copies Data of up to 64 KiB for each caller. Larger Data is shared,
// so don't modify it.
type Value struct {
	// Data is JSON, text or bytes, as ContentType says.
	Data        []byte
	ContentType string
	// Later versions sort higher.
	Version string
	// Expires is when the value's lifetime ends. It is zero if the value has no end.
	Expires time.Time
}

// An Answer is the answer for one key.
type Answer struct {
	// Value is nil if the key is absent.
	Value *Value
	// Unless Current is true, the value or its absence may be stale.
	Current bool
}

// A Listing has the values of several keys.
type Listing struct {
	Values  map[string]Value
	Current bool
	// Writes from before RemembersSince may be missing even if the listing is current.
	RemembersSince time.Time
}

// An entry is a value in a list or watch.
type entry struct {
	payload
	Key         string `json:"key"`
	Version     string `json:"version"`
	Object      string `json:"object"`
	Expires     string `json:"expires"`
	ContentType string `json:"content_type"`
	// Only an entry with an Object has it.
	Size int64 `json:"size"`
}

// inlineValue needs an entry that has no Object.
func (e *entry) inlineValue() Value {
	return Value{e.bytes(e.ContentType), cmp.Or(e.ContentType, binaryType), e.Version, parseEnd(e.Expires)}
}

// parseEnd returns the zero time for a value that has no end, and so no text for it.
func parseEnd(text string) time.Time {
	if text == "" {
		return time.Time{}
	}
	end, _ := time.Parse(time.RFC3339, text)
	return end
}

func valuePath(key string) string { return "/values/" + url.PathEscape(key) }

// Get reads a key. It returns an error if the mesh can't tell whether the key has a value.
func (c *Client) Get(ctx context.Context, key string) (Answer, error) {
	return get(ctx, c.sendQueued, key)
}

func get(ctx context.Context, send sendFunc, key string) (Answer, error) {
	// The sidecar refuses it too, but its advice is for HTTP.
	if strings.HasSuffix(key, "*") {
		return Answer{}, &Error{Status: http.StatusBadRequest, Detail: "Get reads one key: for a prefix, call List or Watch"}
	}
	found, failure := send(ctx, request{method: http.MethodGet, path: valuePath(key)}, readTimeout)
	if failure != nil {
		return Answer{}, failure
	}
	answer := Answer{Current: found.headers.Current == "true"}
	if found.status != http.StatusNotFound {
		contentType := found.headers.ContentType
		answer.Value = &Value{
			Data:        withoutMark(found.content, contentType),
			ContentType: contentType,
			Version:     found.headers.Version,
			Expires:     parseEnd(found.headers.Expires),
		}
	}
	return answer, nil
}

// Set sets a key to bytes, text or JSON, and returns the version. With a ttl of 0, it lasts as long as the mesh allows.
func (c *Client) Set(ctx context.Context, key string, data any, ttl time.Duration) (string, error) {
	if err := checkUnit("the ttl", ttl); err != nil {
		return "", fmt.Errorf("overlay: %w", err)
	}
	body, err := encode(data)
	if err != nil {
		return "", err
	}
	path := valuePath(key)
	if ttl != 0 {
		path += "?ttl=" + milliseconds(ttl)
	}
	written, failure := c.write(ctx, c.sendQueued, request{method: http.MethodPut, path: path, content: body}, defaultTimeout)
	return written.Version, failure.orNil()
}

// Delete deletes a key, whether it has a value or not.
func (c *Client) Delete(ctx context.Context, key string) error {
	_, failure := c.sendAlone(ctx, request{method: http.MethodDelete, path: valuePath(key)}, defaultTimeout)
	return failure.orNil()
}

// List reads keys and prefixes. It returns an error if any of them are unknown.
func (c *Client) List(ctx context.Context, keys []string) (Listing, error) {
	listCtx, cancel := c.bound(ctx, readTimeout)
	defer cancel()
	var members struct {
		answerNotes
		Values         []entry   `json:"values"`
		Current        bool      `json:"current"`
		RemembersSince time.Time `json:"remembers_since"`
	}
	path := "/values?" + url.Values{"key": keys}.Encode()
	var pages entryPages
	if failure := c.sendForJSON(listCtx, request{method: http.MethodGet, path: path, readBody: pages.readBody}, &members); failure != nil {
		return Listing{}, failure
	}
	pages = append(pages, members.Values)
	listing := Listing{make(map[string]Value, pages.count()), members.Current, members.RemembersSince}
	var large []entry
	for _, page := range pages {
		for _, e := range page {
			if e.Object == "" {
				listing.Values[e.Key] = e.inlineValue()
			} else {
				large = append(large, e)
			}
		}
	}
	for batch := range batches(large) {
		for key, answer := range c.download(ctx, batch, readTimeout) {
			if answer.err != nil {
				return Listing{}, answer.err
			}
			if answer.Value != nil {
				listing.Values[key] = *answer.Value
			}
			listing.Current = listing.Current && answer.Current
		}
	}
	return listing, nil
}
