//go:build integration

package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

var errDeadDisk = errors.New("input/output error")

// shelf is a cluster whose broker 1 has data directories that the test chooses, breaks and wipes. Its topic is t.
type shelf struct {
	*rawClient
	mem   *vfs.Mem
	hook  atomic.Pointer[func(vfs.Op) error]
	acked map[int32]map[int64]string
	sent  int
	packs bool // from the next start on
}

func withShelf(t *testing.T, brokers int, fn func(t *testing.T, s *shelf)) {
	inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: brokers, Servers: 1, Broker: brokercfg.Config{MinInsyncReplicas: 1, LogRetention: -1}})
		s := &shelf{rawClient: newRawClient(ctx, t, c), mem: vfs.NewMem(), acked: map[int32]map[int64]string{}}
		defer s.close()
		s.fail("none")
		s.restart("a", "b")
		fn(t, s)
	})
}

func within(op vfs.Op, dir string) bool {
	return strings.HasPrefix(filepath.ToSlash(op.Name)+"/", dir+"/")
}

// fail makes every operation below dir fail, and no other.
func (s *shelf) fail(dir string) {
	s.hook.Store(new(func(op vfs.Op) error {
		if within(op, dir) && op.Kind != vfs.OpClose {
			return errDeadDisk
		}
		return nil
	}))
}

func (s *shelf) failWrites(dir string) {
	s.hook.Store(new(func(op vfs.Op) error {
		if within(op, dir) && op.Kind == vfs.OpWrite {
			return errDeadDisk
		}
		return nil
	}))
}

func (s *shelf) wipe(dir string) {
	names, _ := s.mem.ReadDir(dir)
	for _, name := range names {
		s.wipe(path.Join(dir, name))
	}
	_ = s.mem.Remove(dir)
	_ = s.mem.SyncDir(path.Dir(dir))
}

func (s *shelf) stop() {
	s.close()
	_ = s.c.Stop(s.ctx, 1) // a log that has failed says so again
}

func (s *shelf) config(dirs ...string) brokercfg.Config {
	cfg := s.c.BrokerConfig(1)
	cfg.DataDir, cfg.ExtraDataDirs, cfg.FS = dirs[0], dirs[1:], vfs.Inject(s.mem, func(op vfs.Op) error { return (*s.hook.Load())(op) })
	if s.packs {
		cfg.Properties = packing.Properties
	}
	return cfg
}

func (s *shelf) restart(dirs ...string) {
	s.t.Helper()
	s.stop()
	b, err := broker.Start(s.ctx, s.config(dirs...))
	require.NoError(s.t, err)
	s.c.Adopt(b)
	pause(s.ctx, time.Second)
}

// write reports whether a partition acknowledges a record.
func (s *shelf) write(n int32) bool {
	s.sent++
	p, err := s.produce(s.c.Leader("t", n), "t", n, -1, records(nil, fmt.Sprint(s.sent)))
	if err != nil || p.ErrorCode != 0 {
		return false
	}
	if s.acked[n] == nil {
		s.acked[n] = map[int64]string{}
	}
	require.NotContains(s.t, s.acked[n], p.BaseOffset, "partition %d", n)
	s.acked[n][p.BaseOffset] = fmt.Sprint(s.sent)
	return true
}

// led returns the partitions that have a leader, which must have all that was acknowledged.
func (s *shelf) led() (all []int32) {
	s.t.Helper()
	synctest.Wait() // a broker that has stopped may have been the only one to know its successors
	for n := range int32(len(s.c.Broker(1).View().Image().Topics.Get("t").Partitions)) {
		if leader := s.c.Leader("t", n); leader >= 0 {
			require.Subset(s.t, s.readAll(leader, "t", n), s.acked[n], "partition %d", n)
			all = append(all, n)
		}
	}
	return all
}

func (s *shelf) state(n int32) zklayout.PartitionState {
	return s.c.Broker(1).View().Image().Partition("t", n).State
}

func (s *shelf) in(dir string) (all []int32) {
	for _, p := range s.c.Broker(1).ReplicaHost().OfTopic("t") {
		if p.Dir().Label() == dir {
			all = append(all, p.Key().Index)
		}
	}
	return slices.Sorted(slices.Values(all))
}

func (s *shelf) move(n int32, dir string) kerr.Code {
	return s.c.Broker(1).ReplicaHost().MoveReplica("t", n, dir)
}

// fill gives a the partitions 0 and 2, and b 1 and 3. Only 0 and 1 have a record.
func (s *shelf) fill() {
	s.create("t", 4, int16(len(s.c.IDs())), nil)
	pause(s.ctx, time.Second)
	require.Equal(s.t, []int32{0, 2}, s.in("a"))
	require.True(s.t, s.write(0) && s.write(1))
}

// Whatever happens to the first directory, the partitions of the other stay, the empty one too. Its own come back with
// it, or wait for a person.
func TestOneDirectoryIsLost(t *testing.T) {
	for name, c := range map[string]struct {
		harm  func(s *shelf)
		heals bool
	}{
		"fails in use":       {func(s *shelf) { s.fail("a"); s.write(0) }, true},
		"fails while idle":   {func(s *shelf) { s.fail("a") }, true},
		"fails at the start": {func(s *shelf) { s.stop(); s.fail("a"); s.restart("a", "b"); s.restart("b", "a", "c") }, true},
		"takes no writes":    {func(s *shelf) { s.stop(); s.failWrites("a"); s.restart("a", "b") }, true},
		"wiped in use":       {func(s *shelf) { s.wipe("a") }, false},
		"wiped":              {func(s *shelf) { s.stop(); s.wipe("a"); s.restart("a", "b") }, false},
		"dropped":            {func(s *shelf) { s.restart("b") }, false},
		"replaced":           {func(s *shelf) { s.restart("c", "b") }, false},
	} {
		t.Run(name, func(t *testing.T) {
			withShelf(t, 1, func(t *testing.T, s *shelf) {
				s.fill()
				c.harm(s)
				pause(s.ctx, 2*logdir.ProbePeriod)
				require.Equal(t, []int32{1, 3}, s.led())
				s.create("new", 2, 1, nil)
				s.mustProduce("new", 0, -1, records(nil, "x"))
				s.mustProduce("new", 1, -1, records(nil, "x"))
				s.fail("none")
				s.restart("c", "b", "a")
				if !c.heals {
					require.Equal(t, []int32{1, 3}, s.led())
					s.electUnclean("t", 0)
					s.electUnclean("t", 2)
					pause(s.ctx, time.Second)
				}
				if strings.HasPrefix(name, "wiped") {
					clear(s.acked[0])
				}
				require.Len(t, s.led(), 4)
			})
			withShelf(t, 2, func(t *testing.T, s *shelf) {
				s.fill()
				c.harm(s)
				pause(s.ctx, 2*logdir.ProbePeriod)
				require.True(t, s.write(0) && s.write(2))
				require.Len(t, s.led(), 4)
				require.Len(t, s.state(1).ISR, 2)
				if c.heals {
					require.Equal(t, []int32{1}, s.state(0).Offline)
					require.ErrorContains(t, s.c.Broker(1).Health(), "directory a is offline")
					require.Equal(t, kerr.KafkaStorageError, s.move(0, "b"))
					require.Equal(t, kerr.KafkaStorageError, s.move(1, "a"))
				}
				s.restart("b", "c")
				require.NoError(t, s.c.Stop(s.ctx, 2))
				require.Len(t, s.led(), 4)
			})
		})
	}
}

func TestPartitionFilesAreGone(t *testing.T) {
	withShelf(t, 1, func(t *testing.T, s *shelf) {
		s.fill()
		s.stop()
		s.wipe("a/topics")
		s.restart("a", "b")
		require.Equal(t, []int32{1, 2, 3}, s.led())
	})
}

func TestTopicIsRecreatedWithADirectoryOffline(t *testing.T) {
	withShelf(t, 1, func(t *testing.T, s *shelf) {
		s.fill()
		s.fail("a")
		s.do(1, &kmsg.DeleteTopicsRequest{Version: 5, TopicNames: []string{"t"}}) // before the broker has noticed
		pause(s.ctx, 2*logdir.ProbePeriod)
		s.create("t", 4, 1, nil)
		clear(s.acked)
		require.Len(t, s.led(), 4)
	})
}

func TestUnreadableTopicDirectory(t *testing.T) {
	withShelf(t, 1, func(t *testing.T, s *shelf) {
		s.fill()
		id := s.c.Broker(1).View().Image().Topics.Get("t").ID
		s.stop()
		s.fail("a/topics/" + id.String())
		s.restart("a", "b")
		require.Equal(t, []int32{1}, s.led())
		require.Len(t, s.c.Broker(1).Dirs().Online(), 2)
		s.fail("none")
		s.restart("a", "b")
		require.Len(t, s.led(), 4)
	})
}

func TestPartitionInTwoDirectories(t *testing.T) {
	withShelf(t, 2, func(t *testing.T, s *shelf) {
		s.fill()
		s.restart("b")
		s.restart("a", "b")
		b := s.c.Broker(1)
		_, err := b.Dirs().Home(logdir.Key{Topic: b.View().Image().Topics.Get("t").ID, Index: 0})
		require.Regexp(t, "both in a/topics/.*/0 and in b/topics/.*/0", err)
		require.Equal(t, []int32{2}, s.state(0).ISR)
		require.Len(t, s.state(1).ISR, 2)
	})
}

// The last replica in sync is offline on a live broker: a person may choose the other.
func TestUncleanElectionPassesOverOffline(t *testing.T) {
	withShelf(t, 2, func(t *testing.T, s *shelf) {
		s.fill()
		require.NoError(t, s.c.Stop(s.ctx, 2))
		s.fail("a")
		pause(s.ctx, 2*logdir.ProbePeriod)
		require.NoError(t, s.c.Restart(s.ctx, 2))
		require.NoError(t, s.c.Settle(s.ctx))
		s.close()
		require.Equal(t, []int32{1, 3}, s.led())
		s.electUnclean("t", 0)
		s.electUnclean("t", 2)
		pause(s.ctx, time.Second)
		require.Len(t, s.led(), 4)
	})
}

func TestDirectoriesThatAreRefused(t *testing.T) {
	withShelf(t, 1, func(t *testing.T, s *shelf) {
		refused := func(says string, id int32, dirs ...string) {
			cfg := s.config(dirs...)
			cfg.BrokerID = id
			_, err := broker.Start(s.ctx, cfg)
			require.ErrorContains(t, err, says)
		}
		refused("locked", 1, "c", "b")
		s.stop()
		refused("a data directory already", 1, "a", "./a/")
		refused("is empty", 1, "a", "")
		refused("b: belongs to broker 1, not 2", 2, "c", "b")
		id, err := vfs.ReadFile(s.mem, "a/"+identityFile, 1<<10)
		require.NoError(t, errors.Join(err, vfs.MakeDir(s.mem, "copy"), vfs.WriteFile(s.mem, "copy/"+identityFile, id)))
		refused("copy is a copy of a", brokercfg.AnyID, "c", "a", "copy")
		s.fail("x")
		refused(errDeadDisk.Error(), 1, "x/1", "x/2")
		s.restart("c", "b", "a")
	})
}

// At each change that a move makes to a disk, power is lost, or that operation fails, or its whole directory does. The
// partition comes back whole and once.
func TestMoveIsInterruptedEverywhere(t *testing.T) {
	for _, fault := range []string{"power", "operation", "directory"} {
		t.Run(fault, func(t *testing.T) {
			if testing.Short() {
				t.Skip("some hundred starts")
			}
			withShelf(t, 1, func(t *testing.T, s *shelf) {
				s.create("t", 1, 1, nil)
				step := int64(1)
				for s.interruptMove(fault, step) {
					step++
				}
				require.Greater(t, step, int64(30))
			})
		})
	}
}

func (s *shelf) interruptMove(fault string, step int64) (reached bool) {
	t, mem := s.t, s.mem
	require.True(t, s.write(0), step)
	var ops atomic.Int64
	var crashed atomic.Pointer[vfs.Mem]
	s.hook.Store(new(func(op vfs.Op) error {
		switch {
		case !op.Changes() || ops.Add(1) != step:
			return nil
		case fault == "power":
			crashed.Store(mem.CrashClone(rand.New(rand.NewPCG(uint64(step), 0))))
			return nil
		case fault == "directory" && op.Name != ".":
			s.fail(op.Name[:1])
		}
		return errDeadDisk
	}))
	s.move(0, []string{"a", "b"}[len(s.in("a"))])
	pause(s.ctx, 100*time.Millisecond)
	reached = ops.Swap(step) >= step
	if crashed.Load() != nil {
		s.mem = crashed.Load()
	} else {
		s.write(0)
		s.restart("a", "b")
		s.write(0)
	}
	s.fail("none")
	s.restart("a", "b")
	require.Len(t, s.led(), 1, step)
	copies := 0
	for _, d := range s.c.Broker(1).Dirs().All() {
		keys, err := d.PartitionsOf(s.c.Broker(1).View().Image().Topics.Get("t").ID)
		require.NoError(t, err)
		require.Empty(t, d.Staged(), step)
		copies += len(keys)
	}
	require.Equal(t, 1, copies, step)
	return reached
}

func TestMoveIsResumed(t *testing.T) {
	withShelf(t, 1, func(t *testing.T, s *shelf) {
		s.fill()
		b := s.c.Broker(1)
		ended := b.View().Session().Context().Done()
		s.hook.Store(new(func(op vfs.Op) error {
			if op.Kind == vfs.OpMkdir {
				<-ended
			}
			return nil
		}))
		for _, code := range []kerr.Code{s.move(0, "b"), s.move(2, "b/"), s.move(1, "a"), s.move(1, "b")} {
			require.Zero(t, code)
		}
		s.restart("a", "b")
		require.Len(t, s.in("b"), 4)
		require.Len(t, s.led(), 4)
	})
}

// Directories fail, are wiped, left out and brought back, while replicas move between them and power is lost. A
// partition has a leader with every acknowledged record, or none.
func TestDirectoriesInChaos(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-3", "2") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withShelf(t, 1+int(seed%2), func(t *testing.T, s *shelf) {
				rng, dirs := rand.New(rand.NewPCG(seed, 0)), []string{"a", "b", "c"}
				s.packs = seed%4 > 1
				s.restart(dirs...)
				s.create("t", 8, int16(len(s.c.IDs())), nil)
				for range 12 {
					for range 4 {
						s.write(rng.Int32N(8))
						s.move(rng.Int32N(8), dirs[rng.IntN(3)])
					}
					if rng.IntN(2) == 0 {
						s.c.Broker(1).Drop()
						s.mem = s.mem.CrashClone(rng)
						_ = s.c.Kill(1)
					}
					s.stop()
					s.fail("none")
					rng.Shuffle(3, func(i, j int) { dirs[i], dirs[j] = dirs[j], dirs[i] })
					if fault := rng.IntN(10); fault == 0 {
						s.wipe(dirs[0])
					} else if fault < 4 {
						s.fail(dirs[0])
					}
					s.restart(dirs[:3-rng.IntN(8)/7]...)
					if len(s.c.IDs()) > 1 {
						require.Len(t, s.led(), 8)
						require.NoError(t, s.c.Stop(s.ctx, 2))
						pause(s.ctx, time.Second)
						s.led()
						require.NoError(t, s.c.Restart(s.ctx, 2))
						s.close()
						pause(s.ctx, 2*time.Second)
					}
					s.led()
				}
			})
		})
	}
}

// A directory that works again returns by itself, and its partitions with it, also those without another replica.
func TestDirectoryReturns(t *testing.T) {
	mend := func(s *shelf) { s.fail("none") }
	for name, c := range map[string]struct{ harm, mend func(s *shelf) }{
		"fails in use":       {func(s *shelf) { s.fail("a"); s.write(0) }, mend},
		"takes no writes":    {func(s *shelf) { s.failWrites("a"); s.write(0) }, mend},
		"fails at the start": {func(s *shelf) { s.stop(); s.fail("a"); s.restart("a", "b") }, mend},
		"unmounted":          {func(s *shelf) { s.rename("a", "away") }, func(s *shelf) { s.wipe("a"); s.rename("away", "a") }},
	} {
		for brokers := 1; brokers <= 2; brokers++ {
			t.Run(fmt.Sprint(name, brokers), func(t *testing.T) {
				withShelf(t, brokers, func(t *testing.T, s *shelf) {
					s.packs = brokers == 1
					s.restart("a", "b")
					s.fill()
					s.create("gone", 2, int16(brokers), nil)
					s.mustProduce("gone", 0, -1, records(nil, "x"))
					gone := s.c.Broker(1).View().Image().Topics.Get("gone").ID
					for round := range 2 {
						c.harm(s)
						pause(s.ctx, 10*time.Second)
						require.ErrorContains(t, s.c.Broker(1).Health(), "directory a is offline")
						require.Equal(t, brokers == 2, s.write(0))
						s.do(s.c.Controller(), &kmsg.DeleteTopicsRequest{Version: 5, TopicNames: []string{"gone"}})
						c.mend(s)
						pause(s.ctx, 10*time.Second)
						require.NoError(t, s.c.Broker(1).Health(), round)
						require.Equal(t, []int32{0, 2}, s.in("a"))
						require.Len(t, s.state(0).ISR, brokers)
						require.True(t, s.write(0) && s.write(2))
					}
					left, err := s.c.Broker(1).Dirs().All()[0].PartitionsOf(gone)
					require.NoError(t, err)
					require.Empty(t, left)
					s.restart("a", "b")
					require.Len(t, s.led(), 4)
				})
			})
		}
	}
}

func (s *shelf) rename(from, to string) { require.NoError(s.t, s.mem.Rename(from, to)) }

// What comes back in a directory's place is not trusted for its path: another directory stays offline, and an older
// copy does not lead with fewer records.
func TestAnotherDirectoryReturns(t *testing.T) {
	withShelf(t, 1, func(t *testing.T, s *shelf) {
		s.fill()
		s.restart("a", "b", "c")
		s.restart("a", "b")
		older := s.mem.CrashClone(rand.New(rand.NewPCG(1, 1)))
		require.True(t, s.write(0))
		s.fail("a")
		pause(s.ctx, 10*time.Second)
		s.wipe("a")
		s.rename("c", "a")
		s.fail("none")
		pause(s.ctx, 10*time.Second)
		require.ErrorContains(t, s.c.Broker(1).Health(), "directory a is offline")

		s.wipe("a")
		s.restore(older, "a")
		pause(s.ctx, 10*time.Second)
		require.Len(t, s.c.Broker(1).Dirs().Online(), 2)
		require.Equal(t, []int32{1, 2, 3}, s.led())
	})
}

// restore copies a file or a directory from another disk.
func (s *shelf) restore(from *vfs.Mem, name string) {
	names, err := from.ReadDir(name)
	if err != nil {
		data, err := vfs.ReadFile(from, name, 16<<20)
		require.NoError(s.t, errors.Join(err, vfs.WriteFile(s.mem, name, data)))
		return
	}
	require.NoError(s.t, vfs.MakeDir(s.mem, name))
	for _, child := range names {
		s.restore(from, path.Join(name, child))
	}
}
