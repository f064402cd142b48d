package main

import (
	"context"

	"overlay.rustyonions.io/overlay"
)

// A call still compiles if its function gains a variadic parameter, but a variable or an interface of its type doesn't.
var _ func() *overlay.Client = overlay.NewInMemoryClient

var _ interface {
	Reason() string
} = (*overlay.Subscription)(nil)

var _ interface {
	WaitUntilCurrent(context.Context) error
} = (*overlay.Watch)(nil)

var _ interface {
	Clear(context.Context) error
	Stats() overlay.CacheStats
	WaitUntilCurrent(context.Context) error
} = (*overlay.Cache[int])(nil)

// The fields keep their types, and can still be compared.
var _ = overlay.CacheStats{Hits: uint64(1), Misses: uint64(2), Bypassed: uint64(3)} == overlay.CacheStats{}
