//go:build integration

package health

import (
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/core/leaderepoch/epochtest"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// fixedView is the view of a broker without a session.
type fixedView struct{ img *metadata.Image }

func (v fixedView) Image() *metadata.Image    { return v.img }
func (fixedView) Session() *zksession.Session { return nil }

type testReplica struct {
	key    logdir.Key
	dir    *logdir.Dir
	core   *replicastate.Replica
	visits int
}

func (p *testReplica) Key() logdir.Key  { return p.key }
func (p *testReplica) Dir() *logdir.Dir { return p.dir }

func (p *testReplica) WithCore(fn func(*replicastate.Replica)) {
	p.visits++
	fn(p.core)
}

// testBroker has two data directories, and a leader in each. The leader in the directory "bad" has the topic id 1.
type testBroker struct {
	*Watchdog
	img                       *metadata.Image
	good, bad                 *testReplica
	hangs, slow               atomic.Bool
	now, resumed, disconnects int
}

func withBroker(t *testing.T, fn func(t *testing.T, b *testBroker)) {
	synctest.Test(t, func(t *testing.T) {
		b := &testBroker{img: imageOf(nil)}
		disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			for op.Kind == vfs.OpSync && strings.HasPrefix(op.Name, "bad") && b.hangs.Load() {
				time.Sleep(Tick) // virtual
			}
			if op.Kind == vfs.OpSync && strings.HasPrefix(op.Name, "bad") && b.slow.Load() {
				time.Sleep(3 * Tick) // virtual
			}
			return nil
		})
		cfg := brokercfg.Config{BrokerID: 1, DataDir: "good", ExtraDataDirs: []string{"bad"}, FS: disk}.WithDefaults()
		cfg.LogDirStallTimeout = 10 * Tick
		dirs, err := logdir.Open(cfg.LogDirs(), rand.New(rand.NewPCG(1, 1)))
		require.NoError(t, err)

		leaderIn := func(dir byte) *testReplica {
			core := replicastate.New(replicastate.Config{Broker: 1, Replicas: []int32{1, 2}}, replicastate.Log{}, &epochtest.Log{})
			core.SetState(zklayout.PartitionState{Leader: 1, ISR: []int32{1, 2}}, 0)
			return &testReplica{key: logdir.Key{Topic: zklayout.ID{dir}}, dir: dirs.All()[dir], core: core}
		}
		b.good, b.bad = leaderIn(0), leaderIn(1)

		var wg sync.WaitGroup
		b.Watchdog = New(t.Context(), Config{
			Broker: &cfg, Dirs: dirs, View: fixedView{b.img}, Go: wg.Go,
			Replicas:    func() []Replica { return []Replica{b.good, b.bad} },
			Fetchers:    func(dst []Fetcher) []Fetcher { return dst },
			DiskResumed: func() { b.resumed++ }, Disconnect: func() { b.disconnects++ },
		})
		defer func() {
			b.hangs.Store(false)
			wg.Wait()
			require.NoError(t, dirs.Close(false))
		}()
		fn(t, b)
	})
}

func (b *testBroker) run(ticks int) {
	for range ticks {
		time.Sleep(Tick) // virtual
		b.now++
		b.Check(b.now)
	}
}

func (b *testBroker) stall() {
	b.hangs.Store(true)
	b.bad.dir.TestSoon()
	b.run(100)
}

func TestBrokerIsSickWhileADiskStalls(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.run(100)
		require.Zero(t, b.good.visits, "a healthy broker visits no replica")

		b.stall()
		require.Contains(t, b.Sickness(), "bad is on a stalled disk")

		b.hangs.Store(false)
		b.run(100)
		require.Empty(t, b.Sickness())
		require.EqualValues(t, 1, b.Resignations())
		require.Equal(t, 1, b.resumed)
	})
}

func TestPastStallIsAFaultOnlyBesideAHealthyBroker(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		othersReport := func(second, third zklayout.DiskFault) {
			b.img.Diagnosis = zklayout.Diagnose(map[int32]zklayout.Report{2: {Disk: second}, 3: {Disk: third}}, map[int32]int64{2: 0, 3: 0})
		}
		b.stall()
		b.img.Brokers = map[int32]*metadata.Broker{1: {}, 2: {}, 3: {}}
		othersReport(zklayout.DiskStalled, zklayout.DiskStalled)
		require.NotEmpty(t, b.Fault(), "the disk hangs now")
		require.Empty(t, b.PastStall())

		b.img.Brokers = map[int32]*metadata.Broker{1: {}}
		b.hangs.Store(false)
		for b.bad.dir.Condition() != "" {
			b.run(1)
		}
		require.Contains(t, b.PastStall(), "bad is on a stalled disk")
		require.Empty(t, b.Fault(), "the only broker")

		b.img.Brokers = map[int32]*metadata.Broker{1: {}, 2: {}, 3: {}}
		othersReport(zklayout.DiskStalled, zklayout.DiskFull)
		require.Empty(t, b.Fault())
		othersReport(zklayout.DiskStalled, "")
		require.NotEmpty(t, b.Fault())
	})
}

func TestDiskThatStaysSlowIsReportedWithoutAResignation(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		writeFor := func(seconds int) {
			for range seconds {
				b.good.dir.ProbeSoon()
				b.bad.dir.ProbeSoon()
				b.run(Ticks(time.Second))
			}
		}
		b.slow.Store(true)
		writeFor(45)
		b.slow.Store(false)
		writeFor(25)
		b.slow.Store(true)
		writeFor(45)
		require.Empty(t, b.SlowDisks(), "two bursts")

		writeFor(25)
		require.Len(t, b.SlowDisks(), 1)
		require.Contains(t, b.SlowDisks()[0], "bad is on a slow disk: a sync takes 300ms")
		require.Zero(t, b.Resignations())

		b.slow.Store(false)
		writeFor(20)
		require.Empty(t, b.SlowDisks())
	})
}

func TestStallAffectsAllPartitionsOnceItBlocksAnImage(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.stall()
		b.BeginApply(int64(b.now))
		b.run(stuckTicks)
		require.Equal(t, map[zklayout.ID][]int32{{1}: {0}}, b.affectedPartitions())

		b.run(1)
		require.Nil(t, b.affectedPartitions())
	})
}

func TestClientsAreDisconnectedOnceWhenAHungLeaderIsSuspended(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.stall()
		require.Zero(t, b.disconnects)

		b.img.Tombstones = map[zklayout.ID]*metadata.Tombstone{{1}: {}}
		b.run(4 * visitTicks)
		require.True(t, b.bad.core.Suspended())
		require.False(t, b.good.core.Suspended())
		require.Equal(t, 1, b.disconnects)
	})
}
