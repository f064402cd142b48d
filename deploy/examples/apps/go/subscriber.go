//go:build ignore

// Prints the messages of a topic, each once, and says when some were lost or may be late.
package main

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"overlay.rustyonions.io/overlay"
)

// reportState prints each change of state. A sidecar that hangs sends no event, so the loop in main can't do that.
func reportState(subscription *overlay.Subscription) {
	previous := ""
	for range time.Tick(500 * time.Millisecond) {
		reason := subscription.Reason()
		if reason == previous {
			continue
		}
		if reason == "" {
			log.Print("current again")
		} else {
			log.Print("not current: ", reason)
		}
		previous = reason
	}
}

// decode returns a message's data as parsed JSON, as text, or else in Base64.
func decode(message overlay.Message) any {
	var parsed any
	if strings.Contains(message.ContentType, "json") && json.Unmarshal(message.Data, &parsed) == nil {
		return parsed
	}
	if utf8.Valid(message.Data) {
		return string(message.Data)
	}
	return base64.StdEncoding.EncodeToString(message.Data)
}

func main() {
	if os.Getenv("OVERLAY_URL") == "" {
		log.Fatal("OVERLAY_URL is not set: paste the export line of `overlay-operator local`, or give the pod a sidecar")
	}
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM)
	go func() { <-stop; os.Exit(0) }()

	client, err := overlay.NewClient()
	if err != nil {
		log.Fatal(err)
	}
	// The subscription reconnects, resumes, skips duplicates and unpacks packs.
	ctx := context.Background()
	subscription, err := client.Subscribe(ctx, []string{cmp.Or(os.Getenv("TOPIC"), "news")})
	if err != nil {
		log.Fatal(err)
	}
	log.Print("subscribed")
	go reportState(subscription)
	for event, err := range subscription.Events(ctx) {
		if err != nil {
			log.Fatal(err)
		}
		switch event := event.(type) {
		case overlay.Gap:
			fmt.Println("gap:", event.Missed, "or more messages were lost")
		case overlay.Message:
			fmt.Println(event.Topic, decode(event))
		}
	}
}
