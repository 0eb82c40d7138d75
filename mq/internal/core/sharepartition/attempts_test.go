package sharepartition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

func TestRetryNowSparesTheDurableLockOfAnEarlierLeader(t *testing.T) {
	set := &share.Settings{}
	set.DurableLocks, set.LockDuration, set.DeliveriesMax, set.LocksMax = true, 1000, 5, 10
	p := NewPartition(0, "g", set, share.State{Next: 2, Recall: 2, Runs: []share.Run{{Count: 1, Due: 900}, {First: 1, Last: 1, Count: 1, Due: 5000}}})

	retried, _ := p.RetryNow(0, func(int64) bool { return true })
	require.EqualValues(t, 1, retried)
	require.Equal(t, []Attempt{{At: 900, Deliveries: 1}}, p.Retrying(0, 0, 10))
}

func TestRunningListsARecordThatIsReservedForItsHolder(t *testing.T) {
	const now = 70_000
	runs := []share.Run{{First: 0, Last: 0, Claimant: share.ClaimantOf("m")}, {First: 1, Last: 1, Claimant: share.AnyClaimant}}
	p := NewPartition(now, "q", &share.Settings{DeliveriesMax: 5, LockDuration: 30_000}, share.State{Next: 2, Recall: 2, Runs: runs})
	require.Equal(t, []Attempt{{Offset: 0, At: now, Deliveries: 1}}, p.Running(0, 9))
}
