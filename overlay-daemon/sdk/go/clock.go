package overlay

// This file has a monotonic clock that also counts the time for which the machine has slept or was paused.
//
// That time shows as a jump of the wall clock. Reading both clocks would slow each cache hit down, so they are compared at
// most once in a millisecond. The monotonic clock runs for longer than that while a machine falls asleep and wakes.

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	compareEvery = time.Millisecond
	// The clocks are read one after the other, so their difference always varies a little.
	clockTolerance = time.Second
	// A stall between those reads would look like a sleep. So reads that take longer than this are repeated.
	maxStall = 100 * time.Millisecond
)

// An instant is a time on that clock. Unlike a [time.Time], it fits into an atomic, and takes one read of a clock.
type instant = time.Duration

var (
	origin = readClocks()
	// The monotonic time of the next comparison, and the time of all sleeps.
	compareAt, asleep atomic.Int64

	comparing sync.Mutex
	// How much further the wall clock had run than the monotonic one, at the last comparison.
	wallLead time.Duration
)

func now() instant {
	running := time.Since(origin)
	if running >= time.Duration(compareAt.Load()) {
		compareClocks()
	}
	return running + time.Duration(asleep.Load())
}

// slept returns the time of all sleeps so far.
func slept() time.Duration {
	now()
	return time.Duration(asleep.Load())
}

// readClocks returns both clocks at one moment. Even time.Now reads the wall clock first, and then the monotonic one.
func readClocks() time.Time {
	for {
		before := time.Now()
		if both := time.Now(); both.Sub(before) <= maxStall {
			return both
		}
	}
}

func compareClocks() {
	comparing.Lock()
	defer comparing.Unlock()
	both := readClocks()
	running := both.Sub(origin)
	// Round removes the monotonic reading.
	lead := both.Round(0).Sub(origin) - running
	if lead-wallLead > clockTolerance {
		asleep.Add(int64(lead - wallLead))
	}
	wallLead = lead
	compareAt.Store(int64(running + compareEvery))
}
