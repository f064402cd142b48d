// Measures a burst of small events to three subscribers, through the library for Go and through JetStream. Run it with
// tests/bench bulk. tests/RESULTS.md has the method.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	eventCount      = 5000
	subscriberCount = 3
)

// An event takes about 64 bytes as JSON.
type event struct {
	Number int    `json:"number"`
	Table  string `json:"table"`
	Op     string `json:"op"`
	Tx     int    `json:"tx"`
}

// A row is one way to send the events. Its publish returns how many messages it has sent, once all are acknowledged.
type row struct {
	name    string
	servers []int
	publish func([]event) int
}

var (
	ctx = context.Background()
	// It gets a value whenever a subscriber has had all events of a round.
	complete = make(chan struct{}, subscriberCount)
)

// The servers end with this process.
func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func start(command *exec.Cmd) int {
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(command.Start())
	return command.Process.Pid
}

// newSubscriber returns a function that decodes each event, and checks that it is the next one.
func newSubscriber() func([]byte) {
	next := 0
	return func(data []byte) {
		var received event
		check(json.Unmarshal(data, &received))
		if received.Number != next {
			log.Panicf("event %d came in place of %d", received.Number, next)
		}
		if next = (next + 1) % eventCount; next == 0 {
			complete <- struct{}{}
		}
	}
}

// cpuTime adds up the CPU clocks of processes, which count nanoseconds.
func cpuTime(pids ...int) (total time.Duration) {
	for _, pid := range pids {
		var now unix.Timespec
		// This is how clock_getcpuclockid(3) makes the clock's id.
		check(unix.ClockGettime(int32(^pid<<3|2), &now))
		total += time.Duration(now.Nano())
	}
	return total
}

// measure returns the cells of one round.
func measure(r row) []float64 {
	events := make([]event, eventCount)
	for number := range events {
		events[number] = event{number, "products", "update", 123_456_789}
	}
	// The previous round must not count against a rate limit, or still use a processor.
	time.Sleep(time.Second)
	serversBefore := cpuTime(r.servers...)
	ownBefore := cpuTime(os.Getpid())
	began := time.Now()
	messages := r.publish(events)
	for range subscriberCount {
		select {
		case <-complete:
		case <-time.After(time.Minute):
			log.Panicf("%s: events are missing", r.name)
		}
	}
	elapsed := time.Since(began)
	// The third copy, and acknowledgements between the servers, may still be under way.
	time.Sleep(100 * time.Millisecond)
	perEvent := func(used time.Duration) float64 { return used.Seconds() * 1e6 / eventCount }
	servers := perEvent(cpuTime(r.servers...) - serversBefore)
	return []float64{float64(messages), elapsed.Seconds() * 1000, servers, perEvent(cpuTime(os.Getpid()) - ownBefore)}
}

func printTable(rows []row, rounds [][][]float64) {
	fmt.Println("| system | messages | ms until the last subscriber has all | CPU µs for each event: servers and sidecars | CPU µs for each event: clients |")
	fmt.Println("| --- | --- | --- | --- | --- |")
	for index, r := range rows {
		fmt.Print("| ", r.name)
		for column, digits := range []int{0, 0, 1, 1} {
			var figures []float64
			for _, cells := range rounds[index] {
				figures = append(figures, cells[column])
			}
			slices.Sort(figures)
			fmt.Printf(" | %.*f", digits, figures[len(figures)/2])
			if least, most := figures[0], figures[len(figures)-1]; least != most {
				fmt.Printf(" (%.*f–%.*f)", digits, least, digits, most)
			}
		}
		fmt.Println(" |")
	}
}

func main() {
	repeat := flag.Int("repeat", 15, "rounds, after one that warms up")
	flag.Parse()
	if *repeat < 1 || flag.NArg() > 0 {
		log.Fatal("usage: tests/bench bulk [--repeat N]")
	}
	folder := must(os.MkdirTemp("/dev/shm", "overlay-bulk-"))
	defer os.RemoveAll(folder)
	rows := append([]row{overlayRow(folder)}, jetStreamRows(folder)...)
	for _, r := range rows {
		measure(r)
	}
	rounds := make([][][]float64, len(rows))
	for round := range *repeat {
		for turn := range rows {
			index := (round + turn) % len(rows)
			rounds[index] = append(rounds[index], measure(rows[index]))
		}
	}
	printTable(rows, rounds)
}
