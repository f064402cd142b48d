package main

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	singleSubject = "events.single"
	packedSubject = "events.packed"
	eventsInPack  = 1000
)

// jetStreamRows starts three servers with a stream that each has in memory, and a subscriber at each server.
func jetStreamRows(folder string) []row {
	addresses := freeAddresses(2 * subscriberCount)
	clientAddresses, routes := addresses[:subscriberCount], addresses[subscriberCount:]
	var servers []int
	for number, address := range clientAddresses {
		_, port, _ := net.SplitHostPort(address)
		arguments := fmt.Sprintf("-a 127.0.0.1 -p %s -n s%d -js -sd %s/%[2]d --cluster_name c --cluster nats://%[4]s --routes nats://%s",
			port, number, folder, routes[number], strings.Join(routes, ",nats://"))
		servers = append(servers, start(exec.Command(os.Getenv("OVERLAY_BENCH_NATS"), strings.Fields(arguments)...)))
	}
	connect := func(address string) jetstream.JetStream {
		connection := eventually(func() (*nats.Conn, error) { return nats.Connect(address) })
		return must(jetstream.New(connection, jetstream.WithPublishAsyncMaxPending(eventCount+1)))
	}

	config := jetstream.StreamConfig{Name: "events", Subjects: []string{"events.*"}, Replicas: 3, Storage: jetstream.MemoryStorage, MaxMsgs: 65_536}
	admin := connect(clientAddresses[0])
	stream := eventually(func() (jetstream.Stream, error) { return admin.CreateStream(ctx, config) })
	for _, address := range clientAddresses {
		subscribe(connect(address), config.Name)
	}
	// The publisher is at the stream's leader, which saves it a hop.
	leader := must(stream.Info(ctx)).Cluster.Leader
	publisher := connect(clientAddresses[leader[1]-'0'])
	return []row{
		{"JetStream, a message for each event", servers, func(events []event) int {
			return publishAll(publisher, singleSubject, events)
		}},
		{"JetStream, packed by the application", servers, func(events []event) int {
			return publishAll(publisher, packedSubject, slices.Collect(slices.Chunk(events, eventsInPack)))
		}},
	}
}

func subscribe(client jetstream.JetStream, stream string) {
	consumer := eventually(func() (jetstream.Consumer, error) {
		return client.OrderedConsumer(ctx, stream, jetstream.OrderedConsumerConfig{})
	})
	receive := newSubscriber()
	must(consumer.Consume(func(message jetstream.Msg) {
		if message.Subject() == singleSubject {
			receive(message.Data())
			return
		}
		var pack []json.RawMessage
		check(json.Unmarshal(message.Data(), &pack))
		for _, data := range pack {
			receive(data)
		}
	}, jetstream.PullMaxMessages(2*eventCount)))
}

// publishAll sends all messages before it waits for the first acknowledgement.
func publishAll[T any](client jetstream.JetStream, subject string, messages []T) int {
	answers := make([]jetstream.PubAckFuture, len(messages))
	for index, message := range messages {
		answers[index] = must(client.PublishAsync(subject, must(json.Marshal(message))))
	}
	for _, answer := range answers {
		select {
		case <-answer.Ok():
		case err := <-answer.Err():
			check(err)
		}
	}
	return len(messages)
}

// eventually waits for servers that are still starting, or have no leader yet.
func eventually[T any](try func() (T, error)) T {
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(250 * time.Millisecond) {
		if value, err := try(); err == nil {
			return value
		}
	}
	return must(try())
}

func freeAddresses(count int) (addresses []string) {
	for range count {
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses
}
