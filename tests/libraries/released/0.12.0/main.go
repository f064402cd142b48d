// This program uses all that version 0.12.0 has added. Its argument is a name for its topics and keys.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"reflect"
	"time"

	"overlay.rustyonions.io/overlay"
)

var (
	ctx      = context.Background()
	name     = os.Args[1]
	database = map[string]int{"tea": 3, "milk": 2, "sugar": 1}
)

func main() {
	inMemory()
	for _, client := range []*overlay.Client{must(overlay.NewClient()), overlay.NewInMemoryClient()} {
		values(client)
		caches(client)
		check(client.Close())
	}
	withSidecar()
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

func load(_ context.Context, key string) (int, error) { return database[key], nil }

func loadMany(_ context.Context, keys []string) (map[string]int, error) {
	found := map[string]int{}
	for _, key := range keys {
		if price, exists := database[key]; exists {
			found[key] = price
		}
	}
	return found, nil
}

func values(client *overlay.Client) {
	key := name + "/sale"
	must(client.Set(ctx, key, []int{20}, time.Hour))
	watch := must(client.Watch(ctx, []string{name + "/*"}))
	until(func() bool { return watch.Reason() == "" && watch.Get(key).Value != nil })
	listed := must(client.List(ctx, []string{key})).Values[key]
	for _, value := range []*overlay.Value{watch.Get(key).Value, must(client.Get(ctx, key)).Value, &listed} {
		equal(time.Until(value.Expires).Round(time.Hour), time.Hour)
	}
	watch.Close()
	equal(watch.Reason(), "disconnected")
}

func caches(client *overlay.Client) {
	cache := overlay.NewCache(client, name+"-prices", load, overlay.WithLoadMany(loadMany), overlay.WithTTL(0))
	until(func() bool { return cache.Reason() == "" })
	equal(must(cache.GetMany(ctx, "tea", "milk", "absent")), map[string]int{"tea": 3, "milk": 2})
	equal(cache.Stats().Loads, 1)
	cache.Close()
	equal(cache.Reason(), "disconnected")

	plain := overlay.NewCache(client, name+"-prices", load)
	equal(must(plain.GetMany(ctx, "tea", "milk")), map[string]int{"tea": 3, "milk": 2})
	equal(plain.Stats().Loads, 2)
}

func withSidecar() {
	client := must(overlay.NewClient())
	equal(client.SetCurrent(false) != nil, true)
	cache := overlay.NewCache(client, name+"-relayed", load, overlay.RequireRelay())
	until(func() bool { return cache.Reason() == "no_relay" })
	equal(must(cache.Get(ctx, "tea")), 3)
	equal(cache.Stats().Bypassed, 1)
	check(client.Close())
}

func inMemory() {
	client := overlay.NewInMemoryClient()
	cache := overlay.NewCache(client, "prices", load, overlay.WithLoadMany(loadMany), overlay.WithMaxEntries(2), overlay.RequireRelay())
	must(cache.GetMany(ctx, "tea", "milk", "sugar"))
	equal(cache.Stats(), overlay.CacheStats{Misses: 3, Entries: 2, Evictions: 1, Loads: 1})
	check(cache.Clear(ctx))
	equal([]uint64{cache.Stats().Flushes, cache.Stats().UnsentKeys}, []uint64{1, 0})

	check(client.SetCurrent(false))
	equal(cache.Reason(), "partition")
	check(client.SetCurrent(true))
	equal(cache.Reason(), "")
	check(client.Close())
}
