// The worker for Go, which jobs.py describes. All clients deliver bytes, so no reader decodes the application's JSON.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"maps"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/expirable"
	"github.com/nats-io/nats.go"
	"github.com/redis/go-redis/v9"
	"overlay.rustyonions.io/overlay"
)

var ctx = context.Background()

type job struct {
	Op, System, Name, File    string
	Count, Lanes, Keys, Since int
	Addresses                 []address
}

type record struct {
	ID    int      `json:"id"`
	Name  string   `json:"name"`
	Price float64  `json:"price"`
	Tags  []string `json:"tags"`
	Note  string   `json:"note"`
}

// A system has no function for what it lacks.
type system struct {
	publish, set func(name string, data any)
	burst        func(topic string, data any, count int)
	subscribe    func(topic string)
	receive      func(count int)
	replay       func(topic string, count int)
	get          func(key string) []byte
	list, watch  func(prefix string) int
	openCache    func(topic string)
	cached       func(key string)
	invalidate   func(topic, key string)
	publisher    func(topic string) *overlay.Publisher
	follow       func(at address, j job, take func(body []byte) bool) follower
	// The feeder writes a key below a prefix, or a message that a replay finds.
	fill   func(prefix, key string, data any)
	append func(topic string, data any)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect(found, wanted int) {
	if found != wanted {
		log.Fatalf("found %d in place of %d", found, wanted)
	}
}

func encode(data any) []byte {
	if body, isBytes := data.([]byte); isBytes {
		return body
	}
	return must(json.Marshal(data))
}

func decode(body []byte) any {
	if body[0] != '{' {
		return body
	}
	var large struct {
		Items []record `json:"items"`
	}
	check(json.Unmarshal(body, &large))
	if large.Items != nil {
		return large
	}
	var small record
	check(json.Unmarshal(body, &small))
	return small
}

func newOverlay() system {
	client := must(overlay.NewClient())
	var subscription *overlay.Subscription
	var cache *overlay.Cache[string]
	publish := func(topic string, data any) { must(client.Publish(ctx, topic, data)) }
	receive := func(count int) {
		defer subscription.Close()
		for event, err := range subscription.Events(ctx) {
			if _, isMessage := must(event, err).(overlay.Message); isMessage {
				if count--; count == 0 {
					return
				}
			}
		}
	}
	return system{
		publish:   publish,
		append:    publish,
		publisher: func(topic string) *overlay.Publisher { return client.Publisher(topic) },
		follow:    followOverlay,
		burst: func(topic string, data any, count int) {
			publisher := client.Publisher(topic)
			for range count {
				must(publisher.Publish(ctx, data))
			}
			check(publisher.Close())
		},
		subscribe: func(topic string) { subscription = must(client.Subscribe(ctx, []string{topic})) },
		receive:   receive,
		replay: func(topic string, count int) {
			subscription = must(client.Subscribe(ctx, []string{topic}, overlay.Since(time.Hour)))
			receive(count)
		},
		set:  func(key string, data any) { must(client.Set(ctx, key, data, 0)) },
		fill: func(prefix, key string, data any) { must(client.Set(ctx, prefix+"/"+key, data, 0)) },
		get:  func(key string) []byte { return must(client.Get(ctx, key)).Value.Data },
		list: func(prefix string) int {
			patient, cancel := context.WithTimeout(ctx, 30*time.Second)
			defer cancel()
			return len(must(client.List(patient, []string{prefix + "/*"})).Values)
		},
		watch: func(prefix string) int {
			watch := must(client.Watch(ctx, []string{prefix + "/*"}))
			defer watch.Close()
			return len(watch.List().Values)
		},
		openCache: func(topic string) {
			if cache != nil {
				cache.Close()
			}
			cache = overlay.NewCache(client, topic, func(_ context.Context, key string) (string, error) { return key, nil })
			check(cache.WaitUntilCurrent(ctx))
		},
		cached:     func(key string) { must(cache.Get(ctx, key)) },
		invalidate: func(_, key string) { check(cache.Invalidate(ctx, key)) },
	}
}

func connectRedis() *redis.Client {
	return redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + os.Getenv("REDIS_PORT"), ReadTimeout: time.Minute})
}

// A prefix is a hash, a history is a stream, and the cache is golang-lru, which shares no loads. A subscriber
// drops its keys.
func newRedis() system {
	client := connectRedis()
	var channel, invalidations *redis.PubSub
	cache := expirable.NewLRU[string, string](10_000, nil, time.Hour)
	list := func(prefix string) int { return len(must(client.HGetAll(ctx, prefix).Result())) }
	return system{
		publish: func(topic string, data any) { check(client.Publish(ctx, topic, encode(data)).Err()) },
		append: func(topic string, data any) {
			check(client.XAdd(ctx, &redis.XAddArgs{Stream: topic, Values: []any{"data", encode(data)}}).Err())
		},
		burst: func(topic string, data any, count int) {
			pipeline := client.Pipeline()
			for range count {
				pipeline.Publish(ctx, topic, encode(data))
			}
			must(pipeline.Exec(ctx))
		},
		subscribe: func(topic string) {
			channel = client.Subscribe(ctx, topic)
			must(channel.Receive(ctx))
		},
		receive: func(count int) {
			for range count {
				must(channel.ReceiveMessage(ctx))
			}
			check(channel.Close())
		},
		replay: func(topic string, count int) { expect(len(must(client.XRange(ctx, topic, "-", "+").Result())), count) },
		set:    func(key string, data any) { check(client.Set(ctx, key, encode(data), 0).Err()) },
		fill:   func(prefix, key string, data any) { check(client.HSet(ctx, prefix, key, encode(data)).Err()) },
		get:    func(key string) []byte { return must(client.Get(ctx, key).Bytes()) },
		list:   list,
		watch:  list,
		openCache: func(topic string) {
			if invalidations != nil {
				check(invalidations.Close())
			}
			cache.Purge()
			invalidations = client.Subscribe(ctx, topic)
			must(invalidations.Receive(ctx))
			messages := invalidations.Channel()
			go func() {
				for message := range messages {
					cache.Remove(message.Payload)
				}
			}()
		},
		cached: func(key string) {
			if _, isCached := cache.Get(key); !isCached {
				cache.Add(key, key)
			}
		},
		invalidate: func(topic, key string) { check(client.Publish(ctx, topic, key).Err()) },
	}
}

// Its publish waits for JetStream's answer. Bursts and subscriptions use core NATS.
func newNats() system {
	client := must(nats.Connect("127.0.0.1:" + os.Getenv("NATS_PORT")))
	stream := must(client.JetStream(nats.MaxWait(30 * time.Second)))
	bucket := must(stream.KeyValue("values"))
	var subscription *nats.Subscription
	return system{
		publish: func(topic string, data any) { must(stream.Publish("stored."+topic, encode(data))) },
		burst: func(topic string, data any, count int) {
			for range count {
				check(client.Publish("plain."+topic, encode(data)))
			}
			check(client.Flush())
		},
		subscribe: func(topic string) {
			subscription = must(client.SubscribeSync("*." + topic))
			check(client.Flush())
		},
		receive: func(count int) {
			for range count {
				must(subscription.NextMsg(time.Minute))
			}
			check(subscription.Unsubscribe())
		},
		set:    func(key string, data any) { must(bucket.Put(key, encode(data))) },
		fill:   func(prefix, key string, data any) { must(bucket.Put(prefix+"."+key, encode(data))) },
		get:    func(key string) []byte { return must(bucket.Get(key)).Value() },
		follow: followNats,
		watch: func(prefix string) int {
			watcher := must(bucket.Watch(prefix + ".>"))
			values := map[string][]byte{}
			for entry := <-watcher.Updates(); entry != nil; entry = <-watcher.Updates() {
				values[entry.Key()] = entry.Value()
			}
			check(watcher.Stop())
			return len(values)
		},
	}
}

func repeat(j job, call func(number int)) {
	var lanes sync.WaitGroup
	for first := range j.Lanes {
		lanes.Go(func() {
			for number := first; number < j.Count; number += j.Lanes {
				call(number)
			}
		})
	}
	lanes.Wait()
}

func run(s system, j job, data any) {
	jobs := map[string]func(){
		"publish":    func() { repeat(j, func(int) { s.publish(j.Name, data) }) },
		"append":     func() { repeat(j, func(int) { s.append(j.Name, data) }) },
		"burst":      func() { s.burst(j.Name, data, j.Count) },
		"subscribe":  func() { s.subscribe(j.Name) },
		"receive":    func() { s.receive(j.Count) },
		"replay":     func() { s.replay(j.Name, j.Count) },
		"set":        func() { repeat(j, func(int) { s.set(j.Name, data) }) },
		"fill":       func() { repeat(j, func(number int) { s.fill(j.Name, strconv.Itoa(number), data) }) },
		"get":        func() { repeat(j, func(int) { s.get(j.Name) }) },
		"list":       func() { repeat(j, func(int) { expect(s.list(j.Name), j.Keys) }) },
		"watch":      func() { repeat(j, func(int) { expect(s.watch(j.Name), j.Keys) }) },
		"open-cache": func() { s.openCache(j.Name) },
		"miss":       func() { repeat(j, func(number int) { s.cached(strconv.Itoa(number)) }) },
		"invalidate": func() { repeat(j, func(int) { s.invalidate(j.Name, "7") }) },
	}
	maps.Copy(jobs, callJobs(s, j, data))
	jobs[j.Op]()
}

func main() {
	systems := map[string]func() system{
		"overlay":          sync.OnceValue(newOverlay),
		"redis":            sync.OnceValue(newRedis),
		"replicated-redis": sync.OnceValue(newReplicatedRedis),
		"nats":             sync.OnceValue(newNats),
	}
	// The first round of a row reads its file, and doesn't count.
	data := map[string]any{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var j job
		check(json.Unmarshal(lines.Bytes(), &j))
		if data[j.File] == nil {
			data[j.File] = decode(must(os.ReadFile(j.File)))
		}
		run(systems[j.System](), j, data[j.File])
		fmt.Println()
	}
}
