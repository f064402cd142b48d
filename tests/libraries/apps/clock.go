package main

import (
	"sync"
	"time"
	_ "unsafe"
)

//go:linkname comparing overlay.rustyonions.io/overlay.comparing
var comparing sync.Mutex

//go:linkname wallLead overlay.rustyonions.io/overlay.wallLead
var wallLead time.Duration

// moveWallClock moves the library's last reading of the wall clock the other way. No test can move Go's clock itself.
func moveWallClock(by time.Duration) {
	comparing.Lock()
	defer comparing.Unlock()
	wallLead -= by
}
