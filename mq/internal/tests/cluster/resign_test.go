//go:build integration

package cluster

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// handOverWithin is how long the brokers may take to deal with a sick one, in the time of a bubble.
const handOverWithin = 6 * time.Second

// ward is three brokers, each the leader of one partition of topic t. The test decides what their dials to each other
// and the calls of their disks do.
type ward struct {
	*rawClient
	network *zk.MemoryNetwork
	gates   [4]*gatedNetwork
	hooks   [4]atomic.Pointer[func(vfs.Op) error] // 0 is the ensemble's
}

// brokerNetwork listens as a host, and dials through a gate.
type brokerNetwork struct {
	brokercfg.Network
	gate *gatedNetwork
}

func (n brokerNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	return n.gate.DialContext(ctx, network, addr)
}

func withWard(t *testing.T, cfg brokercfg.Config, fn func(t *testing.T, w *ward)) {
	inBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
		w := &ward{network: zk.NewMemoryNetwork()}
		cfg.ZookeeperSessionTimeout = cmp.Or(cfg.ZookeeperSessionTimeout, longSession)
		w.disk(0, nil)
		ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{
			Servers: 1, Network: w.network, DiskHook: func(_ int64, op vfs.Op) error { return (*w.hooks[0].Load())(op) },
		})
		require.NoError(t, err)
		t.Cleanup(func() { _ = ensemble.Close() })
		c := startTestCluster(ctx, t, localcluster.Config{Ensemble: ensemble, Network: w.network, Broker: cfg, Logger: cfg.Logger})
		w.rawClient = newRawClient(ctx, t, c)
		defer w.close()
		for _, id := range c.IDs() {
			require.NoError(t, c.Stop(ctx, id))
			own := c.BrokerConfig(id)
			w.gates[id] = &gatedNetwork{Network: own.Network, shut: map[string]error{}, conns: map[string][]net.Conn{}}
			w.disk(id, nil)
			own.Network, own.FS = brokerNetwork{own.Network, w.gates[id]}, vfs.Inject(own.FS, func(op vfs.Op) error { return (*w.hooks[id].Load())(op) })
			b, err := broker.Start(ctx, own)
			require.NoError(t, err)
			c.Adopt(b)
		}
		pause(ctx, time.Second) // all know the controller and each other
		w.create("t", 3, 3, nil)
		w.writeAll()
		pause(ctx, time.Second)
		fn(t, w)
	})
}

// disk sets what happens before each call of a broker's disk.
func (w *ward) disk(id int32, hook func(vfs.Op) error) {
	if hook == nil {
		hook = func(vfs.Op) error { return nil }
	}
	w.hooks[id].Store(&hook)
}

func (w *ward) writeAll() {
	for p := range int32(3) {
		w.mustProduce("t", p, -1, records(nil, "v"))
	}
}

// ledBy returns a partition of t that a broker leads, or -1.
func (w *ward) ledBy(id int32) int32 {
	return int32(slices.IndexFunc([]int32{0, 1, 2}, func(p int32) bool { return w.c.Leader("t", p) == id }))
}

func (w *ward) epochs() (sum int32) {
	for p := range int32(3) {
		sum += w.c.Broker(2).View().Image().Partition("t", p).State.LeaderEpoch
	}
	return sum
}

func (w *ward) metadata(id int32) *kmsg.MetadataResponse {
	return w.do(id, &kmsg.MetadataRequest{Version: 9, Topics: []kmsg.MetadataRequestTopic{{Topic: new("t")}}}).(*kmsg.MetadataResponse)
}

// Dials to a broker or from it are dropped or rejected, and its session is well.
func TestBrokerPortIsCutInOneDirection(t *testing.T) {
	for how, err := range map[string]error{"dropped": os.ErrDeadlineExceeded, "rejected": syscall.ECONNREFUSED} {
		for _, direction := range []string{"in", "out"} {
			t.Run(how+"/"+direction, func(t *testing.T) {
				withWard(t, brokercfg.Config{ReplicaLagTimeMax: time.Second}, func(t *testing.T, w *ward) {
					set := func(err error) {
						for _, other := range []int32{2, 3} {
							if direction == "in" {
								w.gates[other].fail(w.c.Broker(1).Addr(), err)
							} else {
								w.gates[1].fail(w.c.Broker(other).Addr(), err)
							}
						}
					}
					own := w.ledBy(1)
					set(err)
					_, _ = w.produce(1, "t", own, 1, records(nil, "makes the followers lag"))
					pause(w.ctx, handOverWithin)
					require.Subset(t, w.c.InSync("t", own), []int32{2, 3}, "it has not dropped its successors, though they lagged")
					require.EqualValues(t, -1, w.ledBy(1))
					require.NotEqualValues(t, 1, w.c.Controller())
					require.Equal(t, direction == "in", slices.Contains(w.c.InSync("t", own), 1), "it follows if it can")
					w.writeAll()
					set(nil)
					pause(w.ctx, 3*time.Second)
					require.NoError(t, w.c.Broker(1).CaughtUp())
				})
			})
		}
	}
}

// A request that is inside a call of the disk cannot be answered, so its connection is closed.
func TestRequestsBlockedOnAHangingDisk(t *testing.T) {
	for _, kind := range []vfs.OpKind{vfs.OpWrite, vfs.OpSync, vfs.OpRead} {
		t.Run(kind.String(), func(t *testing.T) {
			withWard(t, brokercfg.Config{}, func(t *testing.T, w *ward) {
				own, healed := w.ledBy(1), make(chan struct{})
				defer close(healed)
				w.disk(1, func(op vfs.Op) error {
					if op.Kind == kind || (op.Changes() && kind == vfs.OpRead) {
						<-healed
					}
					return nil
				})
				began := time.Now()
				p, err := w.produce(1, "t", own, -1, records(nil, "blocked"))
				require.True(t, err != nil || p.ErrorCode == int16(kerr.NotLeaderOrFollower), "code %d", p.ErrorCode)
				require.Less(t, time.Since(began), handOverWithin)
				pause(w.ctx, time.Second)
				w.close()
				p, err = w.produce(1, "t", own, -1, records(nil, "later"))
				require.NoError(t, err)
				require.EqualValues(t, kerr.NotLeaderOrFollower, p.ErrorCode)
				require.Equal(t, w.c.Leader("t", own), w.metadata(1).Topics[0].Partitions[own].Leader)
				w.writeAll()
			})
		})
	}
}

// Writes fail in one partition. The idle ones move too.
func TestFailingDiskHandsOverAll(t *testing.T) {
	withWard(t, brokercfg.Config{}, func(t *testing.T, w *ward) {
		w.disk(1, func(op vfs.Op) error {
			if op.Changes() {
				return syscall.EIO
			}
			return nil
		})
		w.mustProduce("t", w.ledBy(2), -1, records(nil, "v"))
		pause(w.ctx, time.Second)
		require.EqualValues(t, -1, w.ledBy(1))
		require.ErrorContains(t, w.c.Broker(1).Health(), "failing disk")
	})
}

func TestAllDisksAreSlow(t *testing.T) {
	withWard(t, brokercfg.Config{}, func(t *testing.T, w *ward) {
		for _, id := range w.c.IDs() {
			w.disk(id, func(op vfs.Op) error {
				if op.Kind == vfs.OpSync {
					pause(w.ctx, 2500*time.Millisecond)
				}
				return nil
			})
		}
		write := func() {
			for range 3 {
				for p := range int32(3) {
					_, _ = w.produce(w.c.Leader("t", p), "t", p, -1, records(nil, "v"))
				}
			}
		}
		write()
		epochs, controller := w.epochs(), w.c.Controller()
		write()
		pause(w.ctx, 30*time.Second) // without work they are no better
		write()
		require.Equal(t, epochs, w.epochs())
		require.Equal(t, controller, w.c.Controller())
		for _, id := range w.c.IDs() {
			require.EqualValues(t, 1, w.c.Broker(id).Stats().Resignations)
		}
	})
}

// slowSyncs makes each sync of some disks take a while, until end is called.
func (w *ward) slowSyncs(d time.Duration, ids ...int32) (end func()) {
	ctx, cancel := context.WithCancel(w.ctx)
	for _, id := range ids {
		w.disk(id, func(op vfs.Op) error {
			if op.Kind == vfs.OpSync {
				pause(ctx, d)
			}
			return nil
		})
	}
	return cancel
}

// The ensemble is on the brokers' disk, so their reports arrive late, and one after the other.
func TestSharedDiskIsSlow(t *testing.T) {
	for _, d := range []time.Duration{2500 * time.Millisecond, 5 * time.Second, time.Hour} {
		t.Run(d.String(), func(t *testing.T) {
			withWard(t, brokercfg.Config{}, func(t *testing.T, w *ward) {
				epochs, controller := w.epochs(), w.c.Controller()
				defer w.slowSyncs(d, 0, 1, 2, 3)()
				for _, id := range w.c.IDs() {
					w.metadata(id) // connects
					w.c.Broker(id).Dirs().All()[0].ProbeSoon()
					pause(w.ctx, 300*time.Millisecond)
				}
				for range 60 {
					pause(w.ctx, 500*time.Millisecond)
					for _, id := range w.c.IDs() {
						for _, p := range w.metadata(id).Topics[0].Partitions { // fails if the connection was closed
							require.Zero(t, p.ErrorCode)
							require.Len(t, p.ISR, 3)
						}
					}
				}
				require.Equal(t, epochs, w.epochs())
				require.Equal(t, controller, w.c.Broker(2).View().Image().Controller)
				for _, id := range w.c.IDs() {
					require.EqualValues(t, 1, w.c.Broker(id).Stats().Resignations)
				}
			})
		})
	}
}

// A stall of the disk that all share ends for one broker after the other. It costs no state write, and no connection to
// the ensemble, though requests that wait for it keep the server from reading pings.
func TestSharedStallEnds(t *testing.T) {
	for _, order := range [][]int32{{0, 1, 2, 3}, {0, 3, 2, 1}, {2, 0, 1, 3}} {
		withWard(t, brokercfg.Config{ZookeeperSessionTimeout: 6 * time.Second}, func(t *testing.T, w *ward) {
			before, client := w.c.Broker(2).View().Image(), w.c.Broker(1).View().Session().ZK
			var ends []func()
			for _, id := range order {
				ends = append(ends, w.slowSyncs(time.Hour, id))
			}
			for _, id := range w.c.IDs() {
				w.c.Broker(id).Dirs().All()[0].ProbeSoon()
			}
			pause(w.ctx, 3*time.Second)
			synced := make(chan error, 1)
			go func() { synced <- client.Sync(w.ctx, "/") }()
			for range 20 {
				pause(w.ctx, 500*time.Millisecond)
				assert.Equal(t, zk.StateConnected, client.State())
			}
			for _, end := range ends {
				end()
				pause(w.ctx, 700*time.Millisecond)
			}
			require.NoError(t, <-synced)
			pause(w.ctx, 10*time.Second)
			after := w.c.Broker(2).View().Image()
			require.True(t, after.Diagnosis.Empty())
			require.Equal(t, before.Controller, after.Controller, order)
			require.Equal(t, before.Topics.Get("t").Partitions, after.Topics.Get("t").Partitions, order)
		})
	}
}

// A broker whose own disk is always slow relieves one whose disk hangs, a little later.
func TestSlowBrokersRelieveOneThatHangs(t *testing.T) {
	withWard(t, brokercfg.Config{}, func(t *testing.T, w *ward) {
		defer w.slowSyncs(1500*time.Millisecond, 2, 3)()
		defer w.slowSyncs(time.Hour, 1)()
		for range 40 {
			for _, id := range w.c.IDs() {
				w.c.Broker(id).Dirs().All()[0].ProbeSoon()
			}
			pause(w.ctx, 200*time.Millisecond)
		}
		require.EqualValues(t, -1, w.ledBy(1))
	})
}

// lapseCounter is a log that counts the lapses of sessions.
type lapseCounter struct{ atomic.Int32 }

func (c *lapseCounter) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("the ensemble does not respond")) {
		c.Add(1)
	}
	return len(line), nil
}

// The watchdog's question waits behind two slow writes, for longer than the session's timeout. The response to the
// first one shows that the session lives.
func TestSlowWritesAreNoLapse(t *testing.T) {
	var lapses lapseCounter
	cfg := brokercfg.Config{ZookeeperSessionTimeout: time.Second, Logger: slog.New(slog.NewTextHandler(&lapses, nil))}
	withWard(t, cfg, func(t *testing.T, w *ward) {
		defer w.slowSyncs(time.Hour, 1)() // makes the watchdog ask
		w.c.Broker(1).Dirs().All()[0].ProbeSoon()
		pause(w.ctx, handOverWithin)
		client := w.c.Broker(1).View().Session().ZK
		require.NoError(t, client.Sync(w.ctx, "/"))
		defer w.slowSyncs(640*time.Millisecond, 0)()
		var writes sync.WaitGroup
		for _, path := range []string{"/first", "/second"} {
			writes.Go(func() {
				_, err := client.Create(w.ctx, path, nil, zk.Persistent)
				assert.NoError(t, err)
			})
			pause(w.ctx, time.Millisecond)
		}
		writes.Wait()
		pause(w.ctx, time.Second)
		require.Zero(t, lapses.Load())
	})
}

// A sick broker keeps what nobody else can lead, and sick followers stay where acks=all needs them.
func TestNoSuccessor(t *testing.T) {
	withWard(t, brokercfg.Config{}, func(t *testing.T, w *ward) {
		w.create("alone", 3, 1, nil)
		for _, id := range []int32{1, 2} {
			w.c.Disk(id).Hang()
			_ = w.c.Broker(id).Health()
		}
		pause(w.ctx, 2*handOverWithin)
		for p := range int32(3) {
			require.EqualValues(t, 3, w.c.Leader("t", p))
			require.GreaterOrEqual(t, len(w.c.InSync("t", p)), 2)
			require.Zero(t, w.c.Broker(3).View().Image().Partition("alone", p).State.LeaderEpoch)
		}
	})
}

// The partitions of a broker's other directory stay, and go on.
func TestOneOfTwoDirectoriesHangs(t *testing.T) {
	withShelf(t, 3, func(t *testing.T, s *shelf) {
		s.create("t", 6, 3, nil)
		pause(s.ctx, time.Second)
		var leaders []int32
		for n := range int32(6) {
			require.True(t, s.write(n))
			leaders = append(leaders, s.c.Leader("t", n))
		}
		healed := make(chan struct{})
		heal := sync.OnceFunc(func() { close(healed) })
		defer heal()
		s.hook.Store(new(func(op vfs.Op) error {
			if within(op, "a") && op.Changes() {
				<-healed
			}
			return nil
		}))
		for _, n := range s.in("a") {
			s.write(n)
		}
		pause(s.ctx, handOverWithin)
		s.close()
		for n := range int32(6) {
			require.True(t, s.write(n), "partition %d", n)
			hangs := slices.Contains(s.in("a"), n)
			require.Equal(t, !hangs, slices.Contains(s.c.InSync("t", n), 1), "partition %d", n)
			require.Equal(t, hangs && leaders[n] == 1, s.c.Leader("t", n) != leaders[n], "partition %d", n)
		}
		heal()
		require.NoError(t, s.c.Broker(1).Ready(s.ctx))
		require.Len(t, s.led(), 6)
	})
}

// A disk often hangs before it fails. Its replicas follow the metadata again once its calls have returned.
func TestDirectoryHangsAndThenFails(t *testing.T) {
	withShelf(t, 3, func(t *testing.T, s *shelf) {
		s.create("t", 2, 3, nil)
		pause(s.ctx, time.Second)
		hanging, failed := s.in("a")[0], make(chan struct{})
		fail := sync.OnceFunc(func() { close(failed) })
		defer fail()
		s.hook.Store(new(func(op vfs.Op) error {
			if within(op, "a") && op.Kind != vfs.OpClose {
				<-failed
				return errDeadDisk
			}
			return nil
		}))
		s.write(hanging)
		pause(s.ctx, handOverWithin)
		dirs := s.c.Broker(1).Dirs().All()
		dir := dirs[slices.IndexFunc(dirs, func(d *logdir.Dir) bool { return d.Label() == "a" })]
		require.True(t, dir.Hung())

		fail()
		pause(s.ctx, handOverWithin)
		require.Error(t, dir.Failure())
		require.False(t, dir.Hung())
		s.close()
		require.True(t, s.write(hanging))
	})
}

// refusals returns the codes with which a broker responds to clients of a partition of t.
func (w *ward) refusals(id, partition int32) []kerr.Code {
	produced, err := w.produce(id, "t", partition, 1, records(nil, "v"))
	require.NoError(w.t, err)
	fetched, err := w.fetch(id, "t", partition, 0, 0)
	require.NoError(w.t, err)
	listed := w.do(id, &kmsg.ListOffsetsRequest{Version: 1, ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{
		{Topic: "t", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Partition: partition, Timestamp: -1}}},
	}}).(*kmsg.ListOffsetsResponse)
	return slices.Compact([]kerr.Code{kerr.Code(produced.ErrorCode), kerr.Code(fetched.ErrorCode), kerr.Code(listed.Topics[0].Partitions[0].ErrorCode)})
}

// groupOf returns a group that a broker coordinates.
func (w *ward) groupOf(id int32) string {
	for i := 0; ; i++ {
		if group := fmt.Sprint("g", i); w.findCoordinator(2, group).NodeID == id {
			pause(w.ctx, time.Second)
			return group
		}
	}
}

func (w *ward) findCoordinator(id int32, group string) *kmsg.FindCoordinatorResponse {
	return w.do(id, &kmsg.FindCoordinatorRequest{Version: 2, CoordinatorKey: group}).(*kmsg.FindCoordinatorResponse)
}

func (w *ward) commit(id int32, group string) kerr.Code {
	resp := w.do(id, &kmsg.OffsetCommitRequest{Version: 7, Group: group, Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{
		{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1}}},
	}})
	return kerr.Code(resp.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
}

func TestCutOffLeaderSendsClientsAway(t *testing.T) {
	for name, from := range map[string][]string{"all": {"zk-1", "mq-2", "mq-3"}, "the ensemble": {"zk-1"}} {
		t.Run("from "+name, func(t *testing.T) {
			withWard(t, brokercfg.Config{}, func(t *testing.T, w *ward) {
				own, group := w.ledBy(1), w.groupOf(1)
				for _, host := range from {
					w.network.Partition("mq-1", host)
				}
				waiting, err := w.fetch(1, "t", own, 1, longSession+4*time.Second)
				require.NoError(t, err)
				require.EqualValues(t, kerr.NotLeaderOrFollower, waiting.ErrorCode)
				pause(w.ctx, 3*time.Second)
				require.Equal(t, []kerr.Code{kerr.NotLeaderOrFollower}, w.refusals(1, own))
				require.Equal(t, kerr.NotCoordinator, w.commit(1, group))

				stale := w.metadata(1)
				require.Len(t, stale.Brokers, 2)
				require.EqualValues(t, kerr.LeaderNotAvailable, stale.Topics[0].Partitions[own].ErrorCode)
				_, err = w.try(1, kmsg.NewPtrApiVersionsRequest())
				require.Error(t, err, "the connection is closed")
				require.EqualValues(t, kerr.CoordinatorNotAvailable, w.findCoordinator(1, group).ErrorCode)

				w.close()
				w.network.Heal()
				require.NoError(t, w.c.Broker(1).Ready(w.ctx))
				require.Len(t, w.metadata(1).Brokers, 3)
			})
		})
	}
}

func TestPartitionsGoOnWithoutTheEnsemble(t *testing.T) {
	withWard(t, brokercfg.Config{}, func(t *testing.T, w *ward) {
		w.create("alone", 3, 1, nil)
		own, group := w.ledBy(1), w.groupOf(1)
		alone := int32(slices.IndexFunc([]int32{0, 1, 2}, func(p int32) bool { return w.c.Leader("alone", p) == 1 }))
		serves := func() {
			require.Equal(t, []kerr.Code{kerr.None}, w.refusals(1, own))
			require.Equal(t, kerr.None, w.commit(1, group))
			require.EqualValues(t, 1, w.metadata(1).Topics[0].Partitions[own].Leader)
			require.EqualValues(t, 1, w.findCoordinator(1, group).NodeID)
		}
		w.network.Isolate("zk-1", "mq-1", "mq-2", "mq-3")
		pause(w.ctx, 3*longSession)
		serves()

		// A member of the ISR that does not fetch may have been elected.
		w.network.Partition("mq-1", "mq-3")
		pause(w.ctx, handOverWithin)
		require.Equal(t, []kerr.Code{kerr.NotLeaderOrFollower}, w.refusals(1, own))
		require.Equal(t, kerr.NotCoordinator, w.commit(1, group))
		require.Len(t, w.metadata(1).Brokers, 3)
		p, err := w.produce(1, "alone", alone, -1, records(nil, "v"))
		require.NoError(t, err)
		require.Zero(t, p.ErrorCode)

		w.network.Join("mq-1", "mq-3")
		pause(w.ctx, handOverWithin)
		serves()
	})
}
