//go:build integration

package dircheck_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/dircheck"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

const brokerDir = "data/mq-1"

func TestMutants(t *testing.T) {
	sim.Mutants{Dir: "../..", Tests: "Test(LostMarkers|RepairAfter|SalvagedCopy).*", Args: []string{"-test.failfast"}}.Test(t)
}

// shape is how a cluster stored its data, and how it ended.
type shape struct {
	brokers        int
	packed, killed bool
	log            *slog.Logger // nil: the test's output
}

var shapes = []shape{{brokers: 1}, {brokers: 1, killed: true}, {brokers: 1, packed: true}, {brokers: 1, packed: true, killed: true}}

func (s shape) String() string { return fmt.Sprintf("packed=%v,killed=%v", s.packed, s.killed) }

func (s shape) start(t *testing.T, disk *vfs.Mem) *mqtest.Cluster {
	cfg := mq.ClusterConfig{Brokers: s.brokers, Servers: 1, DataDir: "data", FS: disk, Logger: s.log}
	cfg.Broker.OffsetsTopicNumPartitions, cfg.Broker.TxnTopicNumPartitions = 1, 1
	if s.packed {
		cfg.Broker.Properties = map[string]string{"log.pack.min.replicas": "0"}
	}
	return mqtest.Start(t, cfg)
}

// history is a stopped cluster's disk, and what topic t holds there, by offset.
type history struct {
	shape
	disk           *vfs.Mem
	topicID        string
	all, committed map[int64]string
	end            int64
}

var errAbort = errors.New("abort")

// write stores plain records and the interleaved transactions of two producers, of which some are aborted.
func write(t *testing.T, s shape) (h history) {
	synctest.Test(t, func(t *testing.T) {
		h = history{shape: s, disk: vfs.NewMem()}
		c, ctx := s.start(t, h.disk), t.Context()
		client := c.Connect()
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1, Replicas: s.brokers, Configs: map[string]string{"segment.bytes": "1024"}}))
		topic, err := client.DescribeTopic(ctx, "t")
		require.NoError(t, err)
		h.topicID = zklayout.ID(topic.ID).String()
		producers := make([]*mq.Producer, 3)
		for i, id := range []string{"", "a", "b"} {
			producers[i], err = client.NewProducer(mq.ProducerConfig{TransactionalID: id})
			require.NoError(t, err)
		}
		n := 0
		records := func() []*mq.Record {
			n++
			return []*mq.Record{{Topic: "t", Value: fmt.Appendf(nil, "record-%02d", n)}, {Topic: "t"}}[:1+n%2]
		}
		for round := range 6 {
			require.NoError(t, producers[0].SendSync(ctx, records()...))
			_ = producers[1].Transact(ctx, func(a *mq.Transaction) error {
				require.NoError(t, errors.Join(a.Send(records()...), producers[1].Flush(ctx)))
				_ = producers[2].Transact(ctx, func(b *mq.Transaction) error {
					require.NoError(t, errors.Join(b.Send(records()...), producers[2].Flush(ctx)))
					return []error{nil, errAbort}[round%2]
				})
				require.NoError(t, errors.Join(a.Send(records()...), producers[1].Flush(ctx)))
				return []error{errAbort, nil, nil}[round%3]
			})
		}
		require.NoError(t, producers[0].SendSync(ctx, records()...))
		require.NoError(t, client.CommitOffsets(ctx, "g", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "t"}: {Offset: 3}}))
		h.all, h.committed, h.end = read(t, client)
		time.Sleep(6 * time.Second) // the high watermarks are saved
		require.Less(t, len(h.committed), len(h.all))
		if !s.killed {
			require.NoError(t, c.Shutdown(ctx))
		}
		h.disk = h.disk.Clone()
	})
	return h
}

// read appends a record to topic t, and returns the records up to it, as both kinds of consumers see them, and the
// log's new end. So it fails if a transaction hangs.
func read(t *testing.T, client *mq.Client) (all, committed map[int64]string, end int64) {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	p, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	last := &mq.Record{Topic: "t", Value: []byte("last")}
	require.NoError(t, p.SendSync(ctx, last))
	all, committed = map[int64]string{}, map[int64]string{}
	for isolation, seen := range map[mq.Isolation]map[int64]string{mq.ReadUncommitted: all, mq.ReadCommitted: committed} {
		c, err := client.NewConsumer(mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{{Topic: "t"}: 0}, Isolation: isolation, AutoOffsetReset: mq.ResetNone})
		require.NoError(t, err)
		for r, err := range c.Records(ctx) {
			require.NoError(t, err)
			seen[r.Offset] = string(r.Value)
			if r.Offset == last.Offset {
				break
			}
		}
		require.NoError(t, c.Close())
	}
	return all, committed, last.Offset + 1
}

// files returns the contents of the files at and below a directory.
func files(t *testing.T, disk vfs.FS, dir string) map[string][]byte {
	names, err := disk.ReadDir(dir)
	if err != nil {
		data, err := vfs.ReadFile(disk, dir, 16<<20)
		require.NoError(t, err)
		return map[string][]byte{dir: data}
	}
	all := map[string][]byte{}
	for _, name := range names {
		maps.Copy(all, files(t, disk, path.Join(dir, name)))
	}
	return all
}

func overwrite(t *testing.T, disk vfs.FS, name string, at int, b []byte) {
	f, err := disk.OpenFile(name, os.O_RDWR, 0)
	require.NoError(t, err)
	_, err = f.WriteAt(b, int64(at))
	require.NoError(t, errors.Join(err, f.Close()))
}

// damageRecord returns a copy of the disk in which broker 1 has a wrong byte in a record's value.
func (h history) damageRecord(t *testing.T, value string) *vfs.Mem {
	disk := h.disk.Clone()
	for name, data := range files(t, disk, brokerDir) {
		if at := bytes.Index(data, []byte(value)); at >= 0 {
			overwrite(t, disk, name, at, []byte("X"))
		}
	}
	return disk.Clone()
}

func repair(t *testing.T, disk vfs.FS, apply bool) dircheck.Report {
	report, err := dircheck.Repair(t.Context(), disk, brokerDir, apply)
	require.NoError(t, err)
	require.Empty(t, report.Left)
	return report
}

// named returns the offsets of topic t that lines of a report name after some words.
func (h history) named(lines []string, words string) (offsets []int64) {
	pattern := regexp.MustCompile("(?:topic t|" + h.topicID + ") partition 0: " + words + ` (\d+)-(\d+)`)
	for _, m := range pattern.FindAllStringSubmatch(strings.Join(lines, "\n"), -1) {
		from, _ := strconv.ParseInt(m[1], 10, 64)
		last, _ := strconv.ParseInt(m[2], 10, 64)
		for ; from <= last; from++ {
			offsets = append(offsets, from)
		}
	}
	return offsets
}

// requireServes starts the broker, and checks that it has exactly what the report does not name.
func (h history) requireServes(t *testing.T, disk *vfs.Mem, report dircheck.Report) {
	require.Empty(t, repair(t, disk, false).Damage)
	lost, doubted := h.named(report.Lost, "offsets"), h.named(report.Lost, "the outcome of transactions within offsets")
	synctest.Test(t, func(t *testing.T) {
		c := h.start(t, disk)
		client := c.Connect()
		all, committed, end := read(t, client)
		require.Greater(t, end, h.end, "offsets are not used again")
		for offset := range h.end {
			value, written := h.all[offset]
			_, wasCommitted := h.committed[offset]
			got, kept := all[offset]
			_, shown := committed[offset]
			require.Equal(t, written && !slices.Contains(lost, offset), kept, "offset %d: %v", offset, report)
			require.True(t, !kept || got == value)
			require.True(t, wasCommitted || !shown, "offset %d was aborted: %v", offset, report)
			require.True(t, shown || !kept || !wasCommitted || slices.Contains(doubted, offset), "offset %d was committed: %v", offset, report)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		_, err := client.CommittedOffsets(ctx, "g")
		require.NoError(t, err)
		require.NoError(t, c.Broker(1).Health())
	})
}

func seeds() uint64 {
	if n, err := strconv.ParseUint(os.Getenv("VIVARIUM_REPAIR_SEEDS"), 10, 64); err == nil {
		return n
	}
	return 12
}

// Damage anywhere in the partitions' files costs exactly what the report names. One wrong byte costs one batch at most.
func TestRepairKeepsWhatItDoesNotName(t *testing.T) {
	for _, s := range shapes {
		h := write(t, s)
		require.Empty(t, repair(t, h.disk, false).Damage)
		whole := files(t, h.disk, brokerDir+"/topics")
		maps.DeleteFunc(whole, func(_ string, data []byte) bool { return len(data) == 0 })
		names := slices.Sorted(maps.Keys(whole))
		names = append(names, slices.DeleteFunc(slices.Clone(names), func(name string) bool { // segments are hit more often
			return !strings.HasSuffix(name, ".seg") || (!s.packed && !strings.Contains(name, h.topicID))
		})...)
		for seed := range seeds() {
			t.Run(fmt.Sprintf("%v,seed=%d", s, seed), func(t *testing.T) {
				rng, disk := rand.New(rand.NewPCG(seed, 0)), h.disk.Clone()
				name := names[rng.IntN(len(names))]
				data := bytes.TrimRight(whole[name], "\x00")
				at, kind := rng.IntN(len(data)), rng.IntN(8)
				t.Log(name, at, kind)
				switch kind {
				case 0:
					require.NoError(t, disk.Remove(name))
				case 1:
					require.NoError(t, vfs.WriteFile(disk, name, data[:at]))
				case 2, 3:
					overwrite(t, disk, name, at, make([]byte, min(400, len(data)-at)))
				default:
					overwrite(t, disk, name, at, []byte{data[at] ^ byte(1+rng.IntN(255))})
				}
				before := files(t, disk, brokerDir)
				listed := repair(t, disk, false)
				require.Equal(t, before, files(t, disk, brokerDir), "a listing changes nothing")
				report := repair(t, disk, true)
				require.Equal(t, listed.Lost, report.Lost)
				if kind > 3 {
					require.NotEmpty(t, report.Damage)
					require.LessOrEqual(t, len(h.named(report.Lost, "offsets")), 2, report)
					require.NotContains(t, strings.Join(report.Lost, "\n"), "outcome")
				}
				h.requireServes(t, disk, report)
			})
		}
	}
}

// Each marker in turn is lost beyond recognition. After a graceful end a checkpoint tells its outcome.
func TestLostMarkers(t *testing.T) {
	for _, s := range shapes[:2] {
		h := write(t, s)
		markers := 0
		for name, data := range files(t, h.disk, path.Join(brokerDir, "topics", h.topicID)) {
			for _, at := range regexp.MustCompile("\x20\x00\x00\x00\x08\x00\x00\x00[\x00\x01]\x0c").FindAllIndex(data, -1) {
				markers++
				disk := h.disk.Clone()
				overwrite(t, disk, name, at[0]-20, bytes.Repeat([]byte{0xff}, 30))
				report := repair(t, disk, true)
				require.True(t, s.killed || (len(report.Lost) == 1 && len(h.named(report.Lost, "offsets")) == 1), report)
				h.requireServes(t, disk, report)
			}
		}
		require.Equal(t, 12, markers)
	}
}

// After a kill or a power failure at any step, the next repair ends as the first would have, and the original is kept.
func TestRepairSurvivesCrashes(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for _, s := range []shape{shapes[0], shapes[3]} {
		h := write(t, s)
		disk := h.damageRecord(t, "last")
		var crashes []*vfs.Mem
		first := repair(t, vfs.Inject(disk, func(op vfs.Op) error {
			if op.Changes() {
				crashes = append(crashes, []*vfs.Mem{disk.Clone(), disk.CrashClone(rng)}[len(crashes)%2])
			}
			return nil
		}), true)
		require.Equal(t, []int64{h.end - 1}, h.named(first.Lost, "offsets"))
		for i, c := range append(crashes, disk) {
			if again := repair(t, c, true); len(again.Damage) > 0 {
				require.Equal(t, first.Lost, again.Lost)
			}
			aside := string(bytes.Join(slices.Collect(maps.Values(files(t, c, brokerDir+"/set-aside"))), nil))
			require.Contains(t, aside, "Xast")
			require.Contains(t, aside, first.Lost[0])
			require.Empty(t, repair(t, c, false).Damage)
			if i%3 == 0 { // a start is what takes time
				h.requireServes(t, c, first)
			}
		}
	}
}

// A broker that has run on the damaged files has recorded the damage, or has taken the partition offline. The repair
// undoes both.
func TestRepairAfterAStartOnDamagedFiles(t *testing.T) {
	for _, s := range shapes {
		h := write(t, s)
		for _, value := range []string{"record-05", "last"} {
			disk := h.damageRecord(t, value)
			var log bytes.Buffer
			logged := s
			logged.log = slog.New(slog.NewTextHandler(&log, nil))
			synctest.Test(t, func(t *testing.T) {
				c := logged.start(t, disk)
				ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
				defer cancel()
				consumer, err := c.Connect().NewConsumer(mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{{Topic: "t"}: 0}})
				require.NoError(t, err)
				for range consumer.Records(ctx) {
					time.Sleep(time.Millisecond)
				}
				_, err = dircheck.Repair(t.Context(), disk, brokerDir, false)
				require.ErrorIs(t, err, vfs.ErrLocked)
				require.NoError(t, consumer.Close())
				_ = c.Shutdown(t.Context()) // a damaged log may not close cleanly
			})
			unescaped := strings.ReplaceAll(log.String(), `\\`, `\`)
			require.Contains(t, unescaped, "vivarium repair "+filepath.FromSlash(brokerDir))
			h.requireServes(t, disk, repair(t, disk, true))
		}
	}
}

// Whichever broker was the last in sync, consumers get the record that a salvaged copy lacks, and so does that copy.
func TestSalvagedCopyYieldsToWholeOnes(t *testing.T) {
	for _, last := range []int32{1, 2} {
		h := write(t, shape{brokers: 3, packed: last == 2})
		synctest.Test(t, func(t *testing.T) {
			c := h.start(t, h.disk)
			c.WaitInSync("t", 0, 3)
			c.Stop(3)
			c.Stop(3 - last)
			c.WaitInSync("t", 0, 1)
			require.NoError(t, c.Shutdown(t.Context()))
		})
		disk := h.damageRecord(t, "record-05")
		require.NotEmpty(t, repair(t, disk, true).Lost)
		synctest.Test(t, func(t *testing.T) {
			c := h.start(t, disk)
			all, _, _ := read(t, c.Connect())
			require.Subset(t, all, h.all)
			time.Sleep(10 * time.Second)
			c.WaitInSync("t", 0, 3)
			require.NoError(t, c.Broker(1).Health())
			require.Contains(t, string(bytes.Join(slices.Collect(maps.Values(files(t, disk, brokerDir+"/topics"))), nil)), "record-05")
		})
	}
}

func TestFileThatCannotBeOpenedIsNoDamage(t *testing.T) {
	const name = brokerDir + "/set-aside/records.log"
	h := write(t, shapes[0])
	require.NoError(t, vfs.MakeDir(h.disk, path.Dir(name)))
	require.NoError(t, vfs.WriteFile(h.disk, name, nil))
	report, err := dircheck.Repair(t.Context(), vfs.Inject(h.disk, func(op vfs.Op) error {
		if op.Kind == vfs.OpOpen && strings.HasSuffix(op.Name, path.Base(name)) {
			return &os.PathError{Op: "open", Path: op.Name, Err: os.ErrPermission}
		}
		return nil
	}), brokerDir, true)
	require.NoError(t, err)
	require.Empty(t, report.Damage)
	require.Len(t, report.Left, 1)
	require.Contains(t, files(t, h.disk, brokerDir), name)
}
