// Draws overlapping reads, loads, failures, cancellations and invalidations for two caches. test_seeded.py has the rules.
// A seed decides what each goroutine does, and the scheduler how they overlap.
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

type replica struct {
	cache             *overlay.Cache[int64]
	arrived, returned rows
	reads             atomic.Uint64
}

// A read is one call of Get. Its context takes it to the loader.
type read struct {
	replica *replica
	key     int
	// What its load does, and how often that yields first.
	fate      string
	yields    int
	cancel    context.CancelFunc
	hasLoaded bool
	err       error
	// It is closed when a load is stuck. The worker then goes on without it.
	stuck chan struct{}
}

type readKey struct{}

type run struct {
	seed     uint64
	database rows
	replicas [2]replica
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

func (r *run) load(ctx context.Context, key string) (int64, error) {
	own := ctx.Value(readKey{}).(*read)
	if keys[own.key] != key || own.hasLoaded {
		r.fail("a load has run for another caller, or twice")
	}
	own.hasLoaded = true
	row := r.database[own.key].Load()
	yield(own.yields)
	count(own.fate, 1)
	switch own.fate {
	case "failed":
		own.err = errors.New("no database")
	case "cancelled":
		own.cancel()
		own.err = ctx.Err()
	case "panicked":
		panic(own)
	case "stuck":
		close(own.stuck)
		<-r.ended
	case "reentered":
		r.get(&read{replica: own.replica, key: own.key, fate: "loaded"}, 0)
	}
	if row < own.replica.arrived[own.key].Load() {
		count("overtaken", 1)
	}
	r.successes.Add(1)
	return row, own.err
}

// get makes one read, and judges it. Unless patience is 0, the caller gives up after so many yields.
func (r *run) get(own *read, patience int) {
	ctx, cancel := context.WithCancel(context.WithValue(context.Background(), readKey{}, own))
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
	arrived := own.replica.arrived[own.key].Load()
	returned := own.replica.returned[own.key].Load()
	newest := r.database[own.key].Load()
	successes := r.successes.Load()
	own.replica.reads.Add(1)
	row, err := own.replica.cache.Get(ctx, keys[own.key])
	switch {
	case err != nil && err == own.err:
	case err != nil && err == ctx.Err():
		count("gave up", 1)
	case err != nil:
		r.fail("a read got an error that is not its own: %v", err)
	case row < arrived:
		r.fail("a read of %d got %d after the invalidation of %d", own.key, row, arrived)
	case row < returned:
		r.fail("a read of %d went back from %d to %d", own.key, returned, row)
	case !own.hasLoaded && successes == r.successes.Load():
		count("hit", 1)
	case !own.hasLoaded:
		count("shared", 1)
	}
	if err == nil {
		// No cache can tell which of two overlapping loads has read later, so rows written during this call don't count.
		own.replica.returned.raise(own.key, min(row, newest))
	}
}

func (r *run) read(random *rand.Rand) {
	own := &read{
		replica: &r.replicas[random.IntN(2)],
		key:     random.IntN(len(keys)),
		fate:    "loaded",
		yields:  random.IntN(20),
		stuck:   make(chan struct{}),
	}
	// Each of the last two can cost its waiters a second.
	switch draw := random.IntN(100); {
	case draw < 30:
		own.fate = []string{"failed", "cancelled", "panicked"}[draw%3]
	case draw < 32:
		own.fate = []string{"stuck", "reentered"}[draw%2]
	}
	patience := max(random.IntN(50)-40, 0)
	done := make(chan struct{})
	go func() { defer close(done); r.get(own, patience) }()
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
	if random.IntN(4) == 0 {
		err = writer.Clear(context.Background())
	} else {
		err = writer.Invalidate(context.Background(), keys[key])
	}
	if err != nil {
		r.fail("%v", err)
	}
	for index := range r.replicas {
		r.replicas[index].arrived.raise(key, row)
	}
}

func (r *run) work(random *rand.Rand) {
	for range steps {
		switch draw := random.IntN(2000); {
		case draw < 1400:
			r.read(random)
		case draw < 1750:
			r.database[random.IntN(len(keys))].Add(1)
		case draw < 1999:
			r.invalidate(random)
		default:
			r.replicas[random.IntN(2)].cache.Close()
		}
	}
}

func (r *run) run() {
	defer time.AfterFunc(deadline, func() { r.fail("a caller hangs") }).Stop()
	client := overlay.NewInMemoryClient()
	defer client.Close()
	for index := range r.replicas {
		r.replicas[index].cache = overlay.NewCache(client, "rows", r.load, overlay.WithMaxEntries(2+index))
	}
	var working sync.WaitGroup
	for worker := range uint64(workers) {
		working.Add(1)
		go func() { defer working.Done(); r.work(rand.New(rand.NewPCG(r.seed, worker))) }()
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
		running.Add(1)
		go func() { defer running.Done(); (&run{seed: seed, ended: make(chan struct{})}).run() }()
	}
	running.Wait()
	situations.Lock()
	defer situations.Unlock()
	if err := json.NewEncoder(os.Stdout).Encode(situations.counts); err != nil {
		log.Fatal(err)
	}
}
