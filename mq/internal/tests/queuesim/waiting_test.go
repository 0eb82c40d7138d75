package queuesim

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// waitingState has n records that become due one by one, from the time 1000 on.
func waitingState(n int64) share.State {
	s := share.State{Next: n, Recall: n}
	for offset := range n {
		s.Runs = append(s.Runs, share.Run{First: offset, Last: offset, Count: 1, Due: 1000 + offset})
	}
	return s
}

func TestRuleWaitingRecordsCostANewOneNoTurn(t *testing.T) {
	for waiting, hasSpace := range map[int64]bool{200_000: true, share.PendingMax: false} {
		b := newBench(share.Settings{}, waitingState(waiting))
		b.log = make(topic, waiting)
		b.add(1, "")
		got, _ := b.fetch(share.StopAtSuspect, 8)
		require.Equal(t, hasSpace, len(got) == 1)
		require.Equal(t, !hasSpace, b.p.AtLimit())
		require.Len(t, b.accept(got...).Runs, len(got))

		b.p.Tick(1000)
		require.InDelta(t, 1750, b.p.WakeAt(), 250, "the retries of up to a second share a scan")
	}
}

func TestRuleALargeStateIsSeldomWrittenWhole(t *testing.T) {
	const jobs = 5000
	for waiting, slotsMax := range map[int64]uint64{20_000: 255, 200_000: 4095} {
		store, successor := sharepartition.NewStore(), sharepartition.NewStore()
		serve := func(c share.Call) (bytes int) {
			store.Serve(0, 1, &c)
			ready, _ := store.Ready()
			record := ready.Writes[0].Records[0]
			store.Written(ready.Writes[0].ID, 0, kerr.None)
			require.NoError(t, successor.Load(0, record.Key, record.Value))

			const slotAt = 20 // behind the format, an empty group and a partition
			slot, _ := binary.Uvarint(record.Key[slotAt:])
			require.LessOrEqual(t, slot, slotsMax)
			return len(record.Value)
		}

		serve(share.Call{Op: share.Claim, Owner: 1, End: waiting, State: waitingState(waiting)})
		written := 0
		for n := int64(1); n <= jobs; n++ {
			written += serve(share.Call{Op: share.Save, Owner: 1, Number: n, State: share.State{Next: waiting + n}})
		}
		require.Less(t, written/jobs, 1000)

		successor.Serve(0, 1, &share.Call{Op: share.List})
		ready, _ := successor.Ready()
		require.EqualValues(t, jobs, ready.Replies[0].Value.(share.Response).Progress[0].Finished)
	}
}

func TestRuleAStuckKeysIDsHoldUpNoOtherKey(t *testing.T) {
	b := newBench(share.Settings{Ordered: true, EntriesMax: 6, DuplicateWindow: 1000}, share.State{})
	for _, id := range "abcdeef" {
		b.add(1, "stuck", share.HeaderID, string(id))
	}
	b.add(1, "other", share.HeaderID, "x")
	for range 249_999 { // these copies fill the duplicate window, and push out all before their own first copy
		again := b.log[len(b.log)-1]
		again.Offset++
		b.log = append(b.log, again)
	}
	b.add(1, "last", share.HeaderID, "y")
	got, _ := b.fetch(share.StopAtSuspect, 8)
	require.Equal(t, []int64{0, 7, int64(len(b.log) - 1)}, got)

	var rest []int64
	for len(got) > 0 {
		b.accept(got...)
		got, _ = b.fetch(share.StopAtSuspect, 8)
		rest = append(rest, got...)
	}
	require.Equal(t, []int64{1, 2, 3, 4, 6}, rest, "the duplicate in the backlog is still known")
}
