package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"overlay.rustyonions.io/overlay"
)

const topic = "events"

// overlayRow starts three daemons with the default limits, and a sidecar for the publisher and for each subscriber.
func overlayRow(folder string) row {
	manifest := "apiVersion: overlay.rustyonions.io/v1alpha1\nkind: OverlayNode\nmetadata: {name: mesh}\n" +
		"spec:\n  readiness: {minPeers: 1}\n  sidecar:\n    applications:\n"
	for number := range subscriberCount + 1 {
		manifest += fmt.Sprintf("      - {serviceAccount: app-%d, publish: [%s], subscribe: [%[2]s]}\n", number, topic)
	}
	operator := exec.Command(os.Getenv("OVERLAY_PROGRAMS")+"/overlay-operator", "local", "-", "--output", "json", "--quiet")
	operator.Env = append(os.Environ(), "XDG_RUNTIME_DIR="+folder)
	operator.Stdin = strings.NewReader(manifest)
	operator.Stderr = os.Stderr
	output := must(operator.StdoutPipe())
	pid := start(operator)
	var ready struct {
		Sidecars []struct {
			URL       string
			TokenFile string `json:"token_file"`
		}
	}
	check(json.NewDecoder(output).Decode(&ready))

	var clients []*overlay.Client
	for _, sidecar := range ready.Sidecars {
		clients = append(clients, must(overlay.NewClient(overlay.WithURL(sidecar.URL), overlay.WithTokenFile(sidecar.TokenFile))))
	}
	for _, client := range clients[1:] {
		go read(must(client.Subscribe(ctx, []string{topic})))
	}
	servers := childrenOf(pid)
	if len(servers) != 3+len(clients) {
		log.Panicf("the operator has %d processes", len(servers))
	}
	return row{"overlay, with the library's publisher", servers, func(events []event) int { return publish(clients[0], events) }}
}

func read(subscription *overlay.Subscription) {
	receive := newSubscriber()
	for event, err := range subscription.Events(ctx) {
		check(err)
		// A gap panics.
		receive(event.(overlay.Message).Data)
	}
}

func publish(client *overlay.Client, events []event) (packs int) {
	publisher := client.Publisher(topic)
	receipts := make([]*overlay.Receipt, len(events))
	for index, each := range events {
		receipts[index] = must(publisher.Publish(ctx, each))
	}
	for _, receipt := range receipts {
		if strings.HasSuffix(must(receipt.Wait(ctx)), ".0") {
			packs++
		}
	}
	return packs
}

func childrenOf(pid int) (children []int) {
	for _, file := range must(filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))) {
		for _, child := range strings.Fields(string(must(os.ReadFile(file)))) {
			children = append(children, must(strconv.Atoi(child)))
		}
	}
	return children
}
