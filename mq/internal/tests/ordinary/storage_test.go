//go:build integration

package ordinary_test

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

const (
	// storedBytesMax bounds a replica of a queue whose jobs are all finished and deleted. Each process that has sent to
	// it leaves about 900 bytes, and a rolling deploy has six.
	storedBytesMax = 6000
	// deletionWaitMax is how long after the load a replica may hold more.
	deletionWaitMax = 7 * time.Minute
	deletionPoll    = 10 * time.Second
)

// awaitDeletions waits until no replica of a queue exceeds storedBytesMax, or for deletionWaitMax. It returns the size
// of the largest.
func (d *day) awaitDeletions() int64 {
	topics := map[string]bool{}
	for _, queue := range must(d.running()[0].client.Queues(d.Context()))(d) {
		for _, topic := range queue.Topics {
			topics[topic] = true
		}
	}

	deadline := time.Now().Add(deletionWaitMax)
	for d.largestReplica(topics) > storedBytesMax && time.Now().Before(deadline) {
		testwait.Sleep(deletionPoll)
	}
	return d.largestReplica(topics)
}

func (d *day) largestReplica(topics map[string]bool) (bytes int64) {
	for _, p := range d.running() {
		for _, replica := range p.broker.Stats().Replicas {
			if topics[replica.Topic] {
				bytes = max(bytes, replica.Bytes)
			}
		}
	}
	return bytes
}
