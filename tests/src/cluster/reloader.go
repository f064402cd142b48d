// A program that reads /etc/app/conf at its start, on POST /reload and on SIGHUP, and prints each content that it has loaded.
//
// It refuses "refused". It accepts "unready" and then fails its probe, and it accepts "crash" and ends a second later. With the
// argument "job", it ends at once. Like nginx, it has a worker with its own name that must get no signal.
//
// It also refuses "only-N" unless the variable RELEASE is N, and "pair-N" unless /etc/other/conf has the same text. It accepts
// "hang", and then fails /live and ignores SIGTERM.
package main

import (
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

var isReady, isHanging atomic.Bool

func load() error {
	bytes, err := os.ReadFile("/etc/app/conf")
	if err != nil {
		return err
	}
	content := string(bytes)
	if strings.HasPrefix(content, "only-") && content != "only-"+os.Getenv("RELEASE") {
		return errors.New("it is for another release")
	}
	if other, _ := os.ReadFile("/etc/other/conf"); strings.HasPrefix(content, "pair-") && content != string(other) {
		return errors.New("the other file does not match")
	}
	isHanging.Store(content == "hang")
	switch content {
	case "hang":
		signal.Ignore(syscall.SIGTERM)
	case "refused":
		return errors.New("line 1 is wrong")
	case "crash":
		time.AfterFunc(time.Second, func() { os.Exit(1) })
	}
	isReady.Store(content != "unready")
	fmt.Println(content)
	return nil
}

func main() {
	role := os.Args[len(os.Args)-1]
	for role == "worker" {
		time.Sleep(time.Hour)
	}
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	if err := load(); err != nil {
		log.Fatal(err)
	}
	if role == "job" {
		return
	}
	go func() { log.Fatal("the worker has ended: ", exec.Command(os.Args[0], "worker").Run()) }()
	go func() {
		for range hangups {
			_ = load()
		}
	}()
	http.HandleFunc("/reload", func(out http.ResponseWriter, _ *http.Request) {
		if err := load(); err != nil {
			http.Error(out, err.Error(), http.StatusInternalServerError)
		}
	})
	http.HandleFunc("/ready", func(out http.ResponseWriter, _ *http.Request) {
		if !isReady.Load() {
			out.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	http.HandleFunc("/live", func(out http.ResponseWriter, _ *http.Request) {
		if isHanging.Load() {
			out.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	log.Fatal(http.ListenAndServe(":8080", nil))
}
