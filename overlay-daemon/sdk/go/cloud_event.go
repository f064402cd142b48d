package overlay

import (
	"bytes"
	"encoding/json"
	"errors"
	"strconv"
	"strings"
)

const (
	gapType      = "io.rustyonions.overlay.gap"
	positionType = "io.rustyonions.overlay.position"
	// The content type of a pack is expected within so many bytes of its line.
	packTypeWithin = 1 << 10
)

// A cloudEvent is a line of the sidecar's response.
type cloudEvent struct {
	attributes
	payload
}

// attributes has the members of a line that describe its data.
type attributes struct {
	Type            string `json:"type"`
	Source          string `json:"source"`
	ID              string `json:"id"`
	Subject         string `json:"subject"`
	DataContentType string `json:"datacontenttype"`
	OverlayTopic    string `json:"overlaytopic"`
	OverlayPosition string `json:"overlayposition"`
	// A publisher's own CloudEvent may have any type of value in these.
	OverlaySender any `json:"overlaysender"`
	Traceparent   any `json:"traceparent"`
}

// A borrowedEvent is a line that is decoded without copies. What the application gets of it must be cloned, or one
// message that it keeps would hold on to all that arrived with it.
type borrowedEvent struct {
	cloudEvent
	// The events of a pack. It is nil for any other line.
	items []json.RawMessage
}

func (e *borrowedEvent) decode(text []byte) error {
	*e = borrowedEvent{}
	// A line that looks like a pack is decoded as one, so that its data is parsed only once.
	if bytes.Contains(text[:min(len(text), packTypeWithin)], []byte(packType)) {
		var pack struct {
			attributes
			Items []json.RawMessage `json:"data"`
		}
		err := decodeBorrowed(text, &pack)
		if err == nil && pack.OverlayTopic != "" && pack.DataContentType == packType && pack.Items != nil {
			e.attributes = pack.attributes
			e.items = pack.Items
			return nil
		}
	}
	if err := decodeBorrowed(text, &e.cloudEvent); err != nil {
		return err
	}
	if e.DataContentType == packType && decodeBorrowed(e.Data, &e.items) != nil {
		e.items = nil
	}
	return nil
}

// describe sets the fields that all events of the line have in common. It keeps the strings that are right already.
func (e *borrowedEvent) describe(message *Message) {
	contentType := e.DataContentType
	if e.items != nil || (contentType == "" && e.Data != nil) {
		contentType = jsonType
	}
	sender, _ := e.OverlaySender.(string)
	traceparent, _ := e.Traceparent.(string)
	setToClone(&message.Topic, e.OverlayTopic)
	setToClone(&message.ContentType, contentType)
	setToClone(&message.Sender, sender)
	setToClone(&message.Traceparent, traceparent)
}

func setToClone(field *string, text string) {
	if *field != text {
		*field = strings.Clone(text)
	}
}

// appendEvents appends the message, or the events of the pack. The template is a result of describe.
func (e *borrowedEvent) appendEvents(events []Event, template Message) []Event {
	message := template
	if e.items == nil {
		message.ID = strings.Clone(e.ID)
		message.Data = e.bytes(message.ContentType)
		// Decoding Base64 has made a copy.
		if e.Base64 == nil {
			message.Data = bytes.Clone(message.Data)
		}
		return append(events, message)
	}
	id := make([]byte, 0, 128)
	id = append(id, e.ID...)
	id = append(id, '.')
	for index, item := range e.items {
		message.ID = string(strconv.AppendInt(id, int64(index), 10))
		message.Data = bytes.Clone(item)
		events = append(events, message)
	}
	return events
}

// isIsolated reports whether an event that is no message says that the daemon reaches no peer.
func (e *cloudEvent) isIsolated() bool {
	var data struct{ Reason string }
	return e.Type == positionType && json.Unmarshal(e.Data, &data) == nil && data.Reason == "isolated"
}

// handleNotice handles an event that is no message. Later sidecars may send other types.
func (e *cloudEvent) handleNotice(c *connection) error {
	var data sidecarState
	err := json.Unmarshal(e.Data, &data)
	switch e.Type {
	case positionType:
		c.setState(data)
		return err
	case "io.rustyonions.overlay.error":
		return errors.New(data.Detail)
	}
	return nil
}
