// Prints the messages of a topic, each once, and says when some were lost.
//
// It uses no library, because the tests of upgrades run it beside sidecars that are older than any library supports.
package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

var lastID string
var reason any    // why the subscription is not current
var seen []string // topic, source and id of the last messages, oldest first

// subscribe handles events until the response ends. It returns why, and how long to wait before the next request.
func subscribe(topic string) (time.Duration, error) {
	// The token is replaced before it expires, so read it for each request.
	token, err := os.ReadFile(os.Getenv("OVERLAY_TOKEN_FILE"))
	if err != nil {
		log.Fatal(err)
	}
	query := "/messages?topic=" + url.QueryEscape(topic)
	request, err := http.NewRequest(http.MethodGet, os.Getenv("OVERLAY_URL")+query, nil)
	if err != nil {
		log.Fatal(err)
	}
	request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	request.Header.Set("Accept", "text/event-stream")
	if lastID != "" {
		request.Header.Set("Last-Event-ID", lastID)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return time.Second, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(response.Body)
		seconds, err := strconv.Atoi(response.Header.Get("Retry-After"))
		if err != nil { // a retry is pointless
			log.Fatalf("%s %s", response.Status, body)
		}
		return time.Duration(seconds) * time.Second, fmt.Errorf("%s %s", response.Status, body)
	}
	log.Print("subscribed")
	return time.Second, read(response.Body)
}

func read(body io.Reader) error {
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, 8<<20) // a message has at most 1 MiB, and more as JSON
	event := map[string]string{}
	for lines.Scan() {
		if name, value, _ := strings.Cut(lines.Text(), ":"); name != "" {
			event[name] = strings.TrimPrefix(value, " ")
		} else if len(event) > 0 {
			handle(event)
			clear(event)
		}
	}
	return cmp.Or(lines.Err(), io.EOF)
}

func handle(event map[string]string) {
	lastID = cmp.Or(event["id"], lastID)
	var content struct {
		ID, Source, OverlayTopic, Detail string
		Data                             any
		Base64                           any `json:"data_base64"`
	}
	json.Unmarshal([]byte(event["data"]), &content)
	topic := content.OverlayTopic
	key := topic + " " + content.Source + " " + content.ID
	data, _ := content.Data.(map[string]any)
	switch {
	case event["event"] == "gap":
		fmt.Println("gap:", data["missed"], "or more messages were lost")
	case event["event"] == "position" && data["reason"] != reason:
		if reason = data["reason"]; reason != nil {
			log.Print("not current: ", reason)
		} else {
			log.Print("current again")
		}
	case event["event"] == "error":
		log.Print(content.Detail)
	case event["event"] == "" && content.ID != "" && !slices.Contains(seen, key):
		seen = append(seen[max(0, len(seen)-9_999):], key)
		fmt.Println(topic, cmp.Or(content.Base64, content.Data))
	}
}

func main() {
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM)
	go func() { <-stop; os.Exit(0) }()
	topic := cmp.Or(os.Getenv("TOPIC"), "news")
	for {
		wait, err := subscribe(topic)
		log.Printf("subscribing again in %v: %v", wait, err)
		time.Sleep(wait)
	}
}
