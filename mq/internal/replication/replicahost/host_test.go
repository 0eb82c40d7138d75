//go:build integration

package replicahost

import (
	"context"
	"errors"
	"io/fs"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// testHost is a Host with a ZooKeeper session and a controller, as the only broker of its cluster. It has no listener.
type testHost struct {
	*Host
	t *testing.T
}

// withHost runs fn in a bubble with a registered Host that leads the topic t, of one partition.
func withHost(t *testing.T, cfg brokercfg.Config, fn func(t *testing.T, h testHost)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1})
		require.NoError(t, err)
		defer ensemble.Close()
		cfg.BrokerID, cfg.Zookeeper, cfg.Network = 1, ensemble.ClientConfig(), zk.NewMemoryNetwork()
		cfg = cfg.WithDefaults()
		random := func() *rand.Rand { return rand.New(rand.NewPCG(1, 1)) }
		dirs, err := logdir.Open(cfg.LogDirs(), random())
		require.NoError(t, err)

		h, dialer := testHost{t: t}, peer.NewDialer(&cfg)
		view := zksession.NewView(ctx, zksession.Config{
			Broker: &cfg, Dialer: dialer, Random: random, JoinCluster: dirs.JoinCluster,
			Changed: func(_, _ *metadata.Image, topics []string) { h.Changed(topics) },
		})
		h.Host = New(ctx, &cfg, dirs, dialer, view)
		h.RoleChanged = func(*Replica, replicastate.Role) {}
		h.Start()
		defer func() {
			cancel()
			view.End(true)
			require.NoError(t, errors.Join(h.Close(true), dirs.Close(true)))
		}()

		session, err := view.Begin(ctx)
		require.NoError(t, err)
		_, version, err := session.Fence(ctx)
		require.NoError(t, err)
		require.NoError(t, h.Recover(ctx, session, nil, int64(version)+1))
		require.NoError(t, session.Register(ctx, zksession.Registration{
			Endpoints:   []zklayout.Endpoint{{Listener: cfg.InterBrokerListenerName, Host: "broker", Port: 1}},
			Incarnation: zklayout.Incarnation{Directories: dirs.Registration()}, Version: version,
		}))
		h.Register(session.Incarnation())
		session.Start()
		h.create("t", 1, nil)
		fn(t, h)
	})
}

// create creates a topic, and waits until its replicas lead.
func (h testHost) create(name string, partitions int, config map[string]string) {
	synctest.Wait()
	reply := h.view.Session().Controller.Ask(h.ctx, func(c *controller.Controller, token uint64) {
		c.CreateTopic(token, controller.TopicSpec{Name: name, Partitions: partitions, Replicas: 1, Config: config})
	})
	require.Equal(h.t, kerr.None, reply.Code, reply.Text)
	synctest.Wait()
	require.Len(h.t, h.OfTopic(name), partitions)
}

// produce appends a record to a topic's first partition, and demands its acknowledgement.
func (h testHost) produce(topic, value string) {
	h.t.Helper()
	var b batch.Builder
	require.NoError(h.t, b.Append(1_000_000, []byte("k"), []byte(value), nil))
	p, code := h.Find(topic, 0)
	require.Equal(h.t, kerr.None, code)
	done := make(chan backend.AppendResult, 1)
	p.Append(b.Build(batch.NewSpec()), nil, -1, func(res backend.AppendResult) { done <- res })
	require.Equal(h.t, kerr.None, (<-done).Code)
}

// A session may expire while many partitions are being opened: the last ones get the new incarnation too.
func TestPartitionsOpenedWhileRejoining(t *testing.T) {
	withHost(t, brokercfg.Config{}, func(_ *testing.T, h testHost) {
		h.release(h.OfTopic("t")[0], true)
		h.applyTopic(h.view.Image(), "t", h.view.Session().Incarnation()-2)
		h.produce("t", "a")
	})
}

// No fetcher copies a replica that was closed while a new role waited to be applied.
func TestReleasedReplicasAreNotFetched(t *testing.T) {
	withHost(t, brokercfg.Config{}, func(t *testing.T, h testHost) {
		p := h.OfTopic("t")[0]
		p.mu.Lock()
		p.mu.pendingRole = &replicastate.Role{Kind: replicastate.Follower, Leader: 2, Epoch: 7}
		p.mu.Unlock()
		h.release(p, true)
		h.fetchers.mu.Lock()
		defer h.fetchers.mu.Unlock()
		require.NotContains(t, h.fetchers.fetchers[fetcherKey{2, h.dirs.All()[0]}].mu.replicas, p)
	})
}

// A large topic is deleted in many steps. Its replicas must not be opened again in between: nobody would delete them.
func TestDeletedReplicasStayDeleted(t *testing.T) {
	withHost(t, brokercfg.Config{}, func(t *testing.T, h testHost) {
		id, builder, assigned := zklayout.ID{7}, metadata.NewBuilder(), [][]int32{{1}}
		for path, data := range map[string][]byte{
			zklayout.TopicPath("gone"): zklayout.EncodeTopic(zklayout.Topic{ID: id, Replicas: assigned}),
			zklayout.TombstonePath(id): zklayout.EncodeTombstone(zklayout.Tombstone{Topic: "gone", ID: id, Replicas: assigned}),
		} {
			require.NoError(t, builder.Set(metadata.Node{Path: path, Data: data}))
		}
		img, _ := builder.Image()
		h.applyTopic(img, "gone", h.view.Session().Incarnation())
		require.Empty(t, h.OfTopic("gone"))
	})
}

// A broker that has just registered may see that it is elected before its replica knows the new incarnation.
func TestElectedBeforeRegistered(t *testing.T) {
	withHost(t, brokercfg.Config{}, func(_ *testing.T, h testHost) {
		h.produce("t", "a")
		p := h.OfTopic("t")[0]
		p.register(zklayout.NoIncarnation)
		next := *h.view.Image().Partition("t", 0)
		next.Version++
		next.State = next.State.Clone()
		next.State.LeaderEpoch++
		p.applyState(&next)
		p.register(h.view.Session().Incarnation())
		h.produce("t", "b")
	})
}

// A follower may fetch from a new leader before the leader's log has begun its epoch. The follower must not be told
// that it has nothing in common with the leader: it would empty its log while it is in the ISR.
func TestFetchWhileALeaderBegins(t *testing.T) {
	withHost(t, brokercfg.Config{}, func(t *testing.T, h testHost) {
		h.produce("t", "a")
		p := h.OfTopic("t")[0]
		p.configure(new(p.mu.settings), []int32{1, 2}, h.lagTicks())
		resume := p.Pause()
		p.callCore(func(core *replicastate.Replica) {
			s, version := core.State()
			s = s.Clone()
			s.ISR, s.LeaderEpoch = []int32{1, 2}, 5
			core.SetState(s, version+1)
		})
		results := make(chan backend.ReadResult)
		go func() {
			_, res := p.Read(nil, &backend.Read{Follower: 2, Offset: 2, CurrentEpoch: 5, LastEpoch: 4, MaxBytes: 1000})
			results <- res
		}()
		synctest.Wait()
		resume()
		res := <-results
		require.Equal(t, kerr.None, res.Code)
		require.Equal(t, int32(0), res.DivergingEpoch)
		require.Equal(t, int64(1), res.DivergingEnd)
	})
}

// A retention of 0 is how people empty a topic. "No bound" is -1.
func TestRetentionOfNothing(t *testing.T) {
	withHost(t, brokercfg.Config{LogSegmentBytes: 64 << 10}, func(t *testing.T, h testHost) {
		for name, config := range map[string]map[string]string{
			"time": {"retention.ms": "0"}, "size": {"retention.ms": "-1", "retention.bytes": "0"},
		} {
			h.create(name, 1, config)
			for range 5 {
				h.produce(name, strings.Repeat("a", 40<<10))
			}
			h.upkeep.RetainSoon(&h.OfTopic(name)[0].upkeep)
			synctest.Wait()
			require.NotZero(t, h.OfTopic(name)[0].log.LogStart(), name)
		}
	})
}

func TestUnreadableFolderOfALiveTopicIsLogged(t *testing.T) {
	var unreadable atomic.Bool
	disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpReadDir && unreadable.Load() {
			return fs.ErrPermission
		}
		return nil
	})
	log := new(testlog.Buffer)
	withHost(t, brokercfg.Config{FS: disk, DataDir: "data", Logger: log.Logger()}, func(t *testing.T, h testHost) {
		del := deleter{env: h.env, replicas: newRegistry()}
		del.queueStrayCheck("t")
		log.Take()
		unreadable.Store(true)
		defer unreadable.Store(false)
		require.False(t, del.dropAll(h.view.Image(), h.view.Session()))
		require.Regexp(t, "folder cannot be checked.*topic t: .*permission", log.String())
		require.NotContains(t, log.String(), "deleted topic")
	})
}
