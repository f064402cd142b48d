package overlay

import (
	"errors"
	"fmt"
)

// An Error says why a request has failed. It wraps the context's error if that has ended the attempts.
type Error struct {
	// Status is the HTTP status, or 0 if the sidecar has not answered.
	Status int
	// Detail says what happened, usually in the sidecar's words.
	Detail string
	// MaybeAccepted is false if the write has had no effect.
	MaybeAccepted bool
	cause         error
}

func (e *Error) Error() string {
	text := e.Detail
	if e.Status != 0 {
		text = fmt.Sprintf("%d: %s", e.Status, text)
	}
	if e.MaybeAccepted {
		text += " (the mesh may have accepted the write)"
	}
	return "overlay: " + text
}

func (e *Error) Unwrap() error { return e.cause }

// orNil keeps a nil *Error from becoming an error that is not nil.
func (e *Error) orNil() error {
	if e == nil {
		return nil
	}
	return e
}

// statusOf returns the status with which the sidecar has refused a request, or else 0.
func statusOf(err error) int {
	if failure, isOurs := errors.AsType[*Error](err); isOurs {
		return failure.Status
	}
	return 0
}
