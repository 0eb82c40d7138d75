package sharepartition

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A member that is cut off believes in its lock for longer than its record is reserved.
func TestCancellationWaitsOutALostLock(t *testing.T) {
	const began, lockEnd = 100_000, 135_000
	set := &share.Settings{DeliveriesMax: 5, LocksMax: 10, LockDuration: 30_000, Overstay: 5000, Renew: true}
	meanwhile := map[string]func(p *Partition, now int64) *Partition{
		"nothing": func(p *Partition, _ int64) *Partition { return p },
		"a new leader": func(p *Partition, now int64) *Partition {
			change, _ := p.Change()
			return NewPartition(now, "q", set, new(share.State).WithChange(&change))
		},
		"a fetch": func(p *Partition, now int64) *Partition {
			f := Fetch{Holder: 2, Claimant: share.ClaimantOf("second"), Mode: share.StopAtSuspect, Now: now, Records: 1, Bytes: 1}
			p.Acquire(now, &f, oneBatch(1))
			return p
		},
	}
	for _, claimant := range []share.Claimant{share.AnyClaimant, share.ClaimantOf("first")} {
		for event, happen := range meanwhile {
			for _, now := range []int64{began + 1000, began + 6000, lockEnd} {
				t.Run(fmt.Sprint(claimant, "/", event, "/", now), func(t *testing.T) {
					p := NewPartition(began, "q", set, share.State{Next: 1, Recall: 1, Runs: []share.Run{{Claimant: claimant}}})
					p.Tick(now)
					p = happen(p, now)
					p.Leave(now, 2, true)
					p.Change()
					p.Saved(now)

					c := p.CancelKey(now, &KeyRecords{Own: intervals.Of(0, 1), ReadTo: 1}, nil)
					require.EqualValues(t, 1, c.Cancelled)
					if now < lockEnd {
						require.Equal(t, []int64{0}, c.Held)
						p.Tick(lockEnd - 1)
						require.True(t, p.MayStillStart(0))
						p.Tick(lockEnd)
					}
					require.False(t, p.MayStillStart(0))
					p.Change()
					p.Saved(lockEnd)
					require.EqualValues(t, 1, new(p.State()).FirstNeeded())
				})
			}
		}
	}
}
