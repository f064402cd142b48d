// This program uses all that version 0.10.0 exports. Its argument is a name for its topics and keys.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"reflect"
	"strings"
	"time"

	"overlay.rustyonions.io/overlay"
)

var (
	ctx  = context.Background()
	name = os.Args[1]
)

func main() {
	clients()
	client := must(overlay.NewClient())
	messages(client)
	publishers(client)
	values(client)
	caches(client)
	check(client.Close())
	fmt.Println("done")
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](result T, err error) T {
	check(err)
	return result
}

func equal[T any](actual, expected T) {
	if !reflect.DeepEqual(actual, expected) {
		log.Panicf("got %+v instead of %+v", actual, expected)
	}
}

func until(condition func() bool) {
	for !condition() {
		time.Sleep(20 * time.Millisecond)
	}
}

func nextMessage(subscription *overlay.Subscription) overlay.Message {
	for event, err := range subscription.Events(ctx) {
		return must(event, err).(overlay.Message)
	}
	panic("the subscription has ended")
}

func clients() {
	url := overlay.WithURL(os.Getenv("OVERLAY_URL"))
	file := os.Getenv("OVERLAY_TOKEN_FILE")
	token := string(must(os.ReadFile(file)))
	for _, option := range []overlay.ClientOption{overlay.WithTokenFile(file), overlay.WithToken(token)} {
		client := must(overlay.NewClient(url, option))
		must(client.Publish(ctx, name, nil))
		check(client.Close())
	}

	refused := must(overlay.NewClient(overlay.WithToken("wrong")))
	_, err := refused.Publish(ctx, name, 1)
	var failure *overlay.Error
	equal(errors.As(err, &failure), true)
	equal(failure.Status, 401)
	equal(failure.MaybeAccepted, false)
	equal(failure.Detail != "" && strings.Contains(failure.Error(), failure.Detail), true)
	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	_, err = refused.Get(cancelled, name)
	equal(errors.As(err, &failure) && errors.Is(err, context.Canceled), true)
	check(refused.Close())
}

func messages(client *overlay.Client) {
	topic := name + ".orders"
	topics := []string{name + ".*", name + "-other"}
	traceparent := "00-" + strings.Repeat("1", 32) + "-" + strings.Repeat("2", 16) + "-01"
	// The subscription outlasts this context.
	opening, cancel := context.WithCancel(ctx)
	subscription := must(client.Subscribe(opening, topics))
	cancel()
	options := []overlay.PublishOption{overlay.WithSender("shop"), overlay.WithTraceparent(traceparent)}
	id := must(client.Publish(ctx, topic, []int{7}, append(options, overlay.WithTimeout(time.Minute))...))
	first := overlay.Message{
		Topic: topic, Data: []byte("[7]"), ContentType: "application/json", ID: id, Sender: "shop", Traceparent: traceparent,
	}
	equal(nextMessage(subscription), first)
	position := subscription.Position()
	must(client.Publish(ctx, topic, "text"))
	equal(nextMessage(subscription).Data, []byte("text"))
	until(func() bool {
		must(client.Publish(ctx, topic, []byte{255}))
		equal(nextMessage(subscription).Data, []byte{255})
		return subscription.Current()
	})
	subscription.Close()
	for event := range subscription.Events(ctx) {
		log.Panicf("got %+v after closing", event)
	}

	equal(nextMessage(must(client.Subscribe(ctx, topics, overlay.After(position)))).Data, []byte("text"))
	replay := must(client.Subscribe(ctx, []string{topic}, overlay.Since(10*time.Minute)))
	for event, err := range replay.Events(ctx) {
		if _, isGap := must(event, err).(overlay.Gap); !isGap {
			equal(event, overlay.Event(first))
			break
		}
	}
}

func publishers(client *overlay.Client) {
	topic := name + "-events"
	subscription := must(client.Subscribe(ctx, []string{topic}))
	publisher := client.Publisher(topic, overlay.WithSender("shop"), overlay.WithTimeout(time.Minute))
	var receipts []*overlay.Receipt
	for _, event := range []any{map[string]int{"row": 1}, "text", []byte{255}} {
		receipts = append(receipts, must(publisher.Publish(ctx, event)))
	}
	check(publisher.Close())
	for index, data := range []string{`{"row":1}`, `"text"`, "\xff"} {
		message := nextMessage(subscription)
		equal(string(message.Data), data)
		equal(message.ID, must(receipts[index].Wait(ctx)))
		equal(message.Sender, "shop")
	}
}

func values(client *overlay.Client) {
	key := name + "/sale"
	keys := []string{name + "/*", name + "-other"}
	version := must(client.Set(ctx, key, []int{20}, 0))
	value := overlay.Value{Data: []byte("[20]"), ContentType: "application/json", Version: version}
	until(func() bool { return must(client.Get(ctx, key)).Value != nil })
	// The upgrade to 0.12 asks for this line where whole values are compared.
	value.Expires = must(client.Get(ctx, key)).Value.Expires
	until(func() bool {
		return reflect.DeepEqual(must(client.Get(ctx, key)), overlay.Answer{Value: &value, Current: true})
	})
	until(func() bool { return must(client.List(ctx, keys)).Current })
	listing := must(client.List(ctx, keys))
	equal(listing.Values, map[string]overlay.Value{key: value})
	equal(listing.RemembersSince.IsZero(), false)

	type change struct {
		key   string
		value *overlay.Value
	}
	changes := make(chan change, 8)
	onChange := overlay.OnChange(func(key string, value *overlay.Value) { changes <- change{key, value} })
	watch := must(client.Watch(ctx, keys, onChange))
	equal(len(changes), 1)
	equal(<-changes, change{key, &value})
	until(func() bool { return watch.Current() && watch.Get(key).Current && watch.List().Current })
	equal(watch.Get(key).Value, &value)
	equal(watch.List().Values, listing.Values)
	equal(watch.RemembersSince().IsZero(), false)
	check(client.Delete(ctx, key))
	equal(<-changes, change{key, nil})
	must(client.Set(ctx, name+"/brief", "text", 2*time.Second))
	until(func() bool { return <-changes == change{name + "/brief", nil} })
	watch.Close()
	equal(watch.Current(), false)
}

func caches(client *overlay.Client) {
	type contextKey struct{}
	database := map[string]int{"tea": 3, "milk": 1, "sugar": 2}
	loads := 0
	load := func(ctx context.Context, key string) (int, error) {
		loads++
		if key == "coffee" {
			// The loader gets the context of its caller.
			return 0, ctx.Value(contextKey{}).(error)
		}
		return database[key], nil
	}
	isCached := func(cache *overlay.Cache[int], keys ...string) bool {
		loads = 0
		isRight := true
		for _, key := range keys {
			isRight = must(cache.Get(ctx, key)) == database[key] && isRight
		}
		return isRight && loads == 0
	}

	topic := name + "-prices"
	here := overlay.NewCache(client, topic, load, overlay.WithMaxEntries(2), overlay.WithTTL(time.Hour))
	there := overlay.NewCache(client, topic, load)
	until(func() bool { return here.Current() && isCached(here, "tea", "milk") && isCached(there, "tea", "milk") })
	database["tea"] = 4
	database["milk"] = 5
	check(here.Invalidate(ctx, "tea", "milk"))
	equal(must(here.Get(ctx, "tea")), 4)
	until(func() bool { return isCached(there, "tea", "milk") })
	check(here.Invalidate(ctx))
	for range 2 {
		equal(isCached(here, "tea", "milk", "sugar"), false)
	}
	_, err := there.Get(context.WithValue(ctx, contextKey{}, os.ErrNotExist), "coffee")
	equal(err, os.ErrNotExist)
	there.Close()
	equal(there.Current(), false)
	equal(isCached(there, "tea"), false)
}
