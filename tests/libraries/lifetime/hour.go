// Lets an hour pass for a cache with the default lifetime, and for one whose entries have no end. Build it with the tag
// faketime.
package main

import (
	"context"
	"log"
	"time"

	"overlay.rustyonions.io/overlay"
)

func main() {
	client := overlay.NewInMemoryClient()
	defer client.Close()
	row := "old"
	load := func(context.Context, string) (string, error) { return row, nil }
	caches := []*overlay.Cache[string]{
		overlay.NewCache(client, "rows", load),
		overlay.NewCache(client, "rows", load, overlay.WithTTL(0)),
	}
	expect := func(rows ...string) {
		for index, cache := range caches {
			if found, err := cache.Get(context.Background(), "a"); found != rows[index] {
				log.Fatalf("cache %d has %q instead of %q: %v", index, found, rows[index], err)
			}
		}
	}
	expect("old", "old")
	row = "new"
	time.Sleep(3599 * time.Second)
	expect("old", "old")
	time.Sleep(2 * time.Second)
	expect("new", "old")
}
