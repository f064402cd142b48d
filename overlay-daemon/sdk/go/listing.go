package overlay

import (
	"bytes"
	"io"
)

// A list is read in steps of at least so many bytes.
const minListStep = 32 << 10

var (
	listStart = []byte(`"values":[`)
	// It stands between two entries, but the data of a value may have it too.
	entryBoundary = []byte(`},{"key":"`)
)

// entryPages has the entries of a list. They are decoded as they arrive, since one buffer and one slice that grow to the
// size of a long list cost more than decoding it.
type entryPages [][]entry

// readBody returns the answer without the entries that it has added. That still has the last ones, and anything that is
// malformed.
func (p *entryPages) readBody(body io.Reader) ([]byte, error) {
	// An earlier attempt may have left entries.
	*p = nil
	var text bytes.Buffer
	for {
		// The step grows with the text that is left, so that a long entry is searched only a few times.
		_, err := io.CopyN(&text, body, int64(max(minListStep, text.Len())))
		if err == io.EOF {
			return text.Bytes(), nil
		}
		if err != nil {
			return nil, err
		}
		start := bytes.Index(text.Bytes(), listStart)
		if start < 0 {
			continue
		}
		first := start + len(listStart)
		rest, err := p.addLeading(text.Bytes()[first-1:])
		if err != nil {
			// Later values would probably mislead it too.
			return io.ReadAll(io.MultiReader(&text, body))
		}
		text.Truncate(first)
		text.Write(rest)
	}
}

// addLeading takes the beginning of an array. It adds the entries before the last boundary, and returns the others. It
// fails if that boundary is within a value, since the text before it is then no complete JSON.
func (p *entryPages) addLeading(array []byte) (rest []byte, err error) {
	// The comma of the last boundary. bytes.LastIndex would be slow in a long entry.
	comma := 0
	count := 0
	for {
		distance := bytes.Index(array[comma:], entryBoundary)
		if distance < 0 {
			break
		}
		comma += distance + len("}")
		count++
	}
	if count > 0 {
		page := make([]entry, 0, count)
		array[comma] = ']'
		err = decodeJSON(array[:comma+1], &page)
		array[comma] = ','
		if err != nil {
			return nil, err
		}
		*p = append(*p, page)
	}
	return array[comma+1:], nil
}

func (p entryPages) count() int {
	count := 0
	for _, page := range p {
		count += len(page)
	}
	return count
}
