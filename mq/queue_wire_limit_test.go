package mq

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFetchBeyondTheBoundKeepsItsFirstMessages(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		const fetched = 100
		q := t.queue(QueueConfig{Credit: fetched, IgnoreSuspects: true})
		t.c.unforwardedBytes.Add(1 << 30)
		keptOn := func(vivarium bool) int {
			s := &shareSession{r: &receiver{q: q, onVivarium: vivarium}}
			result := &fetchResult{leases: make([]lease, fetched)}
			s.limitUnforwardedLocked(result)
			require.Len(t, s.verdicts, fetched-len(result.leases), "the others are released")
			return len(result.leases)
		}

		require.Equal(t, smallFetchBytes/(leaseBytes+sizeBound(nil, nil, nil)), keptOn(true))
		require.Equal(t, fetched, keptOn(false), "Apache Kafka would count a release as a delivery")
	})
}
