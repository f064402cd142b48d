package overlay

import (
	"context"
	"fmt"
	"time"
)

const (
	// Shorter outages are not logged. A cache has one whenever it starts, or its sidecar restarts.
	lastingOutage    = 10 * time.Second
	checkOutageEvery = time.Second
)

// logOutages runs until the cache is closed. An outage that lasts gets one line, and another at its end.
func logOutages(lifetime context.Context, topic string, reasonNow func() string) {
	since := now()
	isLogged := false
	for pause(lifetime, checkOutageEvery); lifetime.Err() == nil; pause(lifetime, checkOutageEvery) {
		switch reason, at := reasonNow(), now(); {
		case reason == "":
			if isLogged {
				logWarning(fmt.Sprintf("the cache of %s is current again after %.0f s", topic, (at - since).Seconds()))
			}
			since = at
			isLogged = false
		case !isLogged && at-since >= lastingOutage:
			isLogged = true
			logWarning("the cache of " + topic + " is not current, so all reads go to its loader: " + reason)
		}
	}
}
