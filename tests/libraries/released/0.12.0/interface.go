package main

import (
	"context"
	"time"

	"overlay.rustyonions.io/overlay"
)

// A call still compiles if its function gains a variadic parameter, but a variable or an interface of its type doesn't.
var (
	_ func(func(context.Context, []string) (map[string]int, error)) overlay.CacheOption = overlay.WithLoadMany[int]
	_ func() overlay.CacheOption                                                        = overlay.RequireRelay
)

var _ interface {
	SetCurrent(bool) error
} = (*overlay.Client)(nil)

var _ interface {
	Reason() string
} = (*overlay.Watch)(nil)

var _ interface {
	GetMany(context.Context, ...string) (map[string]int, error)
	Reason() string
} = (*overlay.Cache[int])(nil)

// The fields keep their types, and can still be compared.
var _ = overlay.CacheStats{
	Entries: uint64(1), Evictions: uint64(2), Loads: uint64(3), Flushes: uint64(4), UnsentKeys: uint64(5),
} == overlay.CacheStats{}

var _ = overlay.Value{Expires: time.Time{}}
