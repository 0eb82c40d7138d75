//go:build integration

package server_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/storage/dircheck"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

const (
	busyPartitions = 8
	brokerDir      = "data/mq-1"
)

// powerCut is what a loss of power leaves of a cluster that writes to many logs.
type powerCut struct {
	disks        []*vfs.Mem
	acknowledged []string
}

// busyCluster writes to all partitions of a topic, on disks whose syncs take 20 ms.
type busyCluster struct {
	processes []process
	mu        sync.Mutex
	powerCut
	stopLoad func()
}

func startBusy(t *testing.T, disks ...*vfs.Mem) *busyCluster {
	return startBusyWith(t, func(vfs.Op) error { return nil }, disks...)
}

// startBusyWith lets fault fail the disks' operations.
func startBusyWith(t *testing.T, fault func(vfs.Op) error, disks ...*vfs.Mem) *busyCluster {
	var slow []vfs.FS
	for _, disk := range disks {
		slow = append(slow, realDisk{vfs.Inject(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir {
				time.Sleep(20 * time.Millisecond) // virtual
			}
			return fault(op)
		})})
	}
	c := &busyCluster{processes: startOn(t, t.Context(), slow), disks: disks}
	client, err := c.processes[0].Connect(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "events", Partitions: busyPartitions, Replicas: len(disks)}))
	producer, err := client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	require.NoError(t, err)

	ctx, cancel := context.WithCancel(t.Context())
	var senders sync.WaitGroup
	for i := range int32(busyPartitions) {
		senders.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				value := fmt.Sprintf("<record %d of %d>", n, i)
				if producer.SendSync(ctx, &mq.Record{Topic: "events", Partition: i, Value: []byte(value)}) != nil {
					return
				}
				c.mu.Lock()
				c.acknowledged = append(c.acknowledged, value)
				c.mu.Unlock()
			}
		})
	}
	c.stopLoad = func() {
		cancel()
		senders.Wait()
	}
	t.Cleanup(c.stopLoad)
	return c
}

// cut returns the disks after a loss of power. Without rng they keep only what is synced.
func (c *busyCluster) cut(rng *rand.Rand) powerCut {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	cut := powerCut{acknowledged: slices.Clone(c.acknowledged)}
	for _, disk := range c.disks {
		if rng == nil {
			cut.disks = append(cut.disks, onlySynced(disk))
		} else {
			cut.disks = append(cut.disks, disk.CrashClone(rng))
		}
	}
	return cut
}

func onlySynced(disk *vfs.Mem) *vfs.Mem {
	for first := range disk.Crashes(vfs.CrashOptions{}) {
		return first
	}
	return nil
}

// cutWithCopies returns a power cut that leaves acknowledged records only in the redo logs, after a load of some time.
func cutWithCopies(t *testing.T, machines int, after time.Duration) (cut powerCut) {
	synctest.Test(t, func(t *testing.T) {
		var disks []*vfs.Mem
		for range machines {
			disks = append(disks, vfs.NewMem())
		}
		c := startBusy(t, disks...)
		testwait.Sleep(after)
		cut = c.cut(nil)
	})
	require.True(t, cut.needsReplay(t))
	return cut
}

func contentOf(t *testing.T, disk vfs.FS, name string) []byte {
	content, err := vfs.ReadFile(disk, name, 64<<20)
	require.NoError(t, err)
	return content
}

// needsReplay reports whether an acknowledged record is in the segments of no broker.
func (c powerCut) needsReplay(t *testing.T) bool {
	var segments []byte
	for _, disk := range c.disks {
		_, files := walk(disk, "data")
		for _, name := range files {
			if strings.Contains(name, "/topics/") {
				segments = append(segments, bytes.TrimRight(contentOf(t, disk, name), "\x00")...)
			}
		}
	}
	return slices.ContainsFunc(c.acknowledged, func(value string) bool { return !bytes.Contains(segments, []byte(value)) })
}

// requireAllRecords starts on the disks, and reads every acknowledged record.
func (c powerCut) requireAllRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		var disks []vfs.FS
		for _, disk := range c.disks {
			disks = append(disks, realDisk{disk})
		}
		processes := startOn(t, ctx, disks)
		client, err := processes[0].Connect(ctx)
		require.NoError(t, err)
		defer client.Close()
		requireValues(t, ctx, client, c.acknowledged)
		for _, p := range processes {
			testwait.Within(t, time.Minute, "all is healthy", func() bool { return p.Health() == nil })
		}
	})
}

func requireValues(t *testing.T, ctx context.Context, client *mq.Client, values []string) {
	starts := map[mq.TopicPartition]int64{}
	for i := range int32(busyPartitions) {
		starts[mq.TopicPartition{Topic: "events", Partition: i}] = mq.OffsetEarliest
	}
	missing := map[string]bool{}
	for _, value := range values {
		missing[value] = true
	}
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Partitions: starts})
	require.NoError(t, err)
	defer consumer.Close()
	for record, err := range consumer.Records(ctx) {
		require.NoError(t, err, "%d acknowledged records are missing", len(missing))
		delete(missing, string(record.Value))
		if len(missing) == 0 {
			break
		}
	}
	require.Empty(t, missing)
}

func TestPowerFailsUnderALoadOnManyLogs(t *testing.T) {
	for _, machines := range []int{1, 3} {
		for _, seed := range sim.Seeds(t, "0-2", "0") {
			t.Run(fmt.Sprint(machines, "/", seed), func(t *testing.T) {
				var cuts []powerCut
				synctest.Test(t, func(t *testing.T) {
					rng := rand.New(rand.NewPCG(seed, 0))
					var disks []*vfs.Mem
					for range machines {
						disks = append(disks, vfs.NewMemNames(vfs.NameSync(seed%3)))
					}
					c := startBusy(t, disks...)
					testwait.Sleep(3 * time.Second)
					cuts = append(cuts, c.cut(nil), c.cut(rng))
					testwait.Sleep(12 * time.Second)
					for range 6 { // the redo logs are being emptied
						testwait.Sleep(time.Duration(rng.IntN(500)) * time.Millisecond)
						cuts = append(cuts, c.cut(rng))
					}
				})
				require.True(t, cuts[0].needsReplay(t), "no record depends on a replay")
				for _, cut := range cuts {
					cut.requireAllRecords(t)
				}
			})
		}
	}
}

// asReleasesRead fails if releases without a redo log would refuse the directory.
func asReleasesRead(t *testing.T, disk vfs.FS) error {
	return json.Unmarshal(contentOf(t, disk, brokerDir+"/broker.json"), &struct{ Version int }{})
}

func (c powerCut) requireNoRedoLog(t *testing.T) {
	require.NotEmpty(t, c.acknowledged)
	require.False(t, c.needsReplay(t))
	require.NoError(t, asReleasesRead(t, c.disks[0]))
	names, err := c.disks[0].ReadDir(brokerDir)
	require.NoError(t, err)
	require.NotContains(t, names, "redo")
}

func TestEveryStopRemovesTheRedoLog(t *testing.T) {
	for _, stop := range []func(process) error{process.Close, func(p process) error { return p.Shutdown(context.Background()) }} {
		synctest.Test(t, func(t *testing.T) {
			c := startBusy(t, vfs.NewMem())
			testwait.Sleep(2 * time.Second)
			require.Error(t, asReleasesRead(t, c.disks[0]))
			require.NoError(t, stop(c.processes[0]))
			c.cut(nil).requireNoRedoLog(t)
		})
	}
}

func TestRedoLogIsReplayedWithSharingOff(t *testing.T) {
	cut := cutWithCopies(t, 1, 2*time.Second)
	synctest.Test(t, func(t *testing.T) {
		b := startBusWith(t, realDisk{cut.disks[0]}, "data", mq.Config{Properties: map[string]string{"log.shared.syncs": "never"}})
		requireValues(t, b.ctx, b.client, cut.acknowledged)
		b.write("events", busyPartitions)
		cut.requireNoRedoLog(t)
	})
}

// R35.2
func TestUnreadableMarkCountsAsSet(t *testing.T) {
	cut := cutWithCopies(t, 1, 2*time.Second)
	name := brokerDir + "/broker.json"
	identity := contentOf(t, cut.disks[0], name)
	identity[bytes.Index(identity, []byte(`"redo":"`))+10] ^= 1
	require.NoError(t, vfs.WriteFile(cut.disks[0], name, identity))
	cut.requireAllRecords(t)
}

func TestRepairReplaysTheRedoLog(t *testing.T) {
	cut := cutWithCopies(t, 1, 8*time.Second) // the saved high watermarks are beyond the segments
	readOnly := vfs.Inject(cut.disks[0], func(op vfs.Op) error {
		if op.Changes() {
			t.Errorf("a check changes the disk: %v", op)
		}
		return nil
	})
	report, err := dircheck.Repair(t.Context(), readOnly, brokerDir, false)
	require.NoError(t, err)
	require.Empty(t, slices.Concat(report.Damage, report.Lost, report.Left))
	require.Contains(t, fmt.Sprint(report.Notes), "is pending")

	report, err = dircheck.Repair(t.Context(), cut.disks[0], brokerDir, true)
	require.NoError(t, err)
	require.Empty(t, slices.Concat(report.Damage, report.Lost, report.Left))
	cut.disks[0] = onlySynced(cut.disks[0])
	cut.requireNoRedoLog(t)
	cut.requireAllRecords(t)
}

func removeRedoLog(t *testing.T, disk *vfs.Mem) {
	_, files := walk(disk, brokerDir+"/redo")
	for _, name := range files {
		require.NoError(t, vfs.Remove(disk, name))
	}
}

// R35.6
func TestLostRedoLogIsMadeUpForByOtherReplicas(t *testing.T) {
	cut := cutWithCopies(t, 3, 2*time.Second)
	removeRedoLog(t, cut.disks[0])
	cut.requireAllRecords(t)
}

// writablePartitions starts a bus, and counts the partitions that take a record. It also returns what the bus says.
func writablePartitions(t *testing.T, disk vfs.FS) (writable int, said string) {
	synctest.Test(t, func(t *testing.T) {
		b := startBus(t, realDisk{disk}, "data")
		for i := range int32(busyPartitions) {
			producer, err := b.client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
			require.NoError(t, err)
			ctx, cancel := context.WithTimeout(b.ctx, 3*time.Second)
			if producer.SendSync(ctx, &mq.Record{Topic: "events", Partition: i}) == nil {
				writable++
			}
			cancel()
		}
		said = fmt.Sprint(b.log.String(), b.cluster.Health())
	})
	return writable, said
}

// R35.6: the distrust outlasts a loss of power at any moment of the start that finds the redo log gone.
func TestOnlyCopyWaitsAfterALostRedoLog(t *testing.T) {
	disk := cutWithCopies(t, 1, 2*time.Second).disks[0]
	removeRedoLog(t, disk)
	var mu sync.Mutex
	var interrupted []*vfs.Mem
	rng := rand.New(rand.NewPCG(1, 1))
	writable, said := writablePartitions(t, vfs.Inject(disk, func(op vfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if op.Kind == vfs.OpSyncDir && strings.HasSuffix(op.Name, "mq-1") {
			interrupted = append(interrupted, disk.CrashClone(rng))
		}
		return nil
	}))
	require.Zero(t, writable)
	require.Contains(t, said, "the redo log is damaged or missing")

	require.NotEmpty(t, interrupted)
	for _, disk := range interrupted {
		writable, _ = writablePartitions(t, disk)
		require.Zero(t, writable)
	}
}

// R35.5
func TestOnlyTheReplicaThatCannotBeRestoredIsDistrusted(t *testing.T) {
	disk := cutWithCopies(t, 1, 2*time.Second).disks[0]
	writable, _ := writablePartitions(t, vfs.Inject(disk, func(op vfs.Op) error {
		if op.Kind == vfs.OpWrite && strings.Contains(filepath.ToSlash(op.Name), "/3/log/") {
			return syscall.EIO
		}
		return nil
	}))
	require.Equal(t, busyPartitions-1, writable)

	disk = onlySynced(disk)
	writable, said := writablePartitions(t, disk)
	require.Equal(t, busyPartitions-1, writable, "the disk works again, but the records are gone")
	require.Contains(t, said, "vivarium repair")

	report, err := dircheck.Repair(t.Context(), disk, brokerDir, true)
	require.NoError(t, err)
	require.Contains(t, fmt.Sprint(report.Lost), "partition 3: any offsets from")
	writable, _ = writablePartitions(t, disk)
	require.Equal(t, busyPartitions, writable)
}

// The records of a whole period carry no sync mark above each other. Once the redo log has dropped them, damage to them
// looks like a torn write.
func TestSavedWatermarkReportsDamageThatLooksTorn(t *testing.T) {
	var disk *vfs.Mem
	synctest.Test(t, func(t *testing.T) {
		c := startBusy(t, vfs.NewMem())
		testwait.Sleep(3 * time.Second)
		c.stopLoad()
		testwait.Sleep(20 * time.Second)
		disk = c.cut(nil).disks[0]
	})
	_, files := walk(disk, brokerDir+"/topics")
	for _, name := range files {
		content := contentOf(t, disk, name)
		if at := bytes.Index(content, []byte("<record 30 of 3>")); at >= 0 {
			clear(content[at : at+16])
			require.NoError(t, vfs.WriteFile(disk, name, content))
		}
	}

	report, err := dircheck.Repair(t.Context(), disk, brokerDir, false)
	require.NoError(t, err)
	require.Contains(t, fmt.Sprint(report.Lost), "partition 3: offsets 30-30")
	_, said := writablePartitions(t, disk)
	require.Contains(t, said, "truncated a torn tail")
	require.Regexp(t, `level=ERROR.*lost.*partition=3`, said)
}

func TestSmallVolumeSharesNoSyncs(t *testing.T) {
	var cut powerCut
	synctest.Test(t, func(t *testing.T) {
		c := startBusy(t, vfs.NewMem())
		testwait.Sleep(2 * time.Second)
		require.True(t, c.cut(nil).needsReplay(t))
		c.disks[0].SetCapacity(32 << 20)
		testwait.Sleep(3 * time.Second)
		c.cut(nil).requireNoRedoLog(t)

		c.disks[0].SetCapacity(64 << 20)
		testwait.Sleep(3 * time.Second)
		c.disks[0].Fill()
		testwait.Sleep(3 * time.Second)
		cut = c.cut(nil)
	})
	cut.requireNoRedoLog(t)
	cut.disks[0].SetCapacity(64 << 20)
	cut.requireAllRecords(t)
}

// Another program fills a volume of 64 MiB after the power cut, and the segments have to grow.
func TestReplayOnAFullVolumeUsesTheReserve(t *testing.T) {
	var disk *vfs.Mem
	synctest.Test(t, func(t *testing.T) {
		mem := vfs.NewMem() // logs in memory do not preallocate
		b := startBusWith(t, mem, "data", mq.Config{Properties: map[string]string{"log.shared.syncs": "always"}})
		b.fill("events", busyPartitions)
		producer, err := b.client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
		require.NoError(t, err)
		for i := range int32(20 * busyPartitions) {
			require.NoError(t, producer.SendSync(b.ctx, &mq.Record{Topic: "events", Partition: i % busyPartitions, Value: make([]byte, 15_000)}))
		}
		synctest.Wait()
		disk = onlySynced(mem)
	})
	other, err := disk.OpenFile("other", os.O_RDWR|os.O_CREATE, 0o600)
	require.NoError(t, err)
	require.NoError(t, other.Truncate(64<<20-disk.Used()))
	disk.Fill()

	synctest.Test(t, func(t *testing.T) {
		b := startBus(t, disk, "data")
		require.Contains(t, b.log.String(), "the disk is full")
		disk.SetCapacity(-1)
		producer, err := b.client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
		require.NoError(t, err)
		for i := range int32(busyPartitions) {
			record := &mq.Record{Topic: "events", Partition: i}
			require.NoError(t, producer.SendSync(b.ctx, record))
			require.EqualValues(t, 21, record.Offset)
		}
	})
}
