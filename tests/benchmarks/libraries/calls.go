// The jobs of calls.py, and the clients that only they need.

package main

import (
	"bytes"
	"log"
	"runtime"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/redis/go-redis/v9"
	"overlay.rustyonions.io/overlay"
)

type address struct {
	URL       string
	TokenFile string `json:"token_file"`
}

type numbered struct {
	N   int    `json:"n"`
	Pad string `json:"pad"`
}

// A follower is an open subscription. Its read returns once its function take has returned true.
type follower struct{ read, close func() }

var followers []follower

// numberOf checks the size of a record, and returns its number.
func numberOf(body, pad []byte) int {
	digits, rest, _ := bytes.Cut(bytes.TrimPrefix(body, []byte(`{"n":`)), []byte(","))
	expect(len(rest), len(`"pad":""}`)+len(pad))
	return must(strconv.Atoi(string(digits)))
}

// tally returns a function that checks each message, and reports whether it was the last.
func tally(count int, pad []byte) func(body []byte) bool {
	seen := make([]bool, count)
	return func(body []byte) bool {
		number := numberOf(body, pad)
		if seen[number] {
			log.Fatalf("message %d has come twice", number)
		}
		seen[number] = true
		count--
		return count == 0
	}
}

// below returns the job's keys or topics.
func below(j job) []string {
	names := make([]string, j.Keys)
	for index := range names {
		names[index] = j.Name + "." + strconv.Itoa(index)
	}
	return names
}

func callJobs(s system, j job, data any) map[string]func() {
	pad, _ := data.([]byte)
	writeEach := func(write func(name string, data any)) {
		names := below(j)
		text := string(pad)
		repeat(j, func(number int) { write(names[number%j.Keys], numbered{number, text}) })
	}
	return map[string]func(){
		"get-each": func() {
			keys := below(j)
			repeat(j, func(number int) { expect(numberOf(s.get(keys[number%j.Keys]), pad), number%j.Keys) })
		},
		"set-each":     func() { writeEach(s.set) },
		"publish-each": func() { writeEach(s.publish) },
		"publisher-each": func() {
			publishers := map[string]*overlay.Publisher{}
			for _, topic := range below(j) {
				publishers[topic] = s.publisher(topic)
			}
			writeEach(func(topic string, data any) { must(must(publishers[topic].Publish(ctx, data)).Wait(ctx)) })
			for _, publisher := range publishers {
				check(publisher.Close())
			}
		},
		"follow": func() {
			for _, at := range j.Addresses {
				followers = append(followers, s.follow(at, j, tally(j.Count, pad)))
			}
		},
		"collect": func() {
			repeat(job{Count: len(followers), Lanes: len(followers)}, func(index int) { followers[index].read() })
		},
		"unfollow": func() {
			for _, each := range followers {
				each.close()
			}
			followers = nil
		},
	}
}

func followOverlay(at address, j job, take func([]byte) bool) follower {
	client := must(overlay.NewClient(overlay.WithURL(at.URL), overlay.WithTokenFile(at.TokenFile)))
	var options []overlay.SubscribeOption
	if j.Since > 0 {
		options = append(options, overlay.Since(time.Duration(j.Since)*time.Millisecond))
	}
	subscription := must(client.Subscribe(ctx, []string{j.Name + ".*"}, options...))
	read := func() {
		for event, err := range subscription.Events(ctx) {
			message, isMessage := must(event, err).(overlay.Message)
			if !isMessage {
				log.Fatalf("a subscriber has got %#v", event)
			}
			if take(message.Data) {
				return
			}
		}
	}
	return follower{read, func() { client.Close() }}
}

// The topics are new, so a consumer of all their messages serves both a replay and a live subscriber.
func followNats(at address, j job, take func([]byte) bool) follower {
	client := must(nats.Connect(at.URL))
	complete := make(chan struct{})
	handle := func(message *nats.Msg) {
		if take(message.Data) {
			close(complete)
		}
	}
	stream := must(client.JetStream(nats.MaxWait(30 * time.Second)))
	subscription := must(stream.Subscribe("stored."+j.Name+".*", handle, nats.OrderedConsumer(), nats.BindStream("stored")))
	return follower{
		read: func() { <-complete },
		close: func() {
			check(subscription.Unsubscribe())
			client.Close()
		},
	}
}

func followRedis(at address, j job, take func([]byte) bool) follower {
	client := redis.NewClient(must(redis.ParseURL(at.URL)))
	check(client.Ping(ctx).Err())
	topics := below(j)
	// The topics, and then the last id of each.
	streams := slices.Concat(topics, slices.Repeat([]string{"0"}, len(topics)))
	read := func() {
		for {
			for _, stream := range must(client.XRead(ctx, &redis.XReadArgs{Streams: streams, Count: 1000}).Result()) {
				for _, message := range stream.Messages {
					if take([]byte(message.Values["data"].(string))) {
						return
					}
				}
				streams[len(topics)+slices.Index(topics, stream.Stream)] = stream.Messages[len(stream.Messages)-1].ID
			}
		}
	}
	return follower{read, func() { check(client.Close()) }}
}

// Reads use go-redis' automatic pipelines. Those would send WAIT on another connection, where it confirms nothing.
func newReplicatedRedis() system {
	client := connectRedis()
	reads := must(client.AutoPipeline())
	writes := make(chan write, 256)
	go confirmWrites(client, writes)
	confirmed := func(command ...any) {
		done := make(chan struct{})
		writes <- write{command, done}
		<-done
	}
	return system{
		publish: func(topic string, data any) { confirmed("XADD", topic, "*", "data", encode(data)) },
		set:     func(key string, data any) { confirmed("SET", key, encode(data)) },
		get:     func(key string) []byte { return must(reads.Get(ctx, key).Bytes()) },
		follow:  followRedis,
	}
}

type write struct {
	command []any
	done    chan struct{}
}

// confirmWrites sends all waiting writes in one pipeline, with one WAIT.
func confirmWrites(client *redis.Client, writes chan write) {
	for first := range writes {
		// The callers that were just answered call again first.
		for waiting := -1; waiting < len(writes); runtime.Gosched() {
			waiting = len(writes)
		}
		batch := []write{first}
		for range len(writes) {
			batch = append(batch, <-writes)
		}
		pipeline := client.Pipeline()
		for _, each := range batch {
			pipeline.Do(ctx, each.command...)
		}
		pipeline.Do(ctx, "WAIT", 1, 0)
		must(pipeline.Exec(ctx))
		for _, each := range batch {
			close(each.done)
		}
	}
}
