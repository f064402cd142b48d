package overlay

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// The sidecar sends a line at least each second. After so long without a byte, the connection ends.
	silence = 5 * time.Second
	// An event has at most 6 MiB.
	maxLineBytes = 8 << 20
	// Reading pauses while so much waits for the application.
	maxReadAhead = 1 << 20
)

// A socket is a TCP connection whose Read notes when it has found nothing to read.
type socket struct {
	net.Conn
	raw     syscall.RawConn
	emptyAt atomic.Int64
}

func dial(ctx context.Context, network, address string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: handshakeTimeout}
	conn, err := dialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	tcp, isTCP := conn.(*net.TCPConn)
	if !isTCP {
		return nil, errors.Join(errors.New("the connection is not TCP"), conn.Close())
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return &socket{Conn: conn, raw: raw}, nil
}

// stamp returns the last time at which the answer's socket was found empty.
func (r httpResponse) stamp() instant {
	conn := r.socket
	if secure, isSecure := conn.(*tls.Conn); isSecure {
		conn = secure.NetConn()
	}
	if s, isSocket := conn.(*socket); isSocket {
		return max(r.sentAt, instant(s.emptyAt.Load()))
	}
	return r.sentAt
}

// receive reads a streamed response ahead of the application, and stamps its lines. It returns once hangUp is called.
// The caller reads sleptBefore, because the machine may sleep before this goroutine first runs.
func receive(c *connection, answer httpResponse, sleptBefore time.Duration, hangUp func()) {
	defer answer.Body.Close()
	defer hangUp()
	timer := time.AfterFunc(silence, func() {
		c.end(errors.New("the sidecar is silent"))
		hangUp()
	})
	defer timer.Stop()
	lines := bufio.NewScanner(timedReader{answer.Body, timer})
	lines.Buffer(make([]byte, 32<<10), maxLineBytes)
	lines.Split(scanCompleteLines)
	for lines.Scan() {
		// The timer counts no sleep. These lines would renew the deadline before their doubt is handled.
		if slept()-sleptBefore >= silence {
			c.end(errors.New("the machine has slept"))
			return
		}
		c.push(bytes.Clone(lines.Bytes()), answer.stamp())
		c.waitForRoom(maxReadAhead)
	}
	c.end(cmp.Or(lines.Err(), errors.New("the sidecar has ended the response")))
}

// scanCompleteLines is like [bufio.ScanLines], but returns all lines that have arrived as one token.
func scanCompleteLines(data []byte, isAtEnd bool) (advance int, lines []byte, err error) {
	// Searching forwards is much faster, which counts while a long line arrives.
	if bytes.IndexByte(data, '\n') < 0 {
		return bufio.ScanLines(data, isAtEnd)
	}
	end := bytes.LastIndexByte(data, '\n') + 1
	return end, data[:end], nil
}

// A timedReader runs its timer only while it waits for bytes.
type timedReader struct {
	body  io.Reader
	timer *time.Timer
}

func (r timedReader) Read(buffer []byte) (int, error) {
	r.timer.Reset(silence)
	defer r.timer.Stop()
	return r.body.Read(buffer)
}
