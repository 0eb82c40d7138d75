//go:build integration

package repair

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

var (
	testKey   = logdir.Key{Topic: zklayout.ID{1}}
	errDamage = fmt.Errorf("%w: planted", partition.ErrCorrupt)
)

// testBroker is broker 1 with one replica, which has the offsets 0 to 2. It implements Session and Control.
type testBroker struct {
	*Repairer
	t         *testing.T
	dir       *logdir.Dir
	state     zklayout.PartitionState
	replica   *Replica // nil while it is closed
	condition Condition
	damaged   bool
	tails     []setaside.Tail
}

func withBroker(t *testing.T, state zklayout.PartitionState, fn func(t *testing.T, b *testBroker)) {
	synctest.Test(t, func(t *testing.T) {
		cfg := brokercfg.Config{BrokerID: 1, DataDir: "data", FS: vfs.NewMem()}.WithDefaults()
		dirs, err := logdir.Open(cfg.LogDirs(), rand.New(rand.NewPCG(1, 1)))
		require.NoError(t, err)
		dirs.PackWhen(func() bool { return false })

		b := &testBroker{t: t, dir: dirs.All()[0], state: state}
		b.Repairer = New(t.Context(), Config{
			Broker: &cfg, Dirs: dirs, Image: b.image, Session: func() Session { return b },
			Find: func(logdir.Key) *Replica { return b.replica }, AmendSoon: func() {}, ApplySoon: func() {},
		})
		b.open()
		defer func() {
			_, copying := b.table.all()
			closeFinished(copying, nil)
			b.close(testKey)
			require.NoError(t, dirs.Close(false))
		}()
		b.appendUpTo(3)
		fn(t, b)
	})
}

func following() zklayout.PartitionState {
	return zklayout.PartitionState{Leader: 2, ISR: []int32{1, 2}}
}

func (b *testBroker) Context() context.Context { return b.t.Context() }
func (b *testBroker) Dir() *logdir.Dir         { return b.dir }
func (b *testBroker) Condition() Condition     { return b.condition }
func (b *testBroker) SetDamaged(damaged bool)  { b.damaged = damaged }
func (b *testBroker) Pause() func()            { return func() {} }

func (b *testBroker) SetTailAside(_ setaside.Log, tail setaside.Tail) (int64, error) {
	b.tails = append(b.tails, tail)
	return tail.End, nil
}

func (b *testBroker) AmendState(_ context.Context, _ *metadata.Topic, _ int32, amend zksession.Amendment) (*zklayout.PartitionState, error) {
	next, changed := amend(b.state)
	if !changed {
		return nil, nil
	}
	b.state = next
	return &next, nil
}

func (b *testBroker) image() *metadata.Image {
	builder := metadata.NewBuilder()
	topic := zklayout.EncodeTopic(zklayout.Topic{ID: testKey.Topic, Replicas: [][]int32{{1, 2, 3}}})
	require.NoError(b.t, builder.Set(metadata.Node{Path: zklayout.TopicPath("t"), Data: topic}))
	require.NoError(b.t, builder.Set(metadata.Node{Path: zklayout.StatePath("t", 0), Data: zklayout.EncodeState(b.state)}))
	img, _ := builder.Image()
	img.Brokers = map[int32]*metadata.Broker{3: {}}
	return img
}

func (b *testBroker) open() {
	log, err := partition.Open(b.dir.LogConfig(testKey))
	require.NoError(b.t, err)
	require.NoError(b.t, log.Follow(0))
	mark, err := log.Integrity.Damage()
	require.NoError(b.t, err)
	b.replica = &Replica{Control: b, Topic: "t", Key: testKey, Log: log}
	b.damaged = b.Resume(b.replica, &replicastate.Log{}, mark)
}

func (b *testBroker) close(logdir.Key) {
	b.replica.Log.Abort()
	b.replica = nil
}

func (b *testBroker) batchAt(offset int64) []byte {
	var builder batch.Builder
	require.NoError(b.t, builder.Append(1, nil, []byte("payload"), nil))
	spec := batch.NewSpec()
	spec.BaseOffset, spec.LeaderEpoch = offset, 0
	return builder.Build(spec)
}

func (b *testBroker) appendUpTo(end int64) {
	log := b.replica.Log
	for log.LEO() < end {
		_, err := log.AppendAsFollower(0, b.batchAt(log.LEO()))
		require.NoError(b.t, err)
	}
	require.NoError(b.t, log.Flush())
}

// step does what a broker does for a repair: it amends the state, runs a round, and opens what was quarantined.
func (b *testBroker) step() {
	if amend := b.Due(b.image().Partition("t", 0), testKey); amend != nil {
		b.state, _ = amend(b.state)
	}
	b.runRound(b.table.all())
	b.QuarantineGranted(b.image(), map[string]struct{}{}, b.close)
	if b.replica == nil {
		b.open()
	}
}

func (b *testBroker) reportDamage() {
	require.True(b.t, b.Report(b.replica, errDamage))
	b.step()
}

func TestOldFilesStayUntilTheCopyIsVerified(t *testing.T) {
	withBroker(t, following(), func(t *testing.T, b *testBroker) {
		require.False(t, b.Report(b.replica, partition.ErrClosed))
		require.Zero(t, b.Stats())

		b.reportDamage()
		require.Equal(t, []int32{2}, b.state.ISR)
		require.Zero(t, b.replica.Log.LEO())

		b.appendUpTo(3)
		b.step()
		require.Equal(t, Stats{Repairing: 1}, b.Stats())
		require.True(t, b.dir.HasQuarantined(testKey))

		b.condition.Verified = true
		b.step()
		require.Equal(t, Stats{Completed: 1}, b.Stats())
		require.False(t, b.dir.HasQuarantined(testKey))
		require.Empty(t, b.tails)

		b.step()
		require.Empty(t, b.state.Damaged)
	})
}

func TestMissingRecordsAreSavedIfTheyMayBeAcknowledged(t *testing.T) {
	for name, c := range map[string]struct {
		highWatermark int64
		overruled     []int32
		saved         bool
	}{
		"above the high watermark": {highWatermark: 1},
		"below the high watermark": {highWatermark: 2, saved: true},
		"of an overruled replica":  {highWatermark: 1, overruled: []int32{1}, saved: true},
	} {
		withBroker(t, following(), func(t *testing.T, b *testBroker) {
			b.dir.KeepWatermark(testKey, c.highWatermark)
			b.reportDamage()
			b.appendUpTo(1)
			b.state.Overruled, b.condition.Verified = c.overruled, true
			b.step()

			var want []setaside.Tail
			if c.saved {
				want = []setaside.Tail{{Topic: testKey.Topic, From: 1, End: 3}}
			}
			require.Equal(t, want, b.tails, name)
			require.Equal(t, Stats{Completed: 1}, b.Stats(), name)
		})
	}
}

func TestRepairsTakeTurns(t *testing.T) {
	state := following()
	state.Damaged = []int32{3}
	withBroker(t, state, func(t *testing.T, b *testBroker) {
		b.reportDamage()
		require.Equal(t, Stats{Damaged: 1}, b.Stats())

		b.state.Damaged = []int32{1, 3}
		b.step()
		b.step()
		require.Equal(t, Stats{Repairing: 1}, b.Stats())
		require.Equal(t, []int32{1, 3}, b.state.Damaged)

		time.Sleep(stuckMax) // virtual
		b.step()
		require.Equal(t, []int32{3, 1}, b.state.Damaged, "a copy without progress passes the turn")
	})
}

func TestRestartResumesEachStage(t *testing.T) {
	withBroker(t, following(), func(t *testing.T, b *testBroker) {
		restart := func() {
			b.close(testKey)
			b.Repairer = New(t.Context(), b.cfg)
			b.open()
		}
		b.Report(b.replica, errDamage)
		restart()
		require.Equal(t, Stats{Damaged: 1}, b.Stats())

		b.step()
		b.state.Damaged = nil // as a broker of an earlier release would leave it
		restart()
		require.Equal(t, Stats{Repairing: 1}, b.Stats())
	})
}

func TestLastCopyStaysAndIsReadAgain(t *testing.T) {
	withBroker(t, zklayout.PartitionState{Leader: 1, ISR: []int32{1}}, func(t *testing.T, b *testBroker) {
		b.Report(b.replica, errors.Join(errDamage, syscall.EIO))
		b.step()
		require.True(t, b.damaged)
		require.EqualValues(t, 3, b.replica.Log.LEO())
		require.Contains(t, b.Fault(b.image().Partition("t", 0), testKey), "vivarium repair")

		time.Sleep(repairRetry) // virtual
		b.step()
		require.False(t, b.damaged)
		require.Zero(t, b.Stats())
	})
}

func TestPatchCountsOnceTheLeaderHasConfirmedIt(t *testing.T) {
	withBroker(t, following(), func(t *testing.T, b *testBroker) {
		fetch := func(code kerr.Code) []byte {
			response := kmsg.NewFetchResponseTopicPartition()
			response.ErrorCode = int16(code)
			b.replica.Patch(replicastate.FetchRequest{Offset: b.replica.Log.LEO()}, &response)
			return response.RecordBatches
		}
		b.reportDamage()
		b.appendUpTo(2)
		require.Empty(t, fetch(kerr.KafkaStorageError))
		b.step()
		require.Equal(t, b.batchAt(2), fetch(kerr.KafkaStorageError))

		b.appendUpTo(3)
		b.condition.Verified = true
		b.step()
		require.True(t, b.Pending(testKey))

		fetch(kerr.None)
		b.step()
		require.False(t, b.Pending(testKey))
	})
}

func TestScrubFindsDamageThatNobodyReads(t *testing.T) {
	withBroker(t, following(), func(t *testing.T, b *testBroker) {
		scrub := func() Stats {
			ctx, cancel := context.WithTimeout(t.Context(), 2*ScrubDelay)
			defer cancel()
			b.Scrub(ctx, b.dir, func() []*Replica { return []*Replica{b.replica} }, nil)
			return b.Stats()
		}
		stats := scrub()
		require.Zero(t, stats.Damaged)
		require.Positive(t, stats.ScrubbedBytes)

		disk, logDir := b.cfg.Broker.FS, path.Join(b.dir.PartitionDir(testKey), partition.LogDir)
		names, err := disk.ReadDir(logDir)
		require.NoError(t, err)
		segment := path.Join(logDir, names[slices.IndexFunc(names, func(name string) bool { return path.Ext(name) == ".seg" })])
		data, err := vfs.ReadFile(disk, segment, 1<<20)
		require.NoError(t, err)
		f, err := disk.OpenFile(segment, os.O_RDWR, 0)
		require.NoError(t, err)
		_, err = f.WriteAt([]byte("!"), int64(bytes.Index(data, []byte("payload"))))
		require.NoError(t, errors.Join(err, f.Close()))

		require.Equal(t, 1, scrub().Damaged)
	})
}

func TestCopiesMustFitTogether(t *testing.T) {
	const free = repairHeadroomBytes + 100
	dir, claims := &logdir.Dir{}, spaceClaims{claimed: map[*logdir.Dir]int64{}}
	require.True(t, claims.claim(dir, free, 60))
	require.False(t, claims.claim(dir, free, 41))
	require.True(t, claims.claim(dir, free, 40))
	require.True(t, claims.claim(dir, -1, 1<<40), "the free space is unknown")
}
