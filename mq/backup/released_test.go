package backup_test

import (
	"archive/zip"
	"bytes"
	"flag"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/gatewaystate"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// storedState is something that a release has stored, and that every later release must find.
type storedState struct {
	populate, check func(*testing.T, gatewayCluster)
}

// archives lists what each release wrote into its archive, which never changes. An archive has a data directory, and a
// backup of that directory.
var archives = map[string][]storedState{
	"gateways-e7f2238f.zip": {gatewaysVersion1},
	"bus-9cc9fadb.zip":      {gatewaysVersion1, amqpVersion2, mqttVersion2, groupOffsets, jobsInEveryState},
	"bus-7e23e7a3.zip": {
		gatewaysVersion1, amqpVersion2, mqttVersion2, offsetTrailer, jobsInEveryState, thinnedLog, queueTrailer, crashCounts,
	},
	"bus-732397c3.zip": {
		gatewaysVersion1, amqpVersion2, mqttVersion2, offsetTrailer, jobsInEveryState, thinnedLog, queueTrailer, crashCounts,
		recipeZnodes, processedTable,
	},
	"bus-8a06a971.zip": {
		gatewaysVersion1, amqpVersion2, mqttVersion2, offsetTrailer, jobsInEveryState, thinnedLog, queueTrailer, crashCounts,
		recipeZnodes, processedTable, deadInput,
	},
	"bus-9f500910.zip": {
		gatewaysVersion1, amqpVersion2, mqttVersion2, offsetTrailer, jobsInEveryState, thinnedLog, queueTrailer, crashCounts,
		recipeZnodes, processedTable, deadInput, coalescedJobs,
	},
	"bus-1c5f01bd.zip": {
		gatewaysVersion1, amqpVersion2, mqttVersion2, offsetTrailer, jobsInEveryState, thinnedLog, queueTrailer, crashCounts,
		recipeZnodes, processedTable, deadInput, coalescedJobs, redriveMarks,
	},
	"bus-d6db5714.zip": {
		gatewaysVersion1, amqpVersion2, mqttVersion2, offsetTrailer, jobsInEveryState, thinnedLog, queueTrailer, crashCounts,
		recipeZnodes, processedTable, deadInput, coalescedJobs, redriveMarks, awaitedQueue, rememberedRetention,
	},
	"bus-342e7990.zip": {
		gatewaysVersion1, amqpVersion2, mqttVersion2, offsetTrailer, jobsInEveryState, thinnedLog, queueTrailer, crashCounts,
		recipeZnodes, processedTable, deadInput, coalescedJobs, redriveMarks, awaitedQueue, rememberedRetention, redrivenEvent,
	},
	"bus-e1aba2bd.zip": {
		gatewaysVersion1, amqpVersion2, mqttVersion2, offsetTrailer, jobsInEveryState, thinnedLog, queueTrailer, crashCounts,
		recipeZnodes, processedTable, deadInput, coalescedJobs, redriveMarks, awaitedQueue, rememberedRetention, redrivenEvent,
	},
	"bus-8f3778ef.zip": {
		gatewaysVersion1, amqpVersion2, mqttVersion2, offsetTrailer, jobsInEveryState, thinnedLog, queueTrailer, crashCounts,
		recipeZnodes, processedTable, deadInput, coalescedJobs, redriveMarks, rememberedRetention, redrivenEvent,
	},
	"bus-1f4a2d01.zip": {
		gatewaysVersion1, amqpVersion2, mqttVersion2, offsetTrailer, jobsInEveryState, thinnedLog, queueTrailer, crashCounts,
		recipeZnodes, processedTable, deadInput, coalescedJobs, redriveMarks, rememberedRetention, redrivenEvent,
	},
}

// triedArchives returns all archives in a thorough run, and otherwise the first and the latest of a whole bus.
func triedArchives() map[string][]storedState {
	tried := maps.Clone(archives)
	if !sim.Thorough() && *writeArchive == "" {
		maps.DeleteFunc(tried, func(name string, _ []storedState) bool {
			return name != "bus-9cc9fadb.zip" && name != "bus-1f4a2d01.zip"
		})
	}
	return tried
}

var writeArchive = flag.String("write-archive", "", "the name of an archive to write, in a checkout of its release")

func TestDataOfReleases(t *testing.T) {
	for name, states := range triedArchives() {
		t.Run(name, func(t *testing.T) {
			archive := filepath.Join("testdata", name)
			if name == *writeArchive {
				synctest.Test(t, func(t *testing.T) { archiveStates(t, archive, states) })
			}
			checkArchive(t, archive, states)
		})
	}

	for _, name := range nodeArchives {
		t.Run(name, func(t *testing.T) {
			archive := filepath.Join("testdata", name)
			if name == *writeArchive {
				archiveNode(t, archive)
				return // release 7e23e7a cannot run a node on the check's network
			}
			checkNodeArchive(t, archive)
		})
	}

	for _, name := range clusterArchives {
		t.Run(name, func(t *testing.T) {
			archive := filepath.Join("testdata", name)
			if name == *writeArchive {
				synctest.Test(t, func(t *testing.T) { archiveCluster(t, archive) })
			}
			synctest.Test(t, func(t *testing.T) { checkClusterArchive(t, archive) })
		})
	}

	for _, name := range crashArchives {
		t.Run(name, func(t *testing.T) {
			archive := filepath.Join("testdata", name)
			if name == *writeArchive {
				synctest.Test(t, func(t *testing.T) { archiveCrash(t, archive) })
			}
			synctest.Test(t, func(t *testing.T) { checkCrashArchive(t, archive) })
		})
	}
}

func checkArchive(t *testing.T, archive string, states []storedState) {
	dir := unzip(t, archive)
	stream := must(os.ReadFile(filepath.Join(dir, "backup")))(t)

	for name, cfg := range map[string]mq.ClusterConfig{
		"directory": {Brokers: 1, Servers: 1, DataDir: filepath.Join(dir, "data")},
		"backup":    {Brokers: 1, Servers: 1, Backup: bytes.NewReader(stream), Broker: mq.Config{LogRetention: -1}}, // as on a disk
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(10 * time.Minute) // every bubble begins at the instant at which the archive was begun
				c := startWithGateways(t, cfg)
				for _, state := range states {
					state.check(t, c)
				}
			})
		})
	}
}

// gatewayCluster is a cluster whose gateways for MQTT and AMQP start at their first use. They keep it out of idle mode.
type gatewayCluster struct {
	*mqtest.Cluster
	gateways func() gatewaystate.Gateways
}

func startWithGateways(t *testing.T, cfg mq.ClusterConfig) gatewayCluster {
	c := mqtest.Start(t, cfg)
	return gatewayCluster{c, sync.OnceValue(func() gatewaystate.Gateways {
		return gatewaystate.Gateways{MQTT: c.MQTT().Addr(), AMQP: c.AMQP().Addr(), Dial: c.Dial}
	})}
}

func archiveStates(t *testing.T, archive string, states []storedState) {
	dir := t.TempDir()
	c := startWithGateways(t, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: filepath.Join(dir, "data"), Broker: mq.Config{LogRetention: archivedRetention}})
	for _, state := range states {
		state.populate(t, c)
	}

	var stream bytes.Buffer
	must(backup.Write(t.Context(), c.Connect(), &stream, backup.Config{}))(t)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "backup"), stream.Bytes(), 0o600))
	require.NoError(t, c.Close())
	zipDirectory(t, archive, dir)
}

// zipDirectory leaves out two files that a start makes again: megabytes of filler, and a note on this machine's disk.
func zipDirectory(t *testing.T, archive, dir string) {
	for _, name := range []string{"reserve", "mount"} {
		for _, file := range must(filepath.Glob(filepath.Join(dir, "*", "*", name)))(t) {
			require.NoError(t, os.Remove(file))
		}
	}

	var zipped bytes.Buffer
	w := zip.NewWriter(&zipped)
	require.NoError(t, w.AddFS(os.DirFS(dir)))
	require.NoError(t, w.Close())
	require.NoError(t, os.WriteFile(archive, zipped.Bytes(), 0o600))
}

func unzip(t *testing.T, archive string) (dir string) {
	files := must(zip.OpenReader(archive))(t)
	defer files.Close()
	dir = t.TempDir()
	require.NoError(t, os.CopyFS(dir, files))
	return dir
}
