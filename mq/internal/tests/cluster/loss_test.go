//go:build integration

package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/replication/upkeep"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// lossStage is a cluster of three whose partition t-0 has had 10 records, and copies of its disks from earlier.
type lossStage struct {
	*rawClient
	log    *testlog.Buffer
	dir    string                     // the partition's directory on each disk
	order  []int32                    // the replicas, the preferred leader first
	copies map[int]map[int32]*vfs.Mem // by the number of records at the time, and by broker
}

const (
	lossRecords = 10
	compareWait = 10 * time.Second
)

func withLossStage(t *testing.T, properties map[string]string, fn func(t *testing.T, s lossStage)) {
	withLossStageOf(t, brokercfg.Config{Properties: properties}, fn)
}

func withLossStageOf(t *testing.T, cfg brokercfg.Config, fn func(t *testing.T, s lossStage)) {
	inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		s := lossStage{log: &testlog.Buffer{}, copies: map[int]map[int32]*vfs.Mem{}}
		c := startTestCluster(ctx, t, localcluster.Config{Broker: cfg, Logger: slog.New(slog.NewTextHandler(s.log, nil))})
		s.rawClient = newRawClient(ctx, t, c)
		defer s.close()
		s.create("t", 1, 3, nil)
		s.awaitTopic("t")
		s.order = c.Broker(1).View().Image().Partition("t", 0).Replicas
		for i := range lossRecords {
			s.copies[i] = map[int32]*vfs.Mem{}
			for _, id := range s.order {
				s.copies[i][id] = c.Disk(id).CrashClone(rand.New(rand.NewPCG(1, 1)))
			}
			s.mustProduce("t", 0, -1, records(nil, fmt.Sprint(i)))
		}
		s.dir = c.Broker(1).Dirs().All()[0].PartitionDir(c.Broker(1).ReplicaHost().All()[0].Key())
		pause(ctx, 2*upkeep.CheckpointPeriod) // for the saved high watermarks
		fn(t, s)
	})
}

func (s lossStage) kill(ids ...int32) {
	for _, id := range ids {
		s.c.Broker(id).Drop() // all at once: none sees another die
	}
	for _, id := range ids {
		require.NoError(s.t, s.c.Kill(id))
	}
}

func (s lossStage) stop(ids ...int32) {
	for _, id := range ids {
		require.NoError(s.t, s.c.Stop(s.ctx, id))
	}
}

func (s lossStage) start(ids ...int32) {
	s.close()
	clear(s.conns)
	for _, id := range ids {
		require.NoError(s.t, s.c.Restart(s.ctx, id))
	}
}

// restore gives a broker that is down the disk that it had with so many records.
func (s lossStage) restore(id int32, records int) { s.c.ReplaceDisk(id, s.copies[records][id]) }

// cut is restore, but for the saved high watermarks, which show the loss.
func (s lossStage) cut(id int32, records int) {
	saved, err := vfs.ReadFile(s.c.Disk(id), "broker/"+offsetsFile, 1<<20)
	require.NoError(s.t, err)
	s.restore(id, records)
	require.NoError(s.t, vfs.WriteFile(s.c.Disk(id), "broker/"+offsetsFile, saved))
}

func (s lossStage) serving() int32 {
	for _, id := range s.order {
		if b := s.c.Broker(id); b != nil && b.Stats().Leaders > 0 {
			return id
		}
	}
	return -1
}

// expect waits until the running brokers are ready, and checks that the partition has its first n records.
func (s lossStage) expect(n int) {
	s.t.Helper()
	testwait.Until(s.t, "the partition is served", func() bool { return s.serving() > 0 })
	for _, id := range s.order {
		if b := s.c.Broker(id); b != nil {
			require.NoError(s.t, b.Ready(s.ctx))
		}
	}
	pause(s.ctx, time.Second)
	require.EqualValues(s.t, n, s.c.Broker(s.serving()).Stats().Replicas[0].LogEnd)
	if len(s.c.InSync("t", 0)) < 2 {
		return // below min.insync.replicas the high watermark stands still
	}
	want := map[int64]string{}
	for i := range int64(n) {
		want[i] = fmt.Sprint(i)
	}
	require.Equal(s.t, want, s.readAll(s.serving(), "t", 0))
}

// setAside returns the values in a broker's set-aside files, by offset.
func (s lossStage) setAside(id int32) map[int64]string {
	disk, values := s.c.Disk(id), map[int64]string{}
	names, _ := disk.ReadDir("broker/" + setaside.DirName)
	for _, name := range names {
		data, err := vfs.ReadFile(disk, "broker/"+setaside.DirName+"/"+name, 1<<20)
		if errors.Is(err, fs.ErrNotExist) {
			continue // the broker has removed it meanwhile
		}
		require.NoError(s.t, err)
		_, err = codec.EachRecord(data, 0, func(at int64, _, value []byte) { values[at] = string(value) })
		require.NoError(s.t, err)
	}
	return values
}

func (s lossStage) count(text string) int { return strings.Count(s.log.String(), text) }

const lossMessage = `level=ERROR msg="a replica has lost acknowledged records`

func TestBadReplicaCostsNoRecords(t *testing.T) {
	outages := map[string]func(s lossStage){
		"all are killed":                 func(s lossStage) { s.kill(s.order...) },
		"all stop, the bad one last":     func(s lossStage) { s.stop(s.order[2], s.order[1], s.order[0]) },
		"only the bad one is killed":     func(s lossStage) { s.kill(s.order[0]) },
		"the others stop, it is killed":  func(s lossStage) { s.stop(s.order[1:]...); s.kill(s.order[0]) },
		"one other runs, two are killed": func(s lossStage) { s.kill(s.order[:2]...) },
	}
	settings := map[string]map[string]string{"defaults": nil, "packed": packing.Properties, "no fast failover": {"fast.failover.enable": "false"}}
	for outage, end := range outages {
		for setting, properties := range settings {
			for fault, spoil := range map[string]func(lossStage, int32, int){"restored": lossStage.restore, "cut": lossStage.cut} {
				t.Run(outage+"/"+setting+"/"+fault, func(t *testing.T) {
					withLossStage(t, properties, func(t *testing.T, s lossStage) {
						end(s)
						spoil(s, s.order[0], 5)
						s.start(s.order[0])
						pause(s.ctx, compareWait/2)
						s.start(s.order...)
						s.expect(lossRecords)
						require.Equal(t, oneIf(fault == "cut"), s.count(lossMessage))
						require.Zero(t, s.count("set aside"))
					})
				})
			}
		}
	}
}

func TestStartWithAllReplicasWritesNothingMore(t *testing.T) {
	withLossStage(t, nil, func(t *testing.T, s lossStage) {
		s.kill(s.order...)
		s.start(s.order...)
		s.expect(lossRecords)
		state := s.c.Broker(1).View().Image().Partition("t", 0).State
		require.Empty(t, state.Overruled)
		require.Zero(t, state.Inherited)
		require.Zero(t, s.count("better log")+s.count("level=ERROR"))
	})
}

// A replica that has caught up since its start takes over without a comparison, which would wait for the dead leader.
func TestFailoverAfterARestartDoesNotCompare(t *testing.T) {
	withLossStage(t, map[string]string{"replica.comparison.timeout.ms": "3600000"}, func(t *testing.T, s lossStage) {
		s.kill(s.order...)
		s.start(s.order...)
		s.expect(lossRecords)
		s.kill(s.serving())
		s.expect(lossRecords)
	})
}

// lateStage has an older copy of the directory lead, because an operator does not wait for the others.
func lateStage(t *testing.T, s lossStage) {
	s.stop(s.order[2], s.order[1], s.order[0])
	s.restore(s.order[0], 5)
	s.start(s.order[0])
	pause(s.ctx, compareWait/2)
	require.ErrorContains(t, s.c.Broker(s.order[0]).CaughtUp(), "has not been compared")
	pause(s.ctx, compareWait)
	s.electUnclean("t", 0)
	s.expect(5)
}

func TestLateReplicaSetsItsTailAside(t *testing.T) {
	tail := map[int64]string{5: "5", 6: "6", 7: "7", 8: "8", 9: "9"}
	withLossStage(t, map[string]string{"log.set.aside.ms": "600000"}, func(t *testing.T, s lossStage) {
		lateStage(t, s)
		// Without a saved high watermark, only the partition's state tells the replica that its tail was acknowledged.
		require.NoError(t, s.c.Disk(s.order[2]).Remove("broker/"+offsetsFile))
		s.start(s.order...)
		testwait.Until(t, "all are in sync", func() bool { return len(s.c.InSync("t", 0)) == 3 })
		for _, id := range s.order[1:] {
			require.Equal(t, tail, s.setAside(id))
			require.EqualValues(t, 5, s.c.Broker(id).Stats().RecordsSetAside)
		}
		require.Equal(t, 2, s.count(`level=ERROR msg="dropping records that the leader lacks`))

		s.kill(s.order...) // before the next checkpoint: the truncation has lowered the saved high watermarks
		s.start(s.order...)
		s.expect(5)
		require.Zero(t, s.count(lossMessage))
		require.Empty(t, s.c.Broker(1).View().Image().Partition("t", 0).State.Overruled)
		require.Equal(t, tail, s.setAside(s.order[1]))

		s.stop(s.order[1])
		pause(s.ctx, 11*time.Minute)
		s.start(s.order[1])
		testwait.Until(t, "the file has expired", func() bool { return len(s.setAside(s.order[1])) == 0 })
	})
}

func TestSetAsideRecordsGoWithTheirTopic(t *testing.T) {
	withLossStage(t, nil, func(t *testing.T, s lossStage) {
		lateStage(t, s)
		s.start(s.order...)
		s.expect(5)
		require.NotEmpty(t, s.setAside(s.order[1]))
		require.Equal(t, kerr.None, s.c.Broker(s.c.Controller()).Admin().DeleteTopic(s.ctx, "t", zklayout.ID{}).Code)
		testwait.Until(t, "the file is gone", func() bool { return len(s.setAside(s.order[1])) == 0 })
	})
}

func TestFollowerKeepsWhatItCannotSetAside(t *testing.T) {
	withLossStage(t, nil, func(t *testing.T, s lossStage) {
		lateStage(t, s)
		var mended atomic.Bool
		id := s.order[1]
		cfg := s.c.BrokerConfig(id)
		cfg.FS = vfs.Inject(cfg.FS, func(op vfs.Op) error {
			if !mended.Load() && strings.HasSuffix(op.Name, ".log.tmp") {
				return errors.New("no such luck")
			}
			return nil
		})
		b, err := broker.Start(s.ctx, cfg)
		require.NoError(t, err)
		defer b.Close()
		testwait.Until(t, "it says so", func() bool { return s.count("cannot be set aside") > 0 })
		require.EqualValues(t, lossRecords, b.Stats().Replicas[0].LogEnd)
		require.NotContains(t, s.c.InSync("t", 0), id)
		mended.Store(true)
		require.NoError(t, b.Ready(s.ctx))
		require.Len(t, s.setAside(id), 5)
	})
}

// withLastCopy stops all brokers, of which the last has led alone. So no other replica is eligible.
func withLastCopy(t *testing.T, fn func(t *testing.T, s lossStage, last int32)) {
	withLossStageOf(t, brokercfg.Config{MinInsyncReplicas: 1}, func(t *testing.T, s lossStage) {
		last := s.order[0]
		s.stop(s.order[2], s.order[1])
		testwait.Until(t, "the leader may commit alone", func() bool {
			return s.c.Broker(last).View().Image().Partition("t", 0).LastCopyOn(last)
		})
		s.stop(last)
		fn(t, s, last)
	})
}

// Each broker starts only once the one before is ready, and the first has an older copy of its directory.
func TestOlderCopyWaitsForASecondReplica(t *testing.T) {
	withLossStage(t, nil, func(t *testing.T, s lossStage) {
		first := s.order[0]
		s.stop(s.order[2], s.order[1], first)
		s.restore(first, 5)
		s.start(first)
		pause(s.ctx, 6*compareWait)
		require.EqualValues(t, -1, s.serving())
		require.NoError(t, s.c.Broker(first).CaughtUp())
		require.NoError(t, s.c.Broker(first).Health())
		details := fmt.Sprint(s.c.Broker(first).HealthDetails())
		require.Regexp(t, `t-0 has no leader until a second replica runs.*start the brokers \[\d \d\].*min.insync.replicas=1.*(?i:unclean)`, details)
		require.Regexp(t, "offline until a second replica runs.*topic=t .*min.insync.replicas=1.*-type unclean t 0", s.log.String())

		s.stop(first)
		s.start(first)
		pause(s.ctx, 2*compareWait)
		require.Equal(t, 2, s.count("offline until a second replica runs"), "each start says why it does not serve")

		s.start(s.order[1])
		require.NoError(t, s.c.Broker(s.order[1]).Ready(s.ctx))
		s.expect(lossRecords)
		require.Zero(t, s.count("set aside")+s.count("level=ERROR"))
	})
}

// The older copy starts long before the others. Of those, one that lags is a little quicker than the complete one.
func TestSecondReplicaBeginsTheWaitForTheThird(t *testing.T) {
	withLossStage(t, nil, func(t *testing.T, s lossStage) {
		early, complete, lagging := s.order[0], s.order[1], s.order[2]
		s.stop(lagging, complete, early)
		s.restore(early, 5)
		s.restore(lagging, 3)
		s.start(early)
		pause(s.ctx, 6*compareWait)

		s.start(lagging)
		pause(s.ctx, compareWait/2)
		require.EqualValues(t, -1, s.serving())
		s.start(complete)
		s.expect(lossRecords)
		require.Zero(t, s.count("set aside"))
	})
}

func TestOperatorEndsTheWaitForASecondReplica(t *testing.T) {
	withLossStage(t, nil, func(t *testing.T, s lossStage) {
		last := s.order[0]
		s.stop(s.order[2], s.order[1], last)
		s.start(last)
		pause(s.ctx, 2*compareWait)
		s.electUnclean("t", 0)
		s.expect(lossRecords)

		s.stop(last)
		s.start(last)
		s.expect(lossRecords)
		require.NotContains(t, fmt.Sprint(s.c.Broker(last).HealthDetails()), "second replica")
	})
}

// One of the two complete replicas runs alone for a while, and then stays away.
func TestAbsentReplicaStaysEligibleAfterAComparison(t *testing.T) {
	for name, early := range map[string]int{"the last to stop runs alone": 0, "the second runs alone": 1} {
		t.Run(name, func(t *testing.T) {
			withLossStage(t, nil, func(t *testing.T, s lossStage) {
				s.stop(s.order[2], s.order[1], s.order[0])
				s.start(s.order[early])
				pause(s.ctx, 2*compareWait)
				s.stop(s.order[early])

				s.start(s.order[1-early], s.order[2])
				s.expect(lossRecords)

				s.start(s.order[early])
				s.expect(lossRecords)
				require.Empty(t, s.c.Broker(1).View().Image().Partition("t", 0).State.Overruled)
			})
		})
	}
}

// The last member of the ISR returns with a fault, and long before the eligible replica.
func TestEligibleReplicaReplacesTheLastOneInSync(t *testing.T) {
	faults := map[string]func(s lossStage, bad int32){
		"cut":   func(s lossStage, bad int32) { s.cut(bad, 5) },
		"empty": func(s lossStage, bad int32) { s.c.ReplaceDisk(bad, vfs.NewMem()) },
		"broken": func(s lossStage, bad int32) {
			require.NoError(s.t, vfs.WriteFile(s.c.Disk(bad), s.dir+"/meta", []byte("damaged")))
		},
	}
	for name, spoil := range faults {
		t.Run(name, func(t *testing.T) {
			withLossStage(t, nil, func(t *testing.T, s lossStage) {
				bad := s.order[0]
				s.stop(s.order[2], s.order[1], bad)
				spoil(s, bad)
				s.start(bad, s.order[2])
				pause(s.ctx, 3*compareWait)
				require.EqualValues(t, -1, s.serving())
				require.Contains(t, fmt.Sprint(s.c.Broker(bad).HealthDetails()), fmt.Sprintf("start the brokers [%d] with their data", s.order[1]))

				s.start(s.order[1])
				testwait.Until(t, "all are in sync", func() bool { return len(s.c.InSync("t", 0)) == 3 })
				s.expect(lossRecords)
			})
		})
	}
}

func TestEvidenceOutlastsTheWaitAndARestart(t *testing.T) {
	withLastCopy(t, func(t *testing.T, s lossStage, bad int32) {
		s.cut(bad, 5)
		for i := range 2 {
			s.start(bad)
			pause(s.ctx, 3*compareWait)
			require.Equal(t, i+1, s.count("vivarium elect -type unclean t 0"), "each process gives the advice")
			require.EqualValues(t, -1, s.serving())
			require.EqualValues(t, -1, s.c.Leader("t", 0))
			s.stop(bad)
		}
		s.start(bad)
		pause(s.ctx, 3*compareWait)
		s.start(s.order[1]) // however late, and without a person
		s.expect(lossRecords)
	})
}

// The leader has no evidence of its loss but the report of a replica that dies before the comparison ends.
func TestPartitionWaitsForALongerLogThatHasDied(t *testing.T) {
	withLastCopy(t, func(t *testing.T, s lossStage, bad int32) {
		longer := s.order[1]
		s.restore(bad, 5)
		s.start(bad, longer)
		pause(s.ctx, compareWait/4)
		s.kill(longer)
		pause(s.ctx, 6*compareWait)
		require.EqualValues(t, -1, s.serving())
		require.Regexp(t, fmt.Sprintf("first start broker %d with its data.*(?i:unclean)", longer), s.c.Broker(bad).Health())

		s.start(longer)
		s.expect(lossRecords)
	})
}

func TestPersonAcceptsALossWhileReplicasAreAbsent(t *testing.T) {
	withLastCopy(t, func(t *testing.T, s lossStage, bad int32) {
		s.cut(bad, 5)
		s.start(bad)
		testwait.Until(t, "it advises an election", func() bool { return s.count("vivarium elect -type unclean t 0") > 0 })
		pause(s.ctx, time.Second)
		require.Regexp(t, `first start the brokers \[\d \d\].*(?i:unclean)`, s.c.Broker(bad).Health())
		s.electUnclean("t", 0)
		s.expect(5)
		s.kill(bad)
		s.start(s.order...)
		s.expect(lossRecords) // nothing was written meanwhile, so the others have the best logs again
		require.Equal(t, 1, s.count(lossMessage))
	})
}

func TestBestOfShortReplicasStaysInSync(t *testing.T) {
	for best := range 3 {
		withLossStage(t, nil, func(t *testing.T, s lossStage) {
			s.kill(s.order...)
			for i, id := range s.order {
				s.cut(id, 3+i+4*oneIf(i == best))
			}
			s.start(s.order...)
			testwait.Until(t, "it says so", func() bool { return s.count("all its replicas have lost records") > 0 })
			pause(s.ctx, 3*compareWait)
			require.Equal(t, []int32{s.order[best]}, s.c.InSync("t", 0))
			require.EqualValues(t, -1, s.serving())
			s.electUnclean("t", 0)
			require.Equal(t, s.order[best], s.c.Leader("t", 0))
			s.expect(7 + best)
		})
	}
}

func TestUncleanElectionTakesTheBestLog(t *testing.T) {
	for survivor := range 3 {
		withLossStage(t, nil, func(t *testing.T, s lossStage) {
			others := slices.Delete(slices.Clone(s.order), survivor, survivor+1)
			s.stop(s.order[survivor], others[0], others[1])
			for _, id := range others {
				s.c.ReplaceDisk(id, vfs.NewMem())
			}
			s.start(s.order...)
			pause(s.ctx, 3*compareWait)
			require.EqualValues(t, -1, s.serving())
			s.electUnclean("t", 0)
			require.Equal(t, s.order[survivor], s.c.Leader("t", 0))
			s.expect(lossRecords)
		})
	}
}

// The last in-sync replica cannot be opened. It is marked offline, so that an unclean election finds the others.
func TestUncleanElectionPassesOverABrokenReplica(t *testing.T) {
	withLastCopy(t, func(t *testing.T, s lossStage, bad int32) {
		require.NoError(t, vfs.WriteFile(s.c.Disk(bad), s.dir+"/meta", []byte("damaged")))
		s.start(s.order...)
		testwait.Until(t, "it is marked", func() bool {
			b := s.c.Broker(s.c.Controller())
			return b != nil && slices.Contains(b.View().Image().Partition("t", 0).State.Offline, bad)
		})
		synctest.Wait() // until every broker has seen the mark and the others' registrations
		require.Equal(t, 1, s.count("vivarium elect -type unclean t 0"))
		s.electUnclean("t", 0)
		s.stop(bad)
		s.expect(lossRecords)
		saved, err := partition.LoadOffsets(s.c.Disk(bad), "broker/"+offsetsFile)
		require.NoError(t, err)
		require.Len(t, saved, 1)
		require.EqualValues(t, lossRecords, saved[0].Offset, "the evidence stays for the day of a repair")
	})
}

func TestReassignedReplicaLeavesNoEvidence(t *testing.T) {
	withLossStage(t, nil, func(t *testing.T, s lossStage) {
		back := s.order[2]
		reassign := func(replicas []int32) {
			testwait.Until(t, "a controller takes the reassignment", func() bool {
				b := s.c.Broker(s.c.Controller())
				return b != nil && b.Admin().Reassign(s.ctx, "t", 0, replicas, backend.MoveOptions{}).Code == kerr.None
			})
		}
		reassign(s.order[:2])
		pause(s.ctx, 2*upkeep.CheckpointPeriod)
		s.kill(back)
		reassign(s.order)
		s.start(back)
		testwait.Until(t, "all are in sync", func() bool { return len(s.c.InSync("t", 0)) == 3 })
		require.Zero(t, s.count(lossMessage))
	})
}

// Records that were deleted while the replica with the best log was down do not come back with it.
func TestBestLogDeletesWhatOthersHave(t *testing.T) {
	withLossStage(t, nil, func(t *testing.T, s lossStage) {
		bad := s.order[0]
		lateStage(t, s)
		p := s.c.Broker(bad).ReplicaHost().All()[0]
		require.NoError(t, p.Log().Retention.DeleteRecordsBefore(3))
		s.stop(bad)
		s.start(s.order...)
		testwait.Until(t, "all are in sync", func() bool { return len(s.c.InSync("t", 0)) == 3 })
		r := s.c.Broker(s.serving()).Stats().Replicas[0]
		require.Equal(t, []int64{3, lossRecords}, []int64{r.LogStart, r.LogEnd})
		require.Empty(t, s.setAside(s.order[1]))
	})
}
