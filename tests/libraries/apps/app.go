// The application of the suite, with the library for Go. tests/libraries/app.py describes its commands.
package main

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"overlay.rustyonions.io/overlay"
)

type object = map[string]any

type command struct {
	ID, Count, Call                                              int
	Op, What, URL, Token, Topic, Key, Sender, Traceparent, After string
	Topics, Keys                                                 []string
	Data                                                         json.RawMessage
	Events                                                       []json.RawMessage
	Timeout, Since, TTL, Seconds                                 float64
	MaxEntries                                                   int  `json:"max_entries"`
	RequireRelay                                                 bool `json:"require_relay"`
	HasLoadMany                                                  bool `json:"has_load_many"`
	IsCurrent                                                    bool `json:"is_current"`
	Values                                                       map[string]string
	Load                                                         int64
	Value, How                                                   string
	Calls                                                        []command
}

// The key under which a context has the id of its command.
type callerKey struct{}

var (
	client       *overlay.Client
	publisher    *overlay.Publisher
	subscription *overlay.Subscription
	watch        *overlay.Watch
	cache, inner *overlay.Cache[string]
	// The context of the last call of the outer cache's loader.
	lastLoader atomic.Pointer[context.Context]

	receipts  []func() (string, error)
	queued    atomic.Int64
	loads     sync.Map
	loadCount atomic.Int64
	output    sync.Mutex
	pause     atomic.Int64
	// The function that cancels each command, by its id.
	cancels sync.Map
)

func send(members object) {
	output.Lock()
	defer output.Unlock()
	if err := json.NewEncoder(os.Stdout).Encode(members); err != nil {
		panic(err)
	}
}

func seconds(count float64) time.Duration { return time.Duration(count * float64(time.Second)) }

func orNil[T comparable](value T) any {
	var zero T
	if value == zero {
		return nil
	}
	return value
}

func decode(data json.RawMessage) any {
	var text string
	if data[0] == '"' && json.Unmarshal(data, &text) == nil {
		return text
	}
	var special map[string]string
	_ = json.Unmarshal(data, &special)
	if digits, isBinary := special["$bytes"]; isBinary {
		bytes, _ := hex.DecodeString(digits)
		return bytes
	}
	invalid := object{"nan": math.NaN(), "surrogate": json.RawMessage(`"\ud800"`), "huge": json.RawMessage("1e400")}
	if item, isInvalid := invalid[special["$invalid"]]; isInvalid {
		return []any{item}
	}
	return data
}

func encode(data []byte, contentType string) any {
	switch {
	case strings.HasSuffix(contentType, "json"):
		return json.RawMessage(data)
	case strings.HasPrefix(contentType, "text/"):
		return string(data)
	}
	return object{"$bytes": hex.EncodeToString(data)}
}

func outcome(result any, err error) object {
	failure, isOurs := errors.AsType[*overlay.Error](err)
	text := fmt.Sprintf("%+v %#v", err, err)
	switch {
	case err == nil:
		return object{"result": result}
	case isOurs:
		return object{"error": object{"status": orNil(failure.Status), "detail": failure.Detail, "maybe": failure.MaybeAccepted, "text": text}}
	}
	return object{"error": object{"invalid": strings.HasPrefix(err.Error(), "overlay: "), "text": text}}
}

func value(v *overlay.Value) any {
	if v == nil {
		return nil
	}
	return object{"data": encode(v.Data, v.ContentType), "version": v.Version, "content_type": v.ContentType}
}

func answer(a overlay.Answer) object { return object{"value": value(a.Value), "current": a.Current} }

func listing(l overlay.Listing) object {
	values := object{}
	for key, each := range l.Values {
		values[key] = value(&each)
	}
	return object{"values": values, "current": l.Current, "remembers_since": l.RemembersSince.UnixMilli()}
}

// ends returns the end of a value, as a read, a list and the watch have it.
func ends(ctx context.Context, key string) (result []any, err error) {
	read, readErr := client.Get(ctx, key)
	listed, listErr := client.List(ctx, []string{key})
	if err := cmp.Or(readErr, listErr); err != nil {
		return nil, err
	}
	for _, v := range []overlay.Value{*read.Value, listed.Values[key], *watch.Get(key).Value} {
		if v.Expires.IsZero() {
			result = append(result, nil)
		} else {
			result = append(result, float64(v.Expires.UnixMilli())/1000)
		}
	}
	return result, nil
}

// askSuite reports a load, whose members have a key or several keys.
func askSuite(ctx context.Context, members object) (row command, err error) {
	number := loadCount.Add(1)
	rows := make(chan command, 1)
	loads.Store(number, rows)
	members["load"] = number
	members["caller"] = ctx.Value(callerKey{})
	send(members)
	select {
	case row = <-rows:
	case <-ctx.Done():
		return row, ctx.Err()
	}
	switch row.How {
	case "fail":
		return row, errors.New("no such row")
	case "panic":
		panic("Panic")
	}
	return row, nil
}

func load(ctx context.Context, key string) (string, error) {
	row, err := askSuite(ctx, object{"key": key})
	switch row.How {
	case "reenter":
		return cache.Get(ctx, key)
	case "nest":
		return inner.Get(ctx, key)
	}
	return row.Value, err
}

func outerLoad(ctx context.Context, key string) (string, error) {
	lastLoader.Store(&ctx)
	return load(ctx, key)
}

func loadMany(ctx context.Context, keys []string) (map[string]string, error) {
	row, err := askSuite(ctx, object{"keys": keys})
	if row.How == "nest" {
		return inner.GetMany(ctx, keys...)
	}
	return row.Values, err
}

func openCache(c command) {
	var options []overlay.CacheOption
	if c.TTL != 0 {
		options = append(options, overlay.WithTTL(seconds(c.TTL)))
	}
	if c.RequireRelay {
		options = append(options, overlay.RequireRelay())
	}
	if c.MaxEntries != 0 {
		options = append(options, overlay.WithMaxEntries(c.MaxEntries))
	}
	if c.HasLoadMany {
		options = append(options, overlay.WithLoadMany(loadMany))
	}
	switch {
	case c.How == "without a loader":
		cache = overlay.NewCache[string](client, c.Topic, nil, options...)
	case c.How == "with a loader of numbers":
		numbers := func(context.Context, []string) (map[string]int, error) { return nil, nil }
		cache = overlay.NewCache(client, c.Topic, load, overlay.WithLoadMany(numbers))
	case c.What == "inner":
		inner = overlay.NewCache(client, c.Topic, load, options...)
	default:
		cache = overlay.NewCache(client, c.Topic, outerLoad, options...)
	}
}

func cacheOf(c command) *overlay.Cache[string] {
	if c.What == "inner" {
		return inner
	}
	return cache
}

func stats(s overlay.CacheStats) object {
	return object{
		"hits": s.Hits, "misses": s.Misses, "bypassed": s.Bypassed, "entries": s.Entries,
		"evictions": s.Evictions, "loads": s.Loads, "flushes": s.Flushes, "unsent_keys": s.UnsentKeys,
	}
}

func onChange(key string, v *overlay.Value) {
	send(object{"change": key, "exists": v != nil})
	time.Sleep(time.Duration(pause.Load()))
}

// spoilWatch overwrites all data that a new watch gives it, and returns where that has come from.
func spoilWatch(ctx context.Context, key string) (sources []string, err error) {
	spoil := func(source string, v *overlay.Value) {
		copy(v.Data, strings.Repeat("1", len(v.Data)))
		sources = append(sources, source)
	}
	watch, err = client.Watch(ctx, []string{key}, overlay.OnChange(func(_ string, v *overlay.Value) { spoil("callback", v) }))
	if err != nil {
		return nil, err
	}
	spoil("get", watch.Get(key).Value)
	spoil("list", new(watch.List().Values[key]))
	return sources, nil
}

// readWhile returns when the last read began that has got the value.
func readWhile(ctx context.Context, key, value string) (lastRead any, err error) {
	for {
		began := time.Now()
		if found, err := cache.Get(ctx, key); found != value {
			return lastRead, err
		}
		lastRead = float64(began.UnixMilli()) / 1000
	}
}

func together(ctx context.Context, calls []command) (any, error) {
	results := make([]any, len(calls))
	failures := make([]error, len(calls))
	var running sync.WaitGroup
	for index, c := range calls {
		running.Go(func() { results[index], failures[index] = runInTime(ctx, c) })
	}
	running.Wait()
	return results, cmp.Or(failures...)
}

func next(ctx context.Context, count int) (any, error) {
	events := []object{}
	for event, err := range subscription.Events(ctx) {
		if err != nil {
			return nil, err
		}
		members := object{"gap": true}
		if m, isMessage := event.(overlay.Message); isMessage {
			members = object{"topic": m.Topic, "data": encode(m.Data, m.ContentType), "id": m.ID, "sender": orNil(m.Sender), "traceparent": orNil(m.Traceparent)}
		}
		members["current"] = subscription.Current()
		members["position"] = subscription.Position()
		if events = append(events, members); len(events) == count {
			break
		}
	}
	return events, nil
}

func enqueue(ctx context.Context, events []json.RawMessage) {
	for _, data := range events {
		receipt, err := publisher.Publish(ctx, decode(data))
		receipts = append(receipts, func() (string, error) {
			if err != nil {
				return "", err
			}
			return receipt.Wait(context.Background())
		})
		queued.Add(1)
	}
}

func closePart(what string) error {
	switch what {
	case "client":
		return client.Close()
	case "publisher":
		return publisher.Close()
	}
	map[string]interface{ Close() }{"subscription": subscription, "watch": watch, "cache": cache}[what].Close()
	return nil
}

func run(ctx context.Context, c command) (result any, err error) {
	switch c.Op {
	case "connect":
		client, err = overlay.NewClient(overlay.WithURL(c.URL), overlay.WithToken(c.Token))
		result = fmt.Sprintf("%+v", client)
	case "connect_in_memory":
		client = overlay.NewInMemoryClient()
	case "close":
		err = closePart(c.What)
	case "close_and_exit":
		_ = client.Close()
		os.Exit(0)
	case "cancel":
		cancel, _ := cancels.Load(c.Call)
		cancel.(context.CancelFunc)()
	case "set_pause":
		pause.Store(int64(seconds(c.Seconds)))
	case "move_wall_clock":
		moveWallClock(seconds(c.Seconds))
	case "together":
		return together(ctx, c.Calls)
	case "publish":
		return client.Publish(ctx, c.Topic, decode(c.Data), overlay.WithSender(c.Sender), overlay.WithTraceparent(c.Traceparent))
	case "open_publisher":
		publisher = client.Publisher(c.Topic, overlay.WithSender(c.Sender), overlay.WithTimeout(seconds(c.Timeout)))
		receipts = nil
	case "enqueue":
		enqueue(ctx, c.Events)
	case "queued":
		result = queued.Load()
	case "results":
		var results []object
		for _, wait := range receipts {
			results = append(results, outcome(wait()))
		}
		result = results
	case "subscribe":
		options := []overlay.SubscribeOption{overlay.After(c.After)}
		if c.Since != 0 {
			options = append(options, overlay.Since(seconds(c.Since)))
		}
		subscription, err = client.Subscribe(ctx, c.Topics, options...)
	case "next":
		return next(ctx, c.Count)
	case "wait_until_current":
		err = map[string]func(context.Context) error{"watch": watch.WaitUntilCurrent, "cache": cache.WaitUntilCurrent}[c.What](ctx)
	case "is_current":
		result = map[string]interface{ Current() bool }{"subscription": subscription, "watch": watch, "cache": cache, "inner": inner}[c.What].Current()
	case "reason":
		result = orNil(map[string]interface{ Reason() string }{"": subscription, "subscription": subscription, "watch": watch, "cache": cache}[c.What].Reason())
	case "get":
		found, err := client.Get(ctx, c.Key)
		return answer(found), err
	case "set":
		return client.Set(ctx, c.Key, decode(c.Data), seconds(c.TTL))
	case "delete":
		err = client.Delete(ctx, c.Key)
	case "list":
		found, err := client.List(ctx, c.Keys)
		return listing(found), err
	case "open_watch":
		watch, err = client.Watch(ctx, c.Keys, overlay.OnChange(onChange))
	case "spoil_watch":
		return spoilWatch(ctx, c.Key)
	case "shares_memory":
		result = &watch.Get(c.Key).Value.Data[0] == &watch.Get(c.Key).Value.Data[0]
	case "watched":
		result = listing(watch.List())
	case "watched_key":
		result = answer(watch.Get(c.Key))
	case "ends":
		return ends(ctx, c.Key)
	case "open_cache":
		openCache(c)
	case "cached":
		return cacheOf(c).Get(ctx, c.Key)
	case "cached_many":
		return cache.GetMany(ctx, c.Keys...)
	case "cached_in_last_loader":
		return inner.Get(*lastLoader.Load(), c.Key)
	case "set_current":
		err = client.SetCurrent(c.IsCurrent)
	case "read_while":
		return readWhile(ctx, c.Key, c.Value)
	case "invalidate":
		// The decoder has replaced half a surrogate pair. In Go, the like of it is a byte that is not UTF-8.
		for index, key := range c.Keys {
			c.Keys[index] = strings.ReplaceAll(key, "\ufffd", "\xff")
		}
		err = cache.Invalidate(ctx, c.Keys...)
	case "clear":
		err = cache.Clear(ctx)
	case "stats":
		result = stats(cacheOf(c).Stats())
	case "loaded":
		rows, _ := loads.LoadAndDelete(c.Load)
		rows.(chan command) <- c
	default:
		panic(c.Op)
	}
	return result, err
}

// runInTime applies the command's timeout. Like an HTTP server, it recovers from a panic.
func runInTime(ctx context.Context, c command) (result any, err error) {
	if c.Timeout != 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, seconds(c.Timeout))
		defer cancel()
	}
	defer func() {
		if reason := recover(); reason != nil {
			err = fmt.Errorf("%v", reason)
		}
	}()
	return run(ctx, c)
}

// readCommands returns the commands of the next line.
func readCommands(input *json.Decoder) (commands []command, err error) {
	var line json.RawMessage
	if err := input.Decode(&line); err != nil {
		return nil, err
	}
	if line[0] == '[' {
		err = json.Unmarshal(line, &commands)
		return commands, err
	}
	var c command
	err = json.Unmarshal(line, &c)
	return []command{c}, err
}

func main() {
	for input := json.NewDecoder(os.Stdin); ; {
		commands, err := readCommands(input)
		if err != nil {
			return
		}
		mayBegin := make(chan struct{})
		for _, c := range commands {
			ctx, cancel := context.WithCancel(context.WithValue(context.Background(), callerKey{}, c.ID))
			cancels.Store(c.ID, cancel)
			go func() {
				<-mayBegin
				members := outcome(runInTime(ctx, c))
				members["id"] = c.ID
				send(members)
			}()
		}
		close(mayBegin)
	}
}
