package main

import (
	"sync"
	"time"
	"unsafe"
)

//go:linkname comparing overlay.rustyonions.io/overlay.comparing
var comparing sync.Mutex

//go:linkname origin overlay.rustyonions.io/overlay.origin
var origin time.Time

// moveWallClock moves the library's first reading of the wall clock the other way, and keeps its monotonic reading. No
// test can move Go's clock itself.
func moveWallClock(by time.Duration) {
	comparing.Lock()
	defer comparing.Unlock()
	// The first word of such a time.Time has the wall clock's seconds above 30 bits of nanoseconds.
	*(*int64)(unsafe.Pointer(&origin)) -= int64(by/time.Second) << 30
}
