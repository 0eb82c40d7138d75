//go:build integration

package cluster

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/replication/repair"
	"github.com/vivarium-go/vivarium/mq/internal/replication/upkeep"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// rot is a cluster whose files a test damages. Its partition t-0 has rotRecords records, in three segments.
type rot struct {
	lossStage
	values map[int64]string
}

const (
	rotRecords    = 12
	damageMessage = `level=ERROR msg="a replica is damaged`
)

func rotValue(offset int) string {
	return fmt.Sprintf("record-%02d%s", offset, strings.Repeat(".", 800))
}

func withRot(t *testing.T, copies int, cfg brokercfg.Config, fn func(t *testing.T, w rot)) {
	inBubble(t, 20*time.Minute, func(ctx context.Context, t *testing.T) {
		w := rot{lossStage{log: &testlog.Buffer{}}, map[int64]string{}}
		cfg.LogRetention, cfg.OffsetsTopicNumPartitions = -1, 1
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: copies, Servers: 1, Broker: cfg, Logger: slog.New(slog.NewTextHandler(w.log, nil))})
		w.rawClient = newRawClient(ctx, t, c)
		defer w.close()
		defer func() {
			lines := strings.SplitAfter(w.log.String(), "\n")
			if t.Failed() {
				t.Log(strings.Join(lines[max(len(lines)-30, 0):], ""))
			}
		}()
		w.create("t", 1, int16(copies), map[string]string{"segment.bytes": "4096"})
		w.awaitTopic("t")
		w.order = c.Broker(1).View().Image().Partition("t", 0).Replicas
		for range rotRecords {
			w.write()
		}
		pause(ctx, upkeep.CheckpointPeriod+time.Second) // for the saved high watermarks, and the first scrub
		fn(t, w)
	})
}

// scrubOften makes a pass of the scrub follow the last one after a second.
var scrubOften = brokercfg.Config{Properties: map[string]string{"log.scrub.interval.ms": "1000"}}

var noScrub = brokercfg.Config{LogScrubBytesPerSecond: -1}

func (w rot) write() {
	value := rotValue(len(w.values))
	w.values[w.mustProduce("t", 0, -1, records(nil, value)).BaseOffset] = value
}

func (w rot) disk(id int32) *vfs.Mem { return w.c.Disk(id) }

func (w rot) state() zklayout.PartitionState {
	return w.c.Broker(w.any()).View().Image().Partition("t", 0).State
}

// files returns the contents of a broker's files, by path.
func (w rot) files(id int32) map[string][]byte {
	all := map[string][]byte{}
	var walk func(dir string)
	walk = func(dir string) {
		names, _ := w.disk(id).ReadDir(dir)
		for _, name := range names {
			if data, err := vfs.ReadFile(w.disk(id), path.Join(dir, name), 1<<20); err == nil {
				all[path.Join(dir, name)] = data
			} else {
				walk(path.Join(dir, name))
			}
		}
	}
	walk("broker")
	return all
}

// named returns the paths of a broker's files that contain a text.
func (w rot) named(id int32, text string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(w.files(id))), func(name string) bool { return !strings.Contains(name, text) })
}

// overwrite changes a file in place, as a disk does.
func (w rot) overwrite(id int32, name string, data []byte) {
	f, err := w.disk(id).OpenFile(name, os.O_RDWR, 0)
	require.NoError(w.t, err)
	defer f.Close()
	require.NoError(w.t, f.Truncate(int64(len(data))))
	_, err = f.WriteAt(data, 0)
	require.NoError(w.t, err)
	require.NoError(w.t, f.Sync())
}

// flip changes a bit of a record, wherever a broker has it.
func (w rot) flip(id int32, offset int) { w.flipText(id, rotValue(offset)) }

func (w rot) flipText(id int32, text string) {
	found := false
	for name, data := range w.files(id) {
		if at := bytes.Index(data, []byte(text)); at >= 0 {
			data[at] ^= 1
			w.overwrite(id, name, data)
			found = true
		}
	}
	require.True(w.t, found, text)
}

// whole waits until every broker is ready and in sync, and checks that each has all records and no trace of damage.
func (w rot) whole() {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.ctx, 3*time.Minute)
	defer cancel()
	for _, id := range slices.Concat(w.order, w.order) { // the repair of one may find the damage of another
		require.NoError(w.t, w.c.Broker(id).Ready(ctx))
	}
	sameLogs(w.t, w.ctx, w.c, "t", 0)
	testwait.Until(w.t, "the list is empty", func() bool { return len(w.state().Damaged) == 0 && len(w.state().ISR) == len(w.order) })
	pause(w.ctx, 600*time.Millisecond) // for a new leader's high watermark
	require.Equal(w.t, w.values, w.readAll(w.c.Leader("t", 0), "t", 0))
	for _, id := range w.order {
		require.NoError(w.t, w.c.Broker(id).Health())
		require.Empty(w.t, w.named(id, "damaged"))
	}
}

// scrubbed waits for a whole pass of a broker's scrub.
func (w rot) scrubbed(id int32, fresh bool) {
	passes := w.c.Broker(id).ReplicaHost().RepairStats().ScrubPasses + int64(oneIf(!fresh))
	testwait.Until(w.t, "a pass ends", func() bool { return w.c.Broker(id).ReplicaHost().RepairStats().ScrubPasses > passes })
}

// read returns the values of one fetch.
func (w rot) read(id int32, offset int64) (map[int64]string, kerr.Code) {
	p, err := w.fetch(id, "t", 0, offset, 0)
	require.NoError(w.t, err)
	values := map[int64]string{}
	_, err = codec.EachRecord(p.RecordBatches, offset, func(at int64, _, value []byte) { values[at] = string(value) })
	require.NoError(w.t, err)
	return values, kerr.Code(p.ErrorCode)
}

// harms return what becomes of a file's content; nil removes the file.
var harms = map[string]func([]byte) []byte{
	"flipped": func(b []byte) []byte {
		if used := bytes.TrimRight(b, "\x00"); len(used) > 0 {
			b[len(used)/3] ^= 1
		}
		return b
	},
	"truncated": func(b []byte) []byte { return b[:len(bytes.TrimRight(b, "\x00"))/2] },
	"zeroed":    func(b []byte) []byte { return make([]byte, len(b)) },
	"missing":   func([]byte) []byte { return nil },
}

// Every file of a broker is damaged in turn, while the broker runs, after it has stopped, and after a kill.
func TestEveryFileIsRepaired(t *testing.T) {
	ends := map[string]func(rot, int32){"running": nil, "stopped": func(w rot, id int32) { w.stop(id) }, "killed": func(w rot, id int32) { w.kill(id) }}
	for _, packed := range []bool{false, true} {
		for when, end := range ends {
			for how, harm := range harms {
				if sim.Sampled() && how != "flipped" {
					continue
				}
				t.Run(fmt.Sprintf("packed=%t/%s/%s", packed, when, how), func(t *testing.T) {
					cfg := brokercfg.Config{Properties: maps.Clone(scrubOften.Properties)}
					if packed {
						maps.Copy(cfg.Properties, packing.Properties)
					}
					withRot(t, 3, cfg, func(t *testing.T, w rot) { w.damageEachFile(end, harm, packed) })
				})
			}
		}
	}
}

func (w rot) damageEachFile(end func(rot, int32), harm func([]byte) []byte, packed bool) {
	bad := w.order[0]
	w.create("relaxed", 1, 3, map[string]string{"flush.messages": "100"})
	require.Zero(w.t, w.commit("g", "", -1, 7))
	w.stop(bad) // for the checkpoints
	w.start(bad)
	w.whole()
	require.NoError(w.t, vfs.WriteFile(w.disk(bad), "broker/"+stagesFile, []byte("[]")))
	names := w.named(bad, "")
	if packed { // the other files are the same as without packing
		names = w.named(bad, "/packed/")
	}
	require.GreaterOrEqual(w.t, len(names), 2)
	for _, name := range names {
		if end != nil {
			end(w, bad)
		}
		before, there := w.files(bad)[name]
		damaged := harm(slices.Clone(before))
		if there && damaged == nil {
			require.NoError(w.t, vfs.Remove(w.disk(bad), name))
		} else if there {
			w.overwrite(bad, name, damaged)
		}
		fmt.Fprintln(w.log, "DAMAGED", name)
		w.start(bad)
		w.scrubbed(bad, end != nil)
		w.whole()
		require.EqualValues(w.t, 7, w.committed("g"))
		harmless := slices.Contains([]string{"lock", "boot", "reserve", ".idx"}, strings.TrimLeft(path.Base(name), "0123456789"))
		if now, still := w.files(bad)[name]; still && !harmless && damaged != nil && !bytes.Equal(before, damaged) {
			require.NotEqual(w.t, damaged, now, name)
		}
	}
	w.write()
	w.kill(bad) // whatever has been mended must last
	found := w.count("damaged")
	w.start(bad)
	w.scrubbed(bad, true)
	w.whole()
	require.Equal(w.t, found, w.count("damaged"))
	require.Empty(w.t, w.named(bad, setaside.DirName))
}

// A read finds the damage, the leader hands over, and the broker says so once.
func TestDamageIsFoundByItsReaders(t *testing.T) {
	for who, find := range map[string]func(w rot, bad int32){
		"consumer": func(w rot, bad int32) {
			w.flip(bad, 2)
			values, _ := w.read(bad, 0)
			require.Len(w.t, values, 2)
			_, code := w.read(bad, 2)
			require.Equal(w.t, kerr.KafkaStorageError, code)
		},
		"follower": func(w rot, bad int32) {
			w.stop(w.order[1])
			w.c.ReplaceDisk(w.order[1], vfs.NewMem())
			w.flip(bad, 2)
			w.start(w.order[1])
		},
		"coordinator": func(w rot, bad int32) {
			require.Zero(w.t, w.commit("some-group", "", -1, 7))
			require.Zero(w.t, w.commit("g", "", -1, 7))
			first := w.coordinator("g")
			next := w.c.Broker(1).View().Image().Partition("__consumer_offsets", 0).Replicas[1]
			w.flipText(next, "some-group")
			w.stop(first)
			w.start(first)
			require.EqualValues(w.t, 7, w.committed("some-group"))
		},
		"compaction": func(w rot, bad int32) {
			w.create("c", 1, 3, map[string]string{"cleanup.policy": "compact", "segment.bytes": "4096", "min.cleanable.dirty.ratio": "0"})
			for i := range 10 {
				w.mustProduce("c", 0, -1, records(nil, rotValue(50+i)))
			}
			w.flip(bad, 51)
			pause(w.ctx, 2*upkeep.CompactPeriod)
		},
	} {
		t.Run(who, func(t *testing.T) {
			withRot(t, 3, noScrub, func(t *testing.T, w rot) {
				find(w, w.order[0])
				testwait.Until(t, "it is repaired", func() bool { return w.count("a damaged replica is repaired") == 1 })
				w.write()
				w.whole()
				require.Equal(t, 1, w.count(damageMessage))
				require.Equal(t, 1, w.count("level=ERROR")-w.count("loading a coordinator"))
			})
		})
	}
}

// Whichever replicas are damaged, no two are copied at a time, and together they give back every record.
func TestDamageInDifferentPlaces(t *testing.T) {
	for _, c := range []struct{ copies, damaged int }{{3, 2}, {3, 3}, {2, 2}} {
		t.Run(fmt.Sprint(c.damaged, " of ", c.copies), func(t *testing.T) {
			withRot(t, c.copies, scrubOften, func(t *testing.T, w rot) {
				for i, id := range w.order[:c.damaged] {
					w.flip(id, 1+4*i)
					w.flip(id, 3+4*i)
				}
				testwait.Until(t, "all are repaired", func() bool {
					repairing, completed := 0, 0
					for _, id := range w.order {
						s := w.c.Broker(id).ReplicaHost().RepairStats()
						repairing, completed = repairing+s.Repairing, completed+int(s.Completed)
					}
					require.LessOrEqual(t, repairing, 1)
					return completed == c.damaged
				})
				w.whole()
			})
		})
	}
}

// Where all copies have lost the same record, nothing is deleted.
func TestDamageInTheSamePlace(t *testing.T) {
	withRot(t, 2, scrubOften, func(t *testing.T, w rot) {
		w.flip(1, 5)
		w.flip(2, 5)
		pause(w.ctx, time.Minute)
		require.Len(t, w.state().ISR, 1)
		for _, id := range w.order {
			require.ErrorContains(t, w.c.Broker(id).Health(), "damaged")
			require.Contains(t, string(bytes.Join(slices.Collect(maps.Values(w.files(id))), nil)), rotValue(rotRecords-1))
		}
		require.Equal(t, 1, w.count("a repair is stuck"))

		w.deleteTopic(w.any(), "t")
		testwait.Until(t, "the files go with the topic", func() bool { return len(w.named(1, "topics/"))+len(w.named(2, "topics/")) == 0 })
		testwait.Until(t, "so does the damage", func() bool { return w.c.Broker(1).Health() == nil && w.c.Broker(2).Health() == nil })
	})
}

func TestOnlyCopyServesWhatIsWhole(t *testing.T) {
	withRot(t, 1, scrubOften, func(t *testing.T, w rot) {
		w.flip(1, 10) // in the last segment, which a start after a kill would read
		w.scrubbed(1, false)
		pause(w.ctx, time.Second)
		for range 2 {
			require.ErrorContains(t, w.c.Broker(1).Health(), "run vivarium repair broker")
			require.Equal(t, 1, w.c.Broker(1).Stats().Repair.Damaged)
			require.Empty(t, w.named(1, ".damaged"))
			w.write()
			before, _ := w.read(1, 0)
			_, code := w.read(1, 10)
			after, _ := w.read(1, 11)
			require.Equal(t, kerr.KafkaStorageError, code)
			require.Len(t, before, 10)
			require.Len(t, after, len(w.values)-11)
			w.kill(1)
			w.start(1)
		}
		require.Equal(t, 3, w.count(`stop the broker and run vivarium repair broker"`), "once for each process")

		w.write()
		_, code := w.c.Broker(1).ReplicaHost().OfTopic("t")[0].DeleteRecords(-1)
		require.Zero(t, code)
		pause(w.ctx, 2*time.Minute)
		require.NoError(t, w.c.Broker(1).Health(), "the damaged segment is gone")
	})
}

// The last member of the ISR keeps its files until another replica has joined.
func TestLastReplicaInSyncIsRepairedLast(t *testing.T) {
	withRot(t, 3, scrubOften, func(t *testing.T, w rot) {
		bad := w.order[0]
		w.stop(w.order[1:]...)
		w.flip(bad, 2)
		pause(w.ctx, time.Minute)
		require.Equal(t, bad, w.c.Leader("t", 0))
		require.Empty(t, w.named(bad, ".damaged"))
		w.start(w.order...)
		w.whole()
		require.EqualValues(t, 1, w.c.Broker(bad).Stats().Repair.Completed)
	})
}

// The repair waits for disk space. Meanwhile no restart brings the replica back, though nothing reads the damage again.
func TestKnownDamageIsRemembered(t *testing.T) {
	withRot(t, 3, noScrub, func(t *testing.T, w rot) {
		bad := w.order[0]
		w.flip(bad, 2)
		w.disk(bad).SetCapacity(1 << 40)
		total, free, err := vfs.Space(w.disk(bad), "broker")
		require.NoError(t, err)
		w.disk(bad).SetCapacity(total - free + 1<<19)
		w.read(bad, 2)
		for _, end := range []func(...int32){w.kill, w.stop} {
			end(w.order...)
			w.start(w.order...)
			pause(w.ctx, time.Minute)
			require.NotContains(t, w.state().ISR, bad)
			require.ErrorContains(t, w.c.Broker(bad).Health(), "is damaged")
			w.write()
		}
		w.disk(bad).SetCapacity(-1)
		w.whole()
	})
}

// startOn starts a broker whose disk operations pass a hook.
func (w rot) startOn(id int32, hook func(vfs.Op) error) {
	cfg := w.c.BrokerConfig(id)
	cfg.FS = vfs.Inject(w.disk(id), hook)
	b, err := broker.Start(w.ctx, cfg)
	require.NoError(w.t, err)
	w.c.Adopt(b)
	w.close()
}

// The power fails before each change of the disk that a repair makes.
func TestRepairIsInterruptedEverywhere(t *testing.T) {
	for name, cfg := range map[string]brokercfg.Config{"own files": {}, "packed": packing} {
		t.Run(name, func(t *testing.T) {
			withRot(t, 3, cfg, func(t *testing.T, w rot) {
				bad, crashes := w.order[0], make(chan *vfs.Mem, 1000)
				w.stop(bad)
				w.flip(bad, 2)
				var done atomic.Bool
				w.startOn(bad, func(op vfs.Op) error {
					if op.Changes() && strings.Contains(op.Name, topicsDir) && !done.Load() {
						crashes <- w.disk(bad).CrashClone(rand.New(rand.NewPCG(uint64(len(crashes)), 1)))
					}
					return nil
				})
				w.scrubbed(bad, true)
				w.whole()
				done.Store(true)
				require.Greater(t, len(crashes), 20)
				for i := 0; len(crashes) > 0; i++ {
					disk := <-crashes
					if i%4 == 0 || !sim.Sampled() {
						w.kill(bad)
						w.c.ReplaceDisk(bad, disk)
						w.start(bad)
						w.scrubbed(bad, true)
						w.whole()
					}
				}
			})
		})
	}
}

// One bit in the journal costs no replica for good. A partition that only this broker has keeps the journal there.
func TestJournalIsKeptForItsOnlyCopies(t *testing.T) {
	withRot(t, 3, packing, func(t *testing.T, w rot) {
		bad := w.order[0]
		require.Zero(t, w.createOn(w.any(), "alone", bad))
		w.mustProduce("alone", 0, -1, records(nil, "a"))
		w.stop(bad)
		w.flip(bad, 2)
		journal := w.named(bad, "/packed/")
		w.start(bad)
		testwait.Until(t, "the other one is repaired", func() bool { return len(w.state().ISR) == 3 })
		require.ErrorContains(t, w.c.Broker(bad).Health(), "alone-0 is damaged, and no other replica is in sync: stop the broker and run vivarium repair")
		require.Zero(t, w.createOn(w.any(), "new", bad))
		w.mustProduce("new", 0, -1, records(nil, "b"))
		require.Equal(t, journal, w.named(bad, "/packed/"))
		require.Equal(t, 1, w.count("level=ERROR"))

		w.deleteTopic(w.any(), "alone")
		testwait.Until(t, "the journal goes", func() bool { return len(w.named(bad, "/packed/")) == 0 })
		require.Zero(t, w.createOn(w.any(), "later", bad))
		w.mustProduce("later", 0, -1, records(nil, "c"))
		require.True(t, isPacked(w.c.Broker(bad), "later", 0))
		w.kill(bad)
		w.start(bad)
		w.whole()
		require.Equal(t, map[int64]string{0: "b"}, w.readAll(bad, "new", 0))
		require.Equal(t, map[int64]string{0: "c"}, w.readAll(bad, "later", 0))
	})
}

// A person elects a replica that lacks records. What is whole of them in the damaged files outlives the repair.
func TestRepairKeepsWhatTheLeaderLacks(t *testing.T) {
	for name, cfg := range map[string]brokercfg.Config{"own files": {}, "packed": packing} {
		t.Run(name, func(t *testing.T) {
			cfg.MinInsyncReplicas = 1
			withRot(t, 2, cfg, func(t *testing.T, w rot) {
				bad, other := w.order[0], w.order[1]
				w.stop(other)
				for range 3 {
					w.write()
				}
				w.kill(bad)
				w.flip(bad, rotRecords+1)
				w.start(bad, other)
				require.ErrorContains(t, w.c.Broker(bad).Health(), "vivarium repair")
				pause(w.ctx, time.Second)
				w.electUnclean("t", 0)
				maps.DeleteFunc(w.values, func(offset int64, _ string) bool { return offset >= rotRecords })
				w.whole()
				require.Equal(t, map[int64]string{12: rotValue(12), 14: rotValue(14)}, w.setAside(bad))
			})
		})
	}
}

func TestDamagedIdentityIsNotGuessed(t *testing.T) {
	withRot(t, 1, brokercfg.Config{}, func(t *testing.T, w rot) {
		const name = "broker/" + identityFile
		w.stop(1)
		whole := w.files(1)[name]
		w.overwrite(1, name, []byte("{"))
		require.ErrorContains(t, w.c.Restart(w.ctx, 1), "broker.json is damaged: unexpected end of JSON input, and no other broker has t-0 in sync")
		require.Equal(t, []byte("{"), w.files(1)[name])

		w.overwrite(1, name, bytes.Replace(whole, []byte(`"broker":1`), []byte(`"broker":3`), 1))
		w.start(1) // the cluster knows the directory's id
		w.whole()
		require.Equal(t, whole, w.files(1)[name])
	})
}

// A pass that is slower than the deploys still ends, and an idle broker reads nothing until the next.
func TestScrubGoesOnAfterARestart(t *testing.T) {
	withRot(t, 1, brokercfg.Config{LogScrubBytesPerSecond: 4096}, func(t *testing.T, w rot) {
		for range 300 { // a minute of reading
			w.write()
		}
		w.flip(1, 310)
		for range 6 {
			w.kill(1)
			w.start(1)
			pause(w.ctx, repair.ScrubDelay+25*time.Second)
			require.LessOrEqual(t, w.c.Broker(1).Stats().Repair.ScrubbedBytes, int64(27*4096))
			if w.c.Broker(1).Stats().Repair.ScrubPasses > 0 {
				break
			}
		}
		before := w.c.Broker(1).Stats().Repair
		require.Equal(t, 1, before.Damaged)
		pause(w.ctx, time.Minute)
		require.Equal(t, before, w.c.Broker(1).Stats().Repair)
	})
}

// A replica whose write has failed returns by itself, also as the only one.
func TestFailedReplicaIsOpenedAgain(t *testing.T) {
	for _, copies := range []int{1, 3} {
		for name, cfg := range map[string]brokercfg.Config{"own files": {}, "packed": packing} {
			t.Run(fmt.Sprint(copies, " with ", name), func(t *testing.T) {
				withRot(t, copies, cfg, func(t *testing.T, w rot) {
					bad := w.order[0]
					var failing, unreadable atomic.Bool
					w.stop(bad)
					w.startOn(bad, func(op vfs.Op) error {
						if (op.Changes() && failing.Load()) || (op.Kind == vfs.OpOpen && filepath.Base(op.Name) == "meta" && unreadable.Load()) {
							return syscall.EIO
						}
						return nil
					})
					w.whole()
					w.write()
					failing.Store(true)
					if p, err := w.produce(w.c.Leader("t", 0), "t", 0, -1, records(nil, "x")); err == nil && p.ErrorCode == 0 {
						w.values[p.BaseOffset] = "x"
					}
					pause(w.ctx, 20*time.Second)
					require.Error(t, w.c.Broker(bad).Health())
					unreadable.Store(true) // the first attempt fails too
					failing.Store(false)
					pause(w.ctx, 10*time.Second)
					unreadable.Store(false)
					w.write()
					w.whole()
					w.kill(bad)
					w.start(bad)
					w.whole()
				})
			})
		}
	}
}

// The list of moves is lost while a move is under way. The half copy must not count as a second replica.
func TestDamagedListOfMoves(t *testing.T) {
	withShelf(t, 1, func(t *testing.T, s *shelf) {
		s.fill()
		half := path.Join("b", topicsDir, s.c.Broker(1).View().Image().Topics.Get("t").ID.String(), "0", "log")
		s.stop()
		require.NoError(t, vfs.MakeDir(s.mem, half))
		require.NoError(t, vfs.WriteFile(s.mem, "b/"+stagesFile, []byte(`[{"topic":`)))
		s.restart("a", "b")
		require.Len(t, s.led(), 4)
		require.Equal(t, []int32{0, 2}, s.in("a"))
		require.NoError(t, s.c.Broker(1).Health())
	})
}

// A damaged replica lists itself again if a write of the partition's state has dropped the list.
func TestRepairOutlastsADroppedList(t *testing.T) {
	withRot(t, 3, scrubOften, func(t *testing.T, w rot) {
		w.flip(w.order[0], 1)
		w.flip(w.order[1], 5)
		session, topic := w.c.Broker(w.order[2]).View().Session(), w.c.Broker(1).View().Image().Topics.Get("t")
		for range 5 {
			testwait.Until(t, "a replica is listed", func() bool { return len(w.state().Damaged) > 0 || w.count("is repaired") == 2 })
			_, err := session.AmendState(w.ctx, topic, 0, func(s zklayout.PartitionState) (zklayout.PartitionState, bool) {
				s.Damaged = nil
				return s, true
			})
			require.NoError(t, err)
		}
		testwait.Until(t, "both are repaired", func() bool { return w.count("is repaired") == 2 })
		w.whole()
	})
}

// A sector that the disk cannot read is damage too.
func TestUnreadableSectorIsRepaired(t *testing.T) {
	withRot(t, 3, brokercfg.Config{}, func(t *testing.T, w rot) {
		bad := w.order[0]
		segment := w.named(bad, "/log/00000001.seg")[0]
		w.stop(bad)
		var moved atomic.Bool
		w.startOn(bad, func(op vfs.Op) error {
			if op.Kind == vfs.OpRename && filepath.Base(op.Name) == "0" {
				moved.Store(true)
			}
			if op.Kind == vfs.OpRead && filepath.ToSlash(op.Name) == segment && !moved.Load() {
				return &fs.PathError{Op: "read", Path: op.Name, Err: syscall.EIO}
			}
			return nil
		})
		testwait.Until(t, "it is repaired", func() bool { return w.count("is repaired") == 1 })
		w.whole()
	})
}

// After a step back to this release, the files of a later one stay as they are.
func TestLaterFormatIsNoDamage(t *testing.T) {
	withRot(t, 3, noScrub, func(t *testing.T, w rot) {
		bad := w.order[0]
		w.kill(bad)
		name := w.named(bad, "/0/log/MANIFEST")[0]
		later := w.files(bad)[name]
		later = later[:len(later)-4]
		later[4]++ // the version
		later = binary.LittleEndian.AppendUint32(later, crc32.Checksum(later, crc32.MakeTable(crc32.Castagnoli)))
		w.overwrite(bad, name, later)
		w.start(bad)
		pause(w.ctx, 10*time.Second)
		require.Equal(t, later, w.files(bad)[name])
		require.ErrorContains(t, w.c.Broker(bad).Health(), "is offline")
	})
}

// Each of two new copies fits on the disk, and both together do not.
func TestRepairsShareTheDiskSpace(t *testing.T) {
	withRot(t, 3, noScrub, func(t *testing.T, w rot) {
		bad := w.order[0]
		w.create("big", 2, 3, map[string]string{"segment.bytes": "65536"})
		w.awaitTopic("big")
		for i := range int32(32) {
			w.mustProduce("big", i%2, -1, records(nil, strings.Repeat("x", 128<<10)))
		}
		w.stop(bad)
		for _, name := range w.named(bad, w.c.Broker(w.any()).View().Image().Topics.Get("big").ID.String()) {
			if path.Base(name) == "meta" {
				w.overwrite(bad, name, []byte("damaged"))
			}
		}
		w.disk(bad).SetCapacity(1 << 40)
		total, free, err := vfs.Space(w.disk(bad), "broker")
		require.NoError(t, err)
		w.disk(bad).SetCapacity(total - free + 4<<20)
		w.start(bad)
		stats := w.c.Broker(bad).ReplicaHost().RepairStats
		testwait.Until(t, "one is repaired", func() bool { return stats().Completed > 0 })
		require.Equal(t, 1, stats().Damaged, "the other one waits")
		w.whole()
	})
}

// A high watermark without files is what vivarium repair reports as a lost partition.
func TestDeletedTopicLeavesNoWatermark(t *testing.T) {
	withRot(t, 1, noScrub, func(t *testing.T, w rot) {
		id := w.c.Broker(1).View().Image().Topics.Get("t").ID
		saved := func() bool { return bytes.Contains(w.files(1)["broker/offsets"], id[:]) }
		require.True(t, saved())
		w.deleteTopic(1, "t")
		pause(w.ctx, 2*upkeep.CheckpointPeriod)
		require.False(t, saved())
	})
}
