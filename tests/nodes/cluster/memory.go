// Holds as many MiB as its argument says, and opens subscriptions at its pod's sidecar until twenty are refused. It prints how
// many were accepted. Without an argument, it only waits.
package main

import (
	"bytes"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"
)

const (
	refusals         = 20
	maxSubscriptions = 3500
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// subscribe returns the connection of a new subscription, and the status of its answer.
func subscribe(token []byte) (net.Conn, string) {
	connection, err := net.Dial("tcp", strings.TrimPrefix(os.Getenv("OVERLAY_URL"), "http://"))
	check(err)
	_, err = fmt.Fprintf(connection, "GET /messages?topic=news HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer %s\r\n\r\n", token)
	check(err)
	start := make([]byte, len("HTTP/1.1 200"))
	_, err = io.ReadFull(connection, start)
	check(err)
	return connection, strings.TrimPrefix(string(start), "HTTP/1.1 ")
}

func main() {
	if len(os.Args) == 1 {
		time.Sleep(time.Hour)
		return
	}
	mebibytes, err := strconv.Atoi(os.Args[1])
	check(err)
	own := bytes.Repeat([]byte{1}, mebibytes<<20)
	token, err := os.ReadFile(os.Getenv("OVERLAY_TOKEN_FILE"))
	check(err)

	var open []net.Conn
	for refused := 0; refused < refusals && len(open) < maxSubscriptions; {
		switch connection, status := subscribe(bytes.TrimSpace(token)); status {
		case "200":
			open = append(open, connection)
		case "503":
			refused++
			check(connection.Close())
		default:
			log.Fatalf("a subscription got %s", status)
		}
	}
	fmt.Println(len(open))
	runtime.KeepAlive(own)
}
