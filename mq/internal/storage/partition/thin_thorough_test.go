package partition

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// walk makes a leader's thorough passes from the log's start to its end.
func (b *bench) walk(unneeded batch.Selection) {
	b.tb.Helper()
	for from := int64(0); from != ThinnedAll; {
		var err error
		from, err = b.Thinner.Begin(b.LEO, &eraseMeter{}).Thoroughly(from, unneeded)
		require.NoError(b.tb, err)
	}
}

// allBut selects the records that a check of their content does not keep.
func allBut(kept ...int64) batch.Selection {
	var keeps intervals.Set
	for _, offset := range kept {
		keeps = keeps.Append(offset, offset+1)
	}
	return batch.Selection{Candidates: intervals.From(0), Selects: func(r *batch.Record) bool { return !keeps.Contains(r.Offset) }}
}

func TestWalkRemovesSingleRecordsAndTheLastOne(t *testing.T) {
	for _, segmentBytes := range []int64{1 << 10, 1 << 20} {
		b := valuesLog(t, vfs.NewMem(), segmentBytes)
		b.walk(batch.Selection{Offsets: intervals.Of(70, 71).Append(199, 200)})
		b.eraseAll()
		require.Len(t, b.inFiles(200), 198)
		require.Equal(t, intervals.Of(70, 71).Append(199, 200), b.Thinner.Gaps())

		b.walk(allBut(3, 71, 150))
		b.eraseAll()
		require.Equal(t, []int64{3, 71, 150}, b.inFiles(200))
		require.NoError(t, b.Checkpoints.files.dropAll())
		b.reopen()
		require.EqualValues(t, 200, b.LEO())
	}
}

func TestWalkWithoutWorkWritesNothing(t *testing.T) {
	var changes atomic.Int64 // the log writes its manifest on another goroutine
	b := valuesLog(t, vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if op.Changes() {
			changes.Add(1)
		}
		return nil
	}), 4<<10)
	b.walk(allBut(3, 71, 150))
	before := changes.Load()
	b.walk(allBut(3, 71, 150))
	require.Equal(t, before, changes.Load())
}

func TestWalkThatMeetsABackupIsNotDone(t *testing.T) {
	b := valuesLog(t, vfs.NewMem(), 4<<10)
	budget := &eraseMeter{meanwhile: func() error {
		b.Pin()
		return nil
	}}
	for range 2 {
		next, err := b.Thinner.Begin(b.LEO, budget).Thoroughly(0, allBut(0))
		require.ErrorIs(t, err, ErrThinningInterrupted)
		require.Zero(t, next)
	}
	require.Len(t, b.committed(), 200)
}

func TestFollowerJudgesSingleRecordsItself(t *testing.T) {
	b := valuesLog(t, vfs.NewMem(), 1<<10)
	for more := true; more; {
		var err error
		more, err = b.Thinner.Begin(b.LEO, &eraseMeter{}).AsFollower(intervals.Of(2, 198), func() batch.Selection { return allBut(70, 190) })
		require.NoError(t, err)
	}
	b.eraseAll()
	require.Equal(t, []int64{0, 1, 70, 190, 198, 199}, b.inFiles(200))
}

func TestCopyIsDiscardedIfARemovedRecordIsNeededAgain(t *testing.T) {
	for name, finished := range map[string]batch.Selection{
		"by its content":              allBut(70),
		"inside the log's last batch": {Offsets: intervals.Of(0, 201)},
	} {
		t.Run(name, func(t *testing.T) {
			b := valuesLog(t, vfs.NewMem(), 1<<20)
			b.add(0, numbered(batch.NewSpec(), 200, 3))
			released := 0
			pass := b.Thinner.Begin(b.LEO, &eraseMeter{})
			pass.Recheck = func() (batch.Selection, func()) { return finished, func() { released++ } }

			_, err := pass.Thoroughly(0, allBut(0, 200))
			require.ErrorIs(t, err, ErrThinningInterrupted)
			require.Equal(t, 1, released)
			require.Len(t, b.committed(), 203)
		})
	}
}

// Followers would otherwise remove the new records that take those offsets.
func TestTruncationEndsTheReportedGaps(t *testing.T) {
	b := valuesLog(t, vfs.NewMem(), 1<<20)
	b.walk(batch.Selection{Offsets: intervals.Of(195, 198)})
	require.Equal(t, intervals.Of(195, 198), b.Thinner.Gaps())
	_, err := b.follow(1).TruncateTo(1, 190)
	require.NoError(t, err)
	require.Empty(t, b.Thinner.Gaps())
}
