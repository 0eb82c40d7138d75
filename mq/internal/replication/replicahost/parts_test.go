package replicahost

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/replication/repair"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// bareReplica returns a replica of broker 1 that has a core, and no log.
func bareReplica(log replicastate.Log) *Replica {
	p := &Replica{shared: &services{env: env{self: 1}}, topic: "t", key: logdir.Key{Topic: zklayout.ID{1}}}
	p.mu.core = replicastate.New(replicastate.Config{Broker: 1, Replicas: []int32{1, 2}}, log, &replicastate.EpochList{})
	return p
}

func TestFailedLeaderReopensAfterItsEpochHasEnded(t *testing.T) {
	for _, isr := range [][]int32{{1}, {1, 2}} {
		p, state := bareReplica(replicastate.Log{}), zklayout.PartitionState{Leader: 1, LeaderEpoch: 4, ISR: isr}
		p.mu.core.SetState(state, 0)
		p.mu.core.Fail()
		require.False(t, p.mayReopen(&metadata.Partition{State: state}))

		state, changed := p.endEpoch(state)
		require.True(t, changed)
		require.Empty(t, state.Suspect)
		require.True(t, p.mayReopen(&metadata.Partition{State: state}))

		state.ISR = []int32{1, 2}
		require.False(t, p.mayReopen(&metadata.Partition{State: state}), "it may come back without its tail")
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
func twoDirs(t *testing.T, p *Replica) (env, *registry) {
	cfg := brokercfg.Config{BrokerID: 1, DataDir: "a", ExtraDataDirs: []string{"b"}, FS: vfs.NewMem()}.WithDefaults()
	dirs, err := logdir.Open(&cfg, rand.New(rand.NewPCG(1, 1)))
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

func TestWatermarksAreSavedWhenDirty(t *testing.T) {
	p := bareReplica(replicastate.Log{End: 9, Synced: 9, HighWatermark: 7})
	p.mu.savedMax = 8
	e, replicas := twoDirs(t, p)
	files := watermarkFiles{env: e, replicas: replicas, forgotten: &forgottenTopics{image: e.view.Image}}
	files.saveIfDirty()
	require.EqualValues(t, 8, p.mu.savedMax)

	files.dirty.Store(true)
	files.saveIfDirty()
	require.EqualValues(t, 7, p.mu.savedMax)
}

func TestBrokenReplicaIsMarkedOfflineOnce(t *testing.T) {
	p := bareReplica(replicastate.Log{})
	e, replicas := twoDirs(t, p)
	replicas.remove(p)
	marks := offlineReporter{env: e, replicas: replicas, repairs: repair.New(e.ctx, repair.Config{Broker: e.cfg})}
	topic := &metadata.Topic{ID: p.key.Topic, Partitions: []metadata.Partition{{Replicas: []int32{1, 2}}}}
	state, img := &topic.Partitions[0].State, e.view.Image()
	state.ISR = []int32{1, 2}
	require.Nil(t, marks.due(img, topic, 0), "the replica is not open yet")

	replicas.opened(p.key, logdir.ErrOffline)
	*state, _ = marks.due(img, topic, 0)(*state)
	require.Equal(t, []int32{1}, state.Offline)
	require.Equal(t, []int32{2}, state.ISR)
	require.Nil(t, marks.due(img, topic, 0))
}
