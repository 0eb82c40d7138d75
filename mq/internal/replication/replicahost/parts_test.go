//go:build integration

package replicahost

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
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
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/replication/repair"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// bareReplica returns a replica of broker 1 that has a core, and no log.
func bareReplica(log replicastate.Log) *Replica {
	p := &Replica{shared: &services{self: 1}, topic: "t", key: logdir.Key{Topic: zklayout.ID{1}}}
	p.mu.core = replicastate.New(replicastate.Config{Broker: 1, Replicas: []int32{1, 2}}, log, &epochtest.Log{})
	return p
}

func TestFailedLeaderReopensAfterItsEpochHasEnded(t *testing.T) {
	for _, isr := range [][]int32{{1}, {1, 2}} {
		p, state := bareReplica(replicastate.Log{}), zklayout.PartitionState{Leader: 1, LeaderEpoch: 4, ISR: isr}
		p.mu.core.SetState(state, 0)
		p.mu.core.Fail()
		require.False(t, p.partitionHasMovedOn(&metadata.Partition{State: state}))

		state, changed := p.endEpoch(state)
		require.True(t, changed)
		require.Empty(t, state.Untrusted)
		require.True(t, p.partitionHasMovedOn(&metadata.Partition{State: state}))

		state.ISR = []int32{1, 2}
		require.False(t, p.partitionHasMovedOn(&metadata.Partition{State: state}), "it may come back without its tail")
	}
}

func TestHoldEndsWithItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hold appendHold
		began, expired := time.Now(), hold.begin(time.Second)
		require.Nil(t, hold.begin(time.Hour))
		hold.wait()
		require.Equal(t, time.Second, time.Since(began))

		next := hold.begin(time.Hour)
		require.False(t, expired())
		require.True(t, next(), "a late release does not end the next hold")
	})
}

func TestForgottenTopicStaysKnownAfterItsDeletion(t *testing.T) {
	id, img := zklayout.ID{1}, &metadata.Image{}
	forgotten := forgottenTopics{image: func() *metadata.Image { return img }}
	forgotten.set([]logdir.Forgotten{{ID: id, Partitions: 1}})
	require.Len(t, forgotten.current(), 1)

	img.Tombstones = map[zklayout.ID]*metadata.Tombstone{id: {}}
	require.Empty(t, forgotten.current())
	img.Tombstones = nil
	require.Empty(t, forgotten.current())
}

// twoDirs returns an env with two data directories and an empty image, and a registry with p in the first directory.
func twoDirs(t *testing.T, p *Replica) (env, *registry) { return twoDirsOn(t, vfs.NewMem(), p) }

func twoDirsOn(t *testing.T, fsys vfs.FS, p *Replica) (env, *registry) {
	cfg := brokercfg.Config{BrokerID: 1, DataDir: "a", ExtraDataDirs: []string{"b"}, FS: fsys}.WithDefaults()
	dirs, err := logdir.Open(cfg.LogDirs(), rand.New(rand.NewPCG(1, 1)))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, dirs.Close(false)) })

	replicas := newRegistry()
	replicas.add(p)
	p.dir.Store(dirs.All()[0])
	view := zksession.NewView(t.Context(), zksession.Config{Broker: &cfg})
	return env{ctx: t.Context(), cfg: &cfg, self: 1, log: cfg.Logger, dirs: dirs, view: view}, replicas
}

func TestMoveBackCancelsAMove(t *testing.T) {
	p := bareReplica(replicastate.Log{})
	e, replicas := twoDirs(t, p)
	home, other := e.dirs.All()[0], e.dirs.All()[1]
	moves := mover{env: e, replicas: replicas, lock: make(chan struct{}, 1)}
	require.NoError(t, errors.Join(moves.moveTo(p, other), moves.moveTo(p, other)))
	require.Len(t, moves.all(), 1)
	require.Equal(t, logdir.StageFuture, other.Staged()[p.key])

	m := moves.of(p.key)
	require.NoError(t, moves.moveTo(p, home))
	require.ErrorIs(t, moves.commit(m), context.Canceled)
	require.Equal(t, logdir.StageObsolete, other.Staged()[p.key])

	moves.resume()
	require.Empty(t, moves.all())
}

func TestMoverBacksOffWhileACopyCannotBeDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var held atomic.Bool
		p := bareReplica(replicastate.Log{})
		e, replicas := twoDirsOn(t, vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if held.Load() && op.Changes() {
				return errors.New("another process holds the file")
			}
			return nil
		}), p)
		var warnings writeCounter
		e.log = slog.New(slog.NewTextHandler(&warnings, nil))
		files := &watermarkFiles{env: e, replicas: replicas, forgotten: &forgottenTopics{image: e.view.Image}}
		moves := mover{
			env: e, replicas: replicas, watermarks: files, applySoon: func() {}, wake: make(chan struct{}, 1), lock: make(chan struct{}, 1),
		}
		other := e.dirs.All()[1]
		require.NoError(t, errors.Join(moves.moveTo(p, other), moves.moveTo(p, p.Dir())))

		held.Store(true)
		go moves.run()
		for failures := 1; failures <= 10; failures++ {
			synctest.Wait()
			require.EqualValues(t, failures, warnings.Load())
			held.Store(failures < 10)
			time.Sleep(removalBackoff.Delay(failures)) // virtual
		}
		synctest.Wait()
		require.Empty(t, other.Staged())
	})
}

type writeCounter struct{ atomic.Int64 }

func (c *writeCounter) Write(b []byte) (int, error) {
	c.Add(1)
	return len(b), nil
}

func TestWatermarksAreSavedWhenDirty(t *testing.T) {
	p := bareReplica(replicastate.Log{End: 9, Synced: 9, HighWatermark: 7})
	p.mu.savedWatermarkMax = 8
	e, replicas := twoDirs(t, p)
	files := watermarkFiles{env: e, replicas: replicas, forgotten: &forgottenTopics{image: e.view.Image}}
	files.saveIfDirty()
	require.EqualValues(t, 8, p.mu.savedWatermarkMax)

	files.dirty.Store(true)
	files.saveIfDirty()
	require.EqualValues(t, 7, p.mu.savedWatermarkMax)
}

func TestBrokenReplicaIsMarkedOfflineOnce(t *testing.T) {
	p := bareReplica(replicastate.Log{})
	e, replicas := twoDirs(t, p)
	replicas.remove(p)
	reporter := offlineReporter{env: e, replicas: replicas, repairs: repair.New(e.ctx, repair.Config{Broker: e.cfg})}
	topic := &metadata.Topic{ID: p.key.Topic, Partitions: []metadata.Partition{{Replicas: []int32{1, 2}}}}
	state, img := &topic.Partitions[0].State, e.view.Image()
	state.ISR = []int32{1, 2}
	require.Nil(t, reporter.neededAmendment(img, topic, 0), "the replica is not open yet")

	replicas.recordOpenResult(p.key, logdir.ErrOffline)
	*state, _ = reporter.neededAmendment(img, topic, 0)(*state)
	require.Equal(t, []int32{1}, state.Offline)
	require.Equal(t, []int32{2}, state.ISR)
	require.Nil(t, reporter.neededAmendment(img, topic, 0))
}

// imageWith returns an image in which broker 1 has the only replica of topic t, and a leader's throttle of 1,000 bytes
// a second.
func imageWith(t *testing.T, topicConfig map[string]string) *metadata.Image {
	builder := metadata.NewBuilder()
	for _, node := range []metadata.Node{
		{Path: zklayout.TopicPath("t"), Data: zklayout.EncodeTopic(zklayout.Topic{ID: zklayout.ID{1}, Replicas: [][]int32{{1}}})},
		{Path: zklayout.TopicConfigPath("t"), Data: zklayout.EncodeConfig(topicConfig)},
		{Path: zklayout.BrokerConfigPath("1"), Data: zklayout.EncodeConfig(map[string]string{string(brokercfg.LeaderThrottle): "1000"})},
	} {
		require.NoError(t, builder.Set(node))
	}
	img, _ := builder.Image()
	return img
}

func TestThrottleHoldsBackOnlyListedReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		img := imageWith(t, map[string]string{"leader.replication.throttled.replicas": "1:2, 0:1"})
		limit := newThrottle(&brokercfg.Config{BrokerID: 1}, func() *metadata.Image { return img }, brokercfg.LeaderThrottle)
		listed, other := logdir.Key{Topic: zklayout.ID{1}}, logdir.Key{Topic: zklayout.ID{1}, Index: 1}
		require.False(t, limit.spend(listed, 1000), "one second's bytes are saved up")
		require.True(t, limit.spend(listed, 500))
		require.False(t, limit.spend(other, 5000))

		time.Sleep(time.Second / 2) // virtual
		require.False(t, limit.spend(listed, 0))
	})
}

func TestTopicRelaxesFlushOnlyWhileItIsListed(t *testing.T) {
	p := bareReplica(replicastate.Log{})
	e, replicas := twoDirs(t, p)
	relaxed := relaxedTopics{env: e, replicas: replicas}
	img := imageWith(t, map[string]string{"flush.messages": "1000"})
	require.True(t, relaxed.settingsOf(img, img.Topics.Get("t")).Durable)

	relaxed.listOnDisk(img, []string{"t"})
	require.False(t, relaxed.settingsOf(img, img.Topics.Get("t")).Durable)

	for _, relaxedAgain := range []bool{true, false} {
		relaxed.toUnlist.Add(p.key.Topic)
		p.relaxed.Store(relaxedAgain)
		relaxed.unlistHardened()
		require.Equal(t, relaxedAgain, e.dirs.Relaxes(p.key.Topic))
	}
}

func TestDeletionSparesANewerTopicOfTheSameName(t *testing.T) {
	old := bareReplica(replicastate.Log{})
	e, replicas := twoDirs(t, old)
	newer := &Replica{topic: "t", key: logdir.Key{Topic: zklayout.ID{2}}}
	replicas.add(newer)
	d := old.Dir()
	require.NoError(t, errors.Join(partition.Create(d.LogConfig(old.key)), partition.Create(d.LogConfig(newer.key))))

	del := deleter{env: e, replicas: replicas, watermarks: new(watermarkFiles), release: func(p *Replica, _ bool) { replicas.remove(p) }}
	require.NoError(t, del.deleteTopic("t", old.key.Topic, 1))
	require.Equal(t, []*Replica{newer}, replicas.all())
	require.True(t, del.watermarks.dirty.Load())
	for p, want := range map[*Replica]int{old: 0, newer: 1} {
		stored, err := d.PartitionsOf(p.key.Topic)
		require.NoError(t, err)
		require.Len(t, stored, want)
	}
}

// logWithARecord returns an open log in a replica's directory.
func logWithARecord(t *testing.T, p *Replica) *partition.Partition {
	log, err := partition.Open(p.Dir().LogConfig(p.key))
	require.NoError(t, err)
	t.Cleanup(log.Abort)

	var b batch.Builder
	require.NoError(t, errors.Join(b.Append(1, nil, nil, nil), log.StartEpoch(0)))
	in, err := log.Inspect(b.Build(batch.NewSpec()), 1, nil)
	require.NoError(t, err)
	_, err = log.AppendAsLeader(0, in, 1)
	require.NoError(t, errors.Join(err, log.Flush()))
	return log
}

func TestOnlyAnUncleanLogMayHaveLostUnsyncedRecords(t *testing.T) {
	p := bareReplica(replicastate.Log{})
	e, _ := twoDirs(t, p)
	check := trustCheck{env: e, replicas: newRegistry()}
	require.NoError(t, logWithARecord(t, p).Close())
	require.Empty(t, check.lostUnsynced(p.Dir(), p.key, &brokercfg.TopicSettings{}))

	logWithARecord(t, p).Abort()
	require.Contains(t, check.lostUnsynced(p.Dir(), p.key, &brokercfg.TopicSettings{}), "from offset 2 on")
}

func TestTailSaverPausesAfterAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := bareReplica(replicastate.Log{})
		e, _ := twoDirs(t, p)
		log := logWithARecord(t, p)
		saver := tailSaver{log: e.log, total: new(atomic.Int64), reportDamage: partition.IsDamage}
		_, err := saver.save(p.Dir(), log, setaside.Tail{End: 2}) // beyond the log's end
		require.ErrorIs(t, err, errSetAsideLater)
		require.True(t, saver.paused())

		time.Sleep(setAsideRetry) // virtual
		require.False(t, saver.paused())
		end, err := saver.save(p.Dir(), log, setaside.Tail{End: 1})
		require.NoError(t, err)
		require.EqualValues(t, 1, end)
		require.EqualValues(t, 1, saver.total.Load())
	})
}
