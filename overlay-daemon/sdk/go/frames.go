package overlay

// This file has the format of a shared request and its response. Each call and each answer is a frame: a line of JSON,
// and then as many bytes as its member "length" says.

import (
	"bytes"
	"errors"
	"net/http"
	"strconv"
	"unicode/utf8"

	"github.com/segmentio/encoding/json"
)

const (
	callsType = "application/vnd.rustyonions.overlay.calls"
	// The limit for an answer's line, and for its body. The sidecar stays far below it.
	maxAnswerBytes = 1 << 20
	// Most lines of calls have at most this size, without their path.
	usualLineBytes = 144
)

var errMalformedFrame = errors.New("a frame is malformed")

// frameLine returns the line of a call's frame. It reports false if a header is not UTF-8, and so has no form in JSON.
func frameLine(r request) (line []byte, isValid bool) {
	// A method, an escaped path and a key have no character that JSON escapes.
	line = make([]byte, 0, len(r.path)+usualLineBytes)
	line = append(line, `{"method":"`...)
	line = append(line, r.method...)
	line = append(line, `","path":"`...)
	line = append(line, r.path...)
	if r.method == http.MethodGet {
		return append(line, "\"}\n"...), true
	}
	line = append(line, `","headers":{"idempotency-key":"`...)
	line = append(line, r.idempotencyKey...)
	line = append(line, '"')
	line = appendHeader(line, "content-type", r.content.contentType)
	for name, values := range r.header {
		if !utf8.ValidString(values[0]) {
			return nil, false
		}
		line = appendHeader(line, name, values[0])
	}
	line = append(line, `},"length":`...)
	line = strconv.AppendInt(line, int64(len(r.content.bytes)), 10)
	return append(line, "}\n"...), true
}

func appendHeader(line []byte, name, value string) []byte {
	line = append(line, `,"`...)
	line = append(line, name...)
	line = append(line, `":`...)
	return json.AppendEscape(line, value, 0)
}

// joinFrames returns the body of a shared request.
func joinFrames(calls []*queuedCall) []byte {
	size := 0
	for _, call := range calls {
		size += call.size()
	}
	body := make([]byte, 0, size)
	for _, call := range calls {
		body = append(body, call.line...)
		body = append(body, call.body...)
	}
	return body
}

// A callAnswer is one frame of a response.
type callAnswer struct {
	// The index of its call in the request.
	Call     int             `json:"call"`
	Status   int             `json:"status"`
	Headers  responseHeaders `json:"headers"`
	Warnings []string        `json:"warnings"`
	Length   int             `json:"length"`
	body     []byte
}

func (a *callAnswer) response() response { return response{a.Status, a.Headers, a.body} }

// takeAnswers removes the complete frames from the buffer. With an error, it returns those before the malformed one.
func takeAnswers(unparsed *bytes.Buffer, calls int) ([]callAnswer, error) {
	answers := make([]callAnswer, 0, calls)
	for {
		line, rest, hasLine := bytes.Cut(unparsed.Bytes(), []byte{'\n'})
		if len(line) > maxAnswerBytes {
			return answers, errMalformedFrame
		}
		if !hasLine {
			return answers, nil
		}
		// Decoding in place spares an allocation.
		extended := append(answers, callAnswer{Call: -1})
		answer := &extended[len(answers)]
		if decodeJSON(line, answer) != nil || !answer.isValid(calls) {
			return answers, errMalformedFrame
		}
		if len(rest) < answer.Length {
			return answers, nil
		}
		answer.body = bytes.Clone(rest[:answer.Length])
		unparsed.Next(len(line) + 1 + answer.Length)
		answers = extended
	}
}

func (a *callAnswer) isValid(calls int) bool {
	return a.Call >= 0 && a.Call < calls && a.Status >= 200 && a.Length >= 0 && a.Length <= maxAnswerBytes
}
