package mqsim

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/leaderepoch/epochtest"
)

// rec is a record of the model: who led when it was written, and a value that is unique in a run.
type rec struct {
	epoch int32
	value int64
}

// modelLog is a partition's log on a model disk.
type modelLog struct {
	start   int64
	deleted []rec // the records before start, for the checker; shared between logs
	recs    []rec
	synced  int64 // on disk below this offset
	epochs  epochtest.Log
	compaction
}

func (l *modelLog) end() int64 { return l.start + int64(len(l.recs)) }

func (l *modelLog) String() string {
	return fmt.Sprintf("offsets %d to %d, last epoch %d", l.start, l.end(), l.lastEpoch())
}

func (l *modelLog) lastEpoch() int32 { return l.epochs.EpochAt(l.end() - 1) }

func (l *modelLog) at(offset int64) rec { return l.recs[offset-l.start] }

func (l *modelLog) append(recs ...rec) {
	for _, r := range recs {
		l.epochs.Assign(r.epoch, l.end())
		l.recs = append(l.recs, r)
	}
	l.epochs.End = l.end()
}

// agrees says whether the log holds nothing else where the records of another one, which begins at 0, are.
func (l *modelLog) agrees(recs []rec) bool {
	if l.deletedOthers(recs) {
		return false
	}
	for o := l.start; o < min(l.end(), int64(len(recs))); o++ {
		if l.at(o) != recs[o] {
			return false
		}
	}
	return true
}

// deletedOthers says whether the log has deleted other records than those of another one, which begins at 0.
func (l *modelLog) deletedOthers(recs []rec) bool {
	n := min(len(l.deleted), len(recs))
	return n > 0 && l.deleted[n-1] != recs[n-1]
}

// origin is what precedes a log.
type origin struct {
	deleted []rec
	epoch   int32 // as far as the log knows
}

func (l *modelLog) origin() origin { return origin{l.deleted, l.epochs.EpochAt(l.start - 1)} }

func (l *modelLog) setOrigin(o origin) {
	l.deleted = o.deleted
	l.epochs.DeleteBefore(l.start)
	l.epochs.Cache = l.epochs.Cache.WithStartEpoch(o.epoch, l.start)
}

// read returns a copy of at most n records from offset on.
func (l *modelLog) read(offset int64, n int) []rec {
	if offset < l.start || offset > l.end() {
		return nil
	}
	from := l.recs[offset-l.start:]
	return slices.Clone(from[:min(n, len(from))])
}

func (l *modelLog) truncate(end int64) {
	l.compaction.truncateCompaction(end)
	l.recs = l.recs[:end-l.start]
	l.synced = min(l.synced, end)
	l.epochs.Cache = l.epochs.Cache.TruncateEnd(end)
	l.epochs.End = end
}

func (l *modelLog) reset(start, erased int64) {
	*l = modelLog{start: start, synced: start, erased: erased}
	l.epochs.End = start
}

func (l *modelLog) trim(start int64) {
	l.deleted = slices.Concat(l.deleted, l.recs[:start-l.start])
	l.recs = slices.Clone(l.recs[start-l.start:])
	l.start, l.synced = start, max(l.synced, start)
	l.epochs.DeleteBefore(start)
}

// loseFrom leaves what is below end; what a restart finds is all synced. The epochs are those of the records.
func (l *modelLog) loseFrom(end int64) {
	recs, start, origin := l.recs[:end-l.start], l.start, l.origin()
	*l = modelLog{start: start, compaction: l.compaction}
	l.setOrigin(origin)
	l.forget(end)
	l.epochs.End = start
	l.append(recs...)
	l.synced = l.end()
}

// disk is what a broker keeps when its process ends.
type disk struct {
	dir     zklayout.ID
	clean   bool // the last stop was a clean one, after a complete start
	logs    map[int32]*modelLog
	hw      map[int32]int64 // checkpointed high watermarks
	repairs map[int32]repairStage
}

func newDisk(rng *rand.Rand) *disk {
	return &disk{dir: zklayout.NewID(rng), logs: map[int32]*modelLog{}, hw: map[int32]int64{}, repairs: map[int32]repairStage{}}
}
