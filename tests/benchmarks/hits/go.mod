module overlay.rustyonions.io/tests/benchmarks/hits

go 1.23

require (
	github.com/hashicorp/golang-lru/v2 v2.0.7
	overlay.rustyonions.io/overlay v0.0.0
)

replace overlay.rustyonions.io/overlay => ../../../overlay-daemon/sdk/go
