package overlay

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
)

var errNotJSON = errors.New("the JSON is incomplete, or has another shape")

// A decoder walks once through JSON that the sidecar has written.
//
// The application gets its data as bytes, and the sidecar has checked them, so most of a line needs only to be skipped.
// [json.Unmarshal] would check and parse it all, which takes several times as long as everything else together.
//
// Each method consumes one value. After an error, they all do nothing.
type decoder struct {
	rest []byte
	err  error
}

// A memberDecoder consumes the value of an object's member. It may leave a value that it doesn't know.
type memberDecoder func(d *decoder, name []byte)

// textMember decodes only one member, which is a string.
func textMember(wanted string, text *string) memberDecoder {
	return func(d *decoder, name []byte) {
		if string(name) == wanted {
			*text = d.text()
		}
	}
}

func decodeObject(text []byte, decodeMember memberDecoder) error {
	d := decoder{rest: text}
	d.object(decodeMember)
	return d.err
}

func (d *decoder) object(decodeMember memberDecoder) {
	d.sequence('{', '}', func() {
		name := d.textBytes()
		d.expect(':')
		before := len(d.rest)
		decodeMember(d, name)
		if len(d.rest) == before {
			d.raw()
		}
	})
}

// array calls a function that consumes one item, for each item.
func (d *decoder) array(decodeItem func()) { d.sequence('[', ']', decodeItem) }

// text returns the empty string for a value that is no string.
func (d *decoder) text() string { return string(d.textBytes()) }

// textBytes is like text, but its result may be a part of the input.
func (d *decoder) textBytes() []byte {
	literal := d.raw()
	if len(literal) == 0 || literal[0] != '"' {
		return nil
	}
	if bytes.IndexByte(literal, '\\') < 0 {
		return literal[1 : len(literal)-1]
	}
	var text string
	d.fail(json.Unmarshal(literal, &text))
	return []byte(text)
}

// unmarshal is for values that are rare or small.
func (d *decoder) unmarshal(target any) { d.fail(json.Unmarshal(d.raw(), target)) }

// raw returns a value as a part of the input.
func (d *decoder) raw() []byte {
	var length int
	switch d.peek() {
	case '"':
		length = stringLength(d.rest)
	case '{', '[':
		length = nestedLength(d.rest)
	default:
		length = bytes.IndexAny(d.rest, ",]} \t\r\n")
	}
	if length <= 0 {
		d.fail(errNotJSON)
		return nil
	}
	value := d.rest[:length]
	d.rest = d.rest[length:]
	return value
}

func (d *decoder) sequence(opening, closing byte, decodeOne func()) {
	d.expect(opening)
	for isFirst := true; d.err == nil && d.peek() != closing; isFirst = false {
		if !isFirst {
			d.expect(',')
		}
		decodeOne()
	}
	d.expect(closing)
}

func (d *decoder) expect(mark byte) {
	if d.peek() == mark {
		d.rest = d.rest[1:]
	} else {
		d.fail(errNotJSON)
	}
}

// peek skips white space, and returns the next byte, or 0 at the end.
func (d *decoder) peek() byte {
	for ; len(d.rest) > 0; d.rest = d.rest[1:] {
		if d.rest[0] > ' ' {
			return d.rest[0]
		}
	}
	return 0
}

func (d *decoder) fail(err error) {
	if err != nil {
		d.err = cmp.Or(d.err, err)
		d.rest = nil
	}
}

// stringLength returns the length of the string with which the JSON begins, or 0 if that has no end.
func stringLength(encoded []byte) int {
	for end := 1; ; {
		distance := bytes.IndexByte(encoded[end:], '"')
		if distance < 0 {
			return 0
		}
		end += distance + 1
		backslashes := 0
		for encoded[end-2-backslashes] == '\\' {
			backslashes++
		}
		if backslashes%2 == 0 {
			return end
		}
	}
}

// nestedLength returns the length of the object or array with which the JSON begins, or 0 if that has no end.
func nestedLength(encoded []byte) int {
	depth := 0
	for end := 0; end < len(encoded); end++ {
		switch encoded[end] {
		case '"':
			length := stringLength(encoded[end:])
			if length == 0 {
				return 0
			}
			end += length - 1
		case '{', '[':
			depth++
		case '}', ']':
			if depth--; depth == 0 {
				return end + 1
			}
		}
	}
	return 0
}
