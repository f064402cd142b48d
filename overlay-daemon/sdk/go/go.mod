module overlay.rustyonions.io/overlay

go 1.27

require github.com/segmentio/encoding v0.5.4

require (
	github.com/segmentio/asm v1.2.1 // indirect
	golang.org/x/sys v0.51.0 // indirect
)
