package overlay

import (
	"context"
	"iter"
	"sync"
	"time"
)

const (
	// The sidecar has 16 turns for all downloads of its pod.
	maxDownloads = 8
	// Larger downloads fill the link on their own.
	maxDownloadBytes = 1 << 20
	// A watch holds back the small values between large ones, too.
	maxBatchEntries = 256
)

// fits reports whether an entry may join a batch, whose large values are downloaded at once.
func fits(batch []entry, e *entry) bool {
	if len(batch) == maxBatchEntries {
		return false
	}
	if e.Object == "" {
		return true
	}
	downloads, size := 0, e.Size
	for index := range batch {
		if batch[index].Object != "" {
			downloads++
			size += batch[index].Size
		}
	}
	return downloads == 0 || (downloads < maxDownloads && size <= maxDownloadBytes)
}

// batches cuts the entries of large values into batches.
func batches(large []entry) iter.Seq[[]entry] {
	return func(yield func([]entry) bool) {
		first := 0
		for index := range large {
			if fits(large[first:index], &large[index]) {
				continue
			}
			if !yield(large[first:index]) {
				return
			}
			first = index
		}
		yield(large[first:])
	}
}

// A downloadResult is the answer for a key, or the error of its download.
type downloadResult struct {
	Answer
	err error
}

// download reads the keys of large values at once. They share a link, so unless ctx has a deadline, each has the time
// that all would have one after the other.
func (c *Client) download(ctx context.Context, large []entry, timeout time.Duration) map[string]*downloadResult {
	ctx, cancel := c.bound(ctx, timeout*time.Duration(len(large)))
	defer cancel()
	results := map[string]*downloadResult{}
	var reads sync.WaitGroup
	for index := range large {
		result := &downloadResult{}
		results[large[index].Key] = result
		reads.Go(func() { result.Answer, result.err = get(ctx, c.sendAlone, large[index].Key) })
	}
	reads.Wait()
	return results
}
