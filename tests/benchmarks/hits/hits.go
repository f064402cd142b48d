// Hits in the library for Go, and in golang-lru. table.py describes the output.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/hashicorp/golang-lru/v2/expirable"
	"overlay.rustyonions.io/overlay"
)

const (
	entries = 10_000
	hits    = 1_000_000
)

type cache struct {
	name string
	get  func(key string)
}

func main() {
	rounds, err := strconv.Atoi(os.Args[1])
	check(err)
	client, err := overlay.NewClient()
	check(err)
	defer client.Close()

	loads := 0
	load := func(_ context.Context, key string) (int, error) {
		loads++
		return len(key), nil
	}
	ours := overlay.NewCache(client, "hits", load, overlay.WithMaxEntries(entries), overlay.WithTTL(time.Hour))
	for !ours.Current() {
		time.Sleep(10 * time.Millisecond)
	}
	peer := expirable.NewLRU[string, int](entries, nil, time.Hour)
	ctx := context.Background()
	caches := []cache{
		{"overlay", func(key string) {
			_, err := ours.Get(ctx, key)
			check(err)
		}},
		{"golang-lru", func(key string) {
			if _, isHit := peer.Get(key); !isHit {
				value, err := load(ctx, key)
				check(err)
				peer.Add(key, value)
			}
		}},
	}
	for _, cache := range caches {
		for number := range entries {
			cache.get(keyOf(number))
		}
	}
	for range rounds {
		for _, cache := range caches {
			fmt.Printf("%s\t%f\n", cache.name, measure(cache.get))
		}
		slices.Reverse(caches)
	}
	if loads != len(caches)*entries {
		log.Fatal("some reads were no hits")
	}
}

func keyOf(number int) string {
	return fmt.Sprintf("product/%d", number)
}

// measure returns the nanoseconds of CPU time for each hit.
func measure(get func(key string)) float64 {
	key := keyOf(entries / 2)
	start := cpuTime()
	for range hits {
		get(key)
	}
	return float64(cpuTime()-start) / hits
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
