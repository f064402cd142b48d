// This program uses all that version 0.11.0 has added. Its argument is a name for its topics and keys.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"reflect"
	"time"

	"overlay.rustyonions.io/overlay"
)

var (
	ctx  = context.Background()
	name = os.Args[1]
)

func main() {
	inMemory()
	for _, client := range []*overlay.Client{must(overlay.NewClient()), overlay.NewInMemoryClient()} {
		messages(client)
		values(client)
		caches(client)
		check(client.Close())
	}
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

func messages(client *overlay.Client) {
	subscription := must(client.Subscribe(ctx, []string{name}))
	until(func() bool {
		must(client.Publish(ctx, name, "again"))
		nextMessage(subscription)
		return subscription.Reason() == ""
	})
	subscription.Close()
	equal(subscription.Reason(), "disconnected")
}

func values(client *overlay.Client) {
	key := name + "/sale"
	must(client.Set(ctx, key, []int{20}, 0))
	watch := must(client.Watch(ctx, []string{name + "/*"}))
	check(watch.WaitUntilCurrent(ctx))
	until(func() bool { return watch.Get(key).Value != nil })
	equal(watch.Get(key).Value.ContentType, "application/json")
}

func caches(client *overlay.Client) {
	price := 3
	load := func(context.Context, string) (int, error) { return price, nil }
	here := overlay.NewCache(client, name+"-prices", load)
	there := overlay.NewCache(client, name+"-prices", load)
	for _, cache := range []*overlay.Cache[int]{here, there} {
		check(cache.WaitUntilCurrent(ctx))
		until(func() bool { return must(cache.Get(ctx, "tea")) == 3 && cache.Stats().Hits > 0 })
	}
	price = 4
	check(here.Clear(ctx))
	equal(must(here.Get(ctx, "tea")), 4)
	until(func() bool { return must(there.Get(ctx, "tea")) == 4 })

	there.Close()
	expected := reads(there.Stats())
	expected.Bypassed++
	must(there.Get(ctx, "tea"))
	equal(reads(there.Stats()), expected)
	brief, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	var failure *overlay.Error
	equal(errors.As(there.WaitUntilCurrent(brief), &failure), true)
}

func inMemory() {
	client := overlay.NewInMemoryClient()
	other := overlay.NewInMemoryClient()
	price := 3
	load := func(context.Context, string) (int, error) { return price, nil }
	here := overlay.NewCache(client, "prices", load)
	there := overlay.NewCache(client, "prices", load)
	for range 2 {
		equal(must(there.Get(ctx, "tea")), 3)
	}
	price = 5
	check(here.Invalidate(ctx, "tea"))
	equal(must(there.Get(ctx, "tea")), 5)
	equal(reads(there.Stats()), overlay.CacheStats{Hits: 1, Misses: 2})
	must(client.Set(ctx, "flag", true, 0))
	equal(must(client.Get(ctx, "flag")).Value != nil, true)
	equal(must(other.Get(ctx, "flag")).Value, nil)
	check(client.Close())
	check(other.Close())
}

// The upgrade to 0.12 asks for this where whole stats are compared.
func reads(stats overlay.CacheStats) overlay.CacheStats {
	return overlay.CacheStats{Hits: stats.Hits, Misses: stats.Misses, Bypassed: stats.Bypassed}
}
