package overlay

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

const (
	jsonType   = "application/json"
	textType   = "text/plain; charset=utf-8"
	binaryType = "application/octet-stream"
	// The content type of a JSON array whose items are separate events.
	packType = "application/vnd.rustyonions.overlay.pack+json"
	// The sidecar delivers JSON as Base64 if it has more than 63 levels, and a pack is one of them.
	maxDepth       = 62
	maxNumberBytes = 1000
	// Some editors begin a file with it.
	byteOrderMark = "\ufeff"
)

// It matches each escape in a string. Its group matches half a surrogate pair.
var escapes = regexp.MustCompile(`(?i)\\(?:ud[89ab]..\\ud[c-f]..|(ud[89a-f])|.)`)

type content struct {
	contentType string
	bytes       []byte
}

func encode(data any) (content, error) {
	switch data := data.(type) {
	case []byte:
		return content{binaryType, bytes.Clone(data)}, nil
	case string:
		if !utf8.ValidString(data) {
			return content{}, errors.New("overlay: text must be UTF-8")
		}
		return content{textType, []byte(data)}, nil
	}
	encoded, err := encodeJSON(data)
	return content{jsonType, encoded}, err
}

// encodeJSON refuses JSON that not every subscriber could read. A json.RawMessage or a big.Int can have that.
func encodeJSON(data any) ([]byte, error) {
	encoded, err := json.Marshal(data)
	if err != nil {
		return nil, fmt.Errorf("overlay: %w", err)
	}
	depth := 0
	for rest := encoded; len(rest) > 0; {
		length := 1
		switch first := rest[0]; {
		case first == '[' || first == '{':
			if depth++; depth > maxDepth {
				return nil, fmt.Errorf("overlay: JSON may have at most %d levels", maxDepth)
			}
		case first == ']' || first == '}':
			depth--
		case first == '"':
			length = stringLength(rest)
			if !isUnicode(rest[:length]) {
				return nil, errors.New("overlay: a string in JSON is not Unicode")
			}
		case first >= '0' && first <= '9':
			length = len(rest) - len(bytes.TrimLeft(rest, "0123456789+-.eE"))
			if _, err := strconv.ParseFloat(string(rest[:length]), 64); err != nil || length >= maxNumberBytes {
				return nil, errors.New("overlay: a number in JSON must fit into a float64")
			}
		}
		rest = rest[length:]
	}
	return encoded, nil
}

// stringLength returns the length of the string with which valid JSON begins.
func stringLength(encoded []byte) int {
	end := 1
	for ; encoded[end] != '"'; end++ {
		if encoded[end] == '\\' {
			end++
		}
	}
	return end + 1
}

func isUnicode(literal []byte) bool {
	if bytes.Contains(literal, []byte(`\u`)) {
		for _, escape := range escapes.FindAllSubmatch(literal, -1) {
			if escape[1] != nil {
				return false
			}
		}
	}
	return utf8.Valid(literal)
}

// payload has the members in which the sidecar sends the content of a message or value.
type payload struct {
	Data   json.RawMessage `json:"data"`
	Base64 []byte          `json:"data_base64"`
}

var jsonTypes = regexp.MustCompile(`(?i)^[^;]*[/+]json\s*(;|$)`)

func isJSON(contentType string) bool {
	// The library's own types need no regular expression.
	switch contentType {
	case jsonType:
		return true
	case textType, binaryType:
		return false
	}
	return jsonTypes.MatchString(contentType)
}

func (p payload) bytes(contentType string) []byte {
	if p.Base64 != nil {
		return withoutMark(p.Base64, contentType)
	}
	if isString := len(p.Data) > 0 && p.Data[0] == '"'; !isString || isJSON(contentType) {
		return p.Data
	}
	if inner := p.Data[1 : len(p.Data)-1]; bytes.IndexByte(inner, '\\') < 0 && utf8.Valid(inner) {
		return inner
	}
	var text string
	if decodeJSON(p.Data, &text) != nil {
		return p.Data
	}
	return []byte(text)
}

// withoutMark removes the byte order mark from JSON, since [json.Unmarshal] would refuse it.
func withoutMark(data []byte, contentType string) []byte {
	if rest, hasMark := bytes.CutPrefix(data, []byte(byteOrderMark)); hasMark && isJSON(contentType) {
		return rest
	}
	return data
}

// matches reports whether one of these names and prefixes covers a key or topic.
func matches(names []string, name string) bool {
	return slices.ContainsFunc(names, func(each string) bool {
		prefix, isPrefix := strings.CutSuffix(each, "*")
		return name == each || (isPrefix && strings.HasPrefix(name, prefix))
	})
}

func milliseconds(duration time.Duration) string {
	return fmt.Sprintf("%dms", (duration + time.Millisecond - 1).Milliseconds())
}

// checkUnit finds a number of seconds that was passed without its unit, such as 3600, and so stands for nanoseconds.
func checkUnit(name string, duration time.Duration) error {
	if duration <= 0 || duration >= 10*time.Millisecond || duration%time.Millisecond == 0 {
		return nil
	}
	return fmt.Errorf("%s is %d nanoseconds: give it a unit, as in %[2]d * time.Second", name, duration)
}
