package main

import (
	"context"
	"iter"
	"time"

	"overlay.rustyonions.io/overlay"
)

// A call still compiles if its function gains a variadic parameter, but a variable or an interface of its type doesn't.
var (
	_ func(...overlay.ClientOption) (*overlay.Client, error) = overlay.NewClient
	_ func(string) overlay.ClientOption                      = overlay.WithURL
	_ func(string) overlay.ClientOption                      = overlay.WithToken
	_ func(string) overlay.ClientOption                      = overlay.WithTokenFile
	_ func(string) overlay.PublishOption                     = overlay.WithSender
	_ func(string) overlay.PublishOption                     = overlay.WithTraceparent
	_ func(time.Duration) overlay.PublishOption              = overlay.WithTimeout
	_ func(string) overlay.SubscribeOption                   = overlay.After
	_ func(time.Duration) overlay.SubscribeOption            = overlay.Since
	_ func(func(string, *overlay.Value)) overlay.WatchOption = overlay.OnChange
	_ func(int) overlay.CacheOption                          = overlay.WithMaxEntries
	_ func(time.Duration) overlay.CacheOption                = overlay.WithTTL
)

type loader = func(context.Context, string) (int, error)

var _ func(*overlay.Client, string, loader, ...overlay.CacheOption) *overlay.Cache[int] = overlay.NewCache[int]

var _ interface {
	Publish(context.Context, string, any, ...overlay.PublishOption) (string, error)
	Publisher(string, ...overlay.PublishOption) *overlay.Publisher
	Subscribe(context.Context, []string, ...overlay.SubscribeOption) (*overlay.Subscription, error)
	Get(context.Context, string) (overlay.Answer, error)
	Set(context.Context, string, any, time.Duration) (string, error)
	Delete(context.Context, string) error
	List(context.Context, []string) (overlay.Listing, error)
	Watch(context.Context, []string, ...overlay.WatchOption) (*overlay.Watch, error)
	Close() error
} = (*overlay.Client)(nil)

var _ interface {
	Publish(context.Context, any) (*overlay.Receipt, error)
	Close() error
} = (*overlay.Publisher)(nil)

var _ interface {
	Wait(context.Context) (string, error)
} = (*overlay.Receipt)(nil)

var _ interface {
	Events(context.Context) iter.Seq2[overlay.Event, error]
	Current() bool
	Position() string
	Close()
} = (*overlay.Subscription)(nil)

var _ interface {
	Get(string) overlay.Answer
	List() overlay.Listing
	Current() bool
	RemembersSince() time.Time
	Close()
} = (*overlay.Watch)(nil)

var _ interface {
	Get(context.Context, string) (int, error)
	Invalidate(context.Context, ...string) error
	Current() bool
	Close()
} = (*overlay.Cache[int])(nil)

var _ interface {
	error
	Unwrap() error
} = (*overlay.Error)(nil)

// The fields keep their types, and what could be compared still can.
var (
	text string

	_ overlay.Event = overlay.Message{Topic: text, Data: []byte{}, ContentType: text, ID: text, Sender: text, Traceparent: text}
	_ overlay.Event = overlay.Gap{Topic: text, Missed: uint64(1)}

	_ = overlay.Value{Data: []byte{}, ContentType: text, Version: text}
	_ = overlay.Listing{Values: map[string]overlay.Value{}, Current: true, RemembersSince: time.Time{}}
	_ = overlay.Answer{Value: &overlay.Value{}, Current: true} == overlay.Answer{}
	_ = overlay.Error{Status: int(504), Detail: text, MaybeAccepted: true} == overlay.Error{}
	_ = map[overlay.Gap]bool{}
)

const _ string = overlay.Version
