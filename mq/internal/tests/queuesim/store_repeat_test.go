package queuesim

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// The owner has its response already, so it does not notice that the write for a late copy of its call fails.
func TestRuleAFailedRepetitionLosesNoChange(t *testing.T) {
	const earlier = 10
	claim := share.Call{Op: share.Claim, Group: group, Owner: 1, End: 100}
	// Each change adds an unfinished record behind a finished one.
	save := func(number int64) share.Call {
		offset := 2*number - 1
		change := share.State{Next: offset + 1, Runs: []share.Run{{First: offset, Last: offset}}}
		return share.Call{Op: share.Save, Group: group, Owner: 1, Number: number, State: change}
	}
	for _, repeated := range []share.Call{save(earlier), claim} {
		store := sharepartition.NewStore()
		var compacted []fsm.Record
		serve := func(c share.Call, outcome kerr.Code) {
			store.Serve(0, 1, &c)
			rd, _ := store.Ready()
			write := rd.Writes[0]
			record := write.Records[0]
			if outcome == kerr.None {
				compacted = slices.DeleteFunc(compacted, func(old fsm.Record) bool { return slices.Equal(old.Key, record.Key) })
				compacted = append(compacted, record)
			}
			store.Written(write.ID, 0, outcome)
		}
		serve(claim, kerr.None)
		for i := range int64(earlier) {
			serve(save(i+1), kerr.None)
		}
		serve(repeated, kerr.CoordinatorNotAvailable)
		serve(save(earlier+1), kerr.None)

		next := sharepartition.NewStore()
		for _, record := range compacted {
			require.NoError(t, next.Load(0, record.Key, record.Value))
		}
		next.Serve(0, 1, &share.Call{Op: share.Read, Group: group})
		rd, _ := next.Ready()
		state := rd.Replies[0].Value.(share.Response).State
		assert.EqualValues(t, earlier+1, state.Pending(), "after the operation %d", repeated.Op)
	}
}
