package overlay

import (
	"strings"
	"time"
)

const (
	// The content type of the message by which a relay vouches that it has passed on every change of a database.
	heartbeatType = "application/vnd.rustyonions.overlay.heartbeat+json"
	// A heartbeat counts for so long.
	heartbeatLifetime = 5 * time.Second
)

func isHeartbeat(contentType string) bool {
	mediaType, _, _ := strings.Cut(contentType, ";")
	return strings.EqualFold(strings.TrimSpace(mediaType), heartbeatType)
}
