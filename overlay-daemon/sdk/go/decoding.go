package overlay

import (
	"errors"

	"github.com/segmentio/encoding/json"
)

// decodeJSON decodes an answer or a line of the sidecar. encoding/json/v2 takes 1.4 times the CPU time for a small
// message, and 7 times for a large one in Base64.
//
// The result shares no memory with the text, so a value that the application keeps doesn't hold on to a whole list.
func decodeJSON(text []byte, target any) error { return json.Unmarshal(text, target) }

// decodeBorrowed is like decodeJSON, but strings and raw JSON in the result share their memory with the text.
func decodeBorrowed(text []byte, target any) error {
	const flags = json.DontCopyString | json.DontCopyRawMessage | json.DontMatchCaseInsensitiveStructFields
	rest, err := json.Parse(text, target, flags)
	if err == nil && len(rest) > 0 {
		return errors.New("a line has more than one value of JSON")
	}
	return err
}

// An answerBody is the JSON of any answer of the sidecar.
type answerBody interface{ warnings() []string }

// answerNotes has the members that every answer may have.
type answerNotes struct {
	Warnings []string `json:"warnings"`
}

func (n *answerNotes) warnings() []string { return n.Warnings }

// A receipt is the answer to a write. A message gets an ID, and a value a Version.
type receipt struct {
	answerNotes
	ID      string `json:"id"`
	Version string `json:"version"`
}
