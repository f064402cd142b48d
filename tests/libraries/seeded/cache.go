// Draws overlapping reads, loads, failures, cancellations, invalidations and outages for two caches.
// test_seeded.py has the rules. A seed decides what each goroutine does, and the scheduler how they overlap.
//
//	go run . FIRST_SEED END
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"overlay.rustyonions.io/overlay"
)

const (
	workers = 6
	steps   = 100
	// It only ends a run that hangs.
	deadline = 2 * time.Minute
)

var keys = []string{"0", "1", "2"}

var situations = struct {
	sync.Mutex
	counts map[string]int
}{counts: map[string]int{}}

func count(situation string, times int) {
	situations.Lock()
	defer situations.Unlock()
	situations.counts[situation] += times
}

// rows has a number for each key, which only rises.
type rows [3]atomic.Int64

func (r *rows) raise(key int, row int64) {
	for old := r[key].Load(); old < row && !r[key].CompareAndSwap(old, row); {
		old = r[key].Load()
	}
}

func (r *rows) snapshot() (numbers [3]int64) {
	for key := range r {
		numbers[key] = r[key].Load()
	}
	return numbers
}

type replica struct {
	cache             *overlay.Cache[int64]
	arrived, returned rows
	reads             atomic.Uint64
}

// A read is one call of Get, or of GetMany if it has several keys. Its context takes it to the loader.
type read struct {
	replica *replica
	keys    []int
	// It is made from within the other cache's loader.
	isNested bool
	// What its load does, and how often that yields first.
	fate      string
	yields    int
	cancel    context.CancelFunc
	hasLoaded [3]bool
	err       error
	// It is closed when a load is stuck. The worker then goes on without it.
	stuck chan struct{}
}

type readKey struct{}

type run struct {
	seed   uint64
	client *overlay.Client
	// It is odd during an outage, and rises at each switch. The lock orders the switches.
	outage    atomic.Int64
	switching sync.Mutex
	database  rows
	replicas  [2]replica
	// It is closed at the end, for the loads that are stuck.
	ended chan struct{}
	// The loads that have succeeded, which tell a hit from a shared load.
	successes atomic.Int64
}

func (r *run) fail(format string, values ...any) {
	log.Fatalf("seed %d: %s", r.seed, fmt.Sprintf(format, values...))
}

func yield(times int) {
	for range times {
		runtime.Gosched()
	}
}

func (r *run) load(ctx context.Context, name string) (int64, error) {
	found, err := r.loadMany(ctx, []string{name})
	return found[name], err
}

func (r *run) loadMany(ctx context.Context, names []string) (map[string]int64, error) {
	own := ctx.Value(readKey{}).(*read)
	found := map[string]int64{}
	for _, name := range names {
		key := slices.Index(keys, name)
		if !slices.Contains(own.keys, key) || own.hasLoaded[key] {
			r.fail("a load has run for another caller, or twice")
		}
		own.hasLoaded[key] = true
		found[name] = r.database[key].Load()
	}
	yield(own.yields)
	count(own.fate, 1)
	count("batch", min(len(names)-1, 1))
	switch own.fate {
	case "failed":
		own.err = errors.New("no database")
	case "cancelled":
		own.cancel()
		own.err = ctx.Err()
	case "panicked":
		panic(own)
	case "stuck":
		own.fate = "loaded"
		close(own.stuck)
		<-r.ended
	case "reentered":
		r.get(ctx, &read{replica: own.replica, keys: own.keys, fate: "loaded"}, 0)
	case "nested":
		other := &r.replicas[0]
		if other == own.replica {
			other = &r.replicas[1]
		}
		r.get(ctx, &read{replica: other, keys: own.keys, fate: "loaded", isNested: true}, 0)
	}
	if found[names[0]] < own.replica.arrived[slices.Index(keys, names[0])].Load() {
		count("overtaken", 1)
	}
	r.successes.Add(1)
	return found, own.err
}

func (own *read) call(ctx context.Context) (map[string]int64, error) {
	var names []string
	for _, key := range own.keys {
		names = append(names, keys[key])
	}
	if len(names) > 1 {
		return own.replica.cache.GetMany(ctx, names...)
	}
	row, err := own.replica.cache.Get(ctx, names[0])
	return map[string]int64{names[0]: row}, err
}

// get makes one read, and judges it. Unless patience is 0, the caller gives up after so many yields.
func (r *run) get(ctx context.Context, own *read, patience int) {
	ctx, cancel := context.WithCancel(context.WithValue(ctx, readKey{}, own))
	defer cancel()
	own.cancel = cancel
	if patience > 0 {
		go func() { yield(patience); cancel() }()
	}
	defer func() {
		if value := recover(); value != nil && value != own {
			r.fail("a read got a panic that is not its own: %v", value)
		}
	}()
	arrived := own.replica.arrived.snapshot()
	returned := own.replica.returned.snapshot()
	stored := r.database.snapshot()
	successes := r.successes.Load()
	outage := r.outage.Load()
	own.replica.reads.Add(uint64(len(own.keys)))
	found, err := own.call(ctx)
	isInOutage := outage%2 == 1 && outage == r.outage.Load()
	switch {
	case err != nil && err == own.err:
		return
	case err != nil && err == ctx.Err():
		count("gave up", 1)
		return
	case err != nil:
		r.fail("a read got an error that is not its own: %v", err)
	}
	for _, key := range own.keys {
		switch row, exists := found[keys[key]]; {
		case !exists:
			r.fail("a read lacks the key %d", key)
		case row < arrived[key]:
			r.fail("a read of %d got %d after the invalidation of %d", key, row, arrived[key])
		case row < returned[key]:
			r.fail("a read of %d went back from %d to %d", key, returned[key], row)
		case (own.isNested || isInOutage) && row < stored[key]:
			r.fail("a read of %d got %d, while its own query would get %d", key, row, stored[key])
		case own.hasLoaded[key]:
		case isInOutage:
			count("shared in an outage", 1)
		case successes == r.successes.Load():
			count("hit", 1)
		default:
			count("shared", 1)
		}
		// No cache can tell which of two overlapping loads has read later, so rows written during this call don't count.
		own.replica.returned.raise(key, min(found[keys[key]], stored[key]))
	}
}

func (r *run) read(random *rand.Rand) {
	own := &read{
		replica: &r.replicas[random.IntN(2)],
		keys:    random.Perm(len(keys))[:max(random.IntN(6)-2, 1)],
		fate:    "loaded",
		yields:  random.IntN(20),
		stuck:   make(chan struct{}),
	}
	// A load that is stuck or reenters can cost its waiters a second.
	switch draw := random.IntN(100); {
	case draw < 30:
		own.fate = []string{"failed", "cancelled", "panicked"}[draw%3]
	case draw < 32:
		own.fate = []string{"stuck", "reentered"}[draw%2]
	case draw < 42:
		own.fate = "nested"
	}
	patience := max(random.IntN(50)-40, 0)
	done := make(chan struct{})
	go func() { defer close(done); r.get(context.Background(), own, patience) }()
	select {
	case <-done:
	case <-own.stuck:
	}
}

func (r *run) invalidate(random *rand.Rand) {
	writer := r.replicas[random.IntN(2)].cache
	key := random.IntN(len(keys))
	row := r.database[key].Load()
	var err error
	switch random.IntN(4) {
	case 0:
		err = writer.Clear(context.Background())
	case 1:
		_, err = r.client.Publish(context.Background(), "rows", keys[key:key+1])
	default:
		err = writer.Invalidate(context.Background(), keys[key])
	}
	if err != nil {
		r.fail("%v", err)
	}
	for index := range r.replicas {
		r.replicas[index].arrived.raise(key, row)
	}
}

func (r *run) switchOutage() {
	r.switching.Lock()
	defer r.switching.Unlock()
	ends := r.outage.Load()%2 == 1
	if ends {
		r.outage.Add(1)
	}
	if err := r.client.SetCurrent(ends); err != nil {
		r.fail("%v", err)
	}
	if !ends {
		r.outage.Add(1)
	}
}

func (r *run) work(random *rand.Rand) {
	for range steps {
		switch draw := random.IntN(2000); {
		case draw < 1400:
			r.read(random)
		case draw < 1750:
			r.database[random.IntN(len(keys))].Add(1)
		case draw < 1770:
			r.switchOutage()
		case draw < 1999:
			r.invalidate(random)
		default:
			r.replicas[random.IntN(2)].cache.Close()
		}
	}
}

func (r *run) run() {
	defer time.AfterFunc(deadline, func() { r.fail("a caller hangs") }).Stop()
	r.client = overlay.NewInMemoryClient()
	defer r.client.Close()
	for index := range r.replicas {
		r.replicas[index].cache = overlay.NewCache(r.client, "rows", r.load, overlay.WithLoadMany(r.loadMany), overlay.WithMaxEntries(2+index))
	}
	var working sync.WaitGroup
	for worker := range uint64(workers) {
		working.Go(func() { r.work(rand.New(rand.NewPCG(r.seed, worker))) })
	}
	working.Wait()
	close(r.ended)
	for index := range r.replicas {
		stats := r.replicas[index].cache.Stats()
		if stats.Hits+stats.Misses+stats.Bypassed != r.replicas[index].reads.Load() {
			r.fail("the counts don't add up to the reads")
		}
		count("bypassed", int(stats.Bypassed))
	}
}

func main() {
	first, firstErr := strconv.ParseUint(os.Args[1], 10, 64)
	end, endErr := strconv.ParseUint(os.Args[2], 10, 64)
	if err := errors.Join(firstErr, endErr); err != nil {
		log.Fatal(err)
	}
	// The seeds run together, since each spends most of its time behind loads that are stuck.
	var running sync.WaitGroup
	for seed := first; seed < end; seed++ {
		running.Go(func() { (&run{seed: seed, ended: make(chan struct{})}).run() })
	}
	running.Wait()
	situations.Lock()
	defer situations.Unlock()
	if err := json.NewEncoder(os.Stdout).Encode(situations.counts); err != nil {
		log.Fatal(err)
	}
}
