module overlay.rustyonions.io/examples

go 1.27

require overlay.rustyonions.io/overlay v0.0.0

require (
	github.com/segmentio/asm v1.2.1 // indirect
	github.com/segmentio/encoding v0.5.4 // indirect
	golang.org/x/sys v0.51.0 // indirect
)

replace overlay.rustyonions.io/overlay => ../../../../overlay-daemon/sdk/go
