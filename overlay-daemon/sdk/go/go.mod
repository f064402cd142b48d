module overlay.rustyonions.io/overlay

go 1.23
