//go:build integration

package kafkacli

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

func TestEmptyABroker(t *testing.T) {
	withShell(t, mq.ClusterConfig{}, func(t *testing.T, sh *shell) {
		sh.ok("topics $B --create --topic a --replica-assignment 1:2,1:3")
		sh.ok("console-producer $B --topic a", "kept")
		out := sh.ok("reassign-partitions $B --generate --broker-list 2,3 --topics-to-move-json-file " + sh.file(`{"topics": [{"topic": "a"}]}`))
		plan := "reassign-partitions $B --reassignment-json-file " + sh.file(strings.Split(out, "\n")[4])
		require.Contains(t, sh.ok(plan+" --verify"), "a-0, but replica set is 1,2 rather than 2,3.")
		require.Contains(t, sh.ok(plan+" --execute --throttle 100000"), "reassignments for a-0,a-1\n")
		require.Contains(t, sh.ok("topics $B --describe"), "follower.replication.throttled.replicas=0:3,1:2,leader.replication.throttled.replicas=0:1,0:2,1:1,1:3\n")
		synctest.Sleep(5 * time.Second)
		require.Equal(t, 2, strings.Count(sh.ok(plan+" --verify"), "is completed."))
		require.NotContains(t, sh.ok("topics $B --describe")+sh.ok("configs $B --describe --entity-type brokers"), "throttled")
		require.Contains(t, sh.ok("log-dirs $B --describe --broker-list 1"), `"partitions":[]`)
		sh.Kill(1)
		require.Equal(t, "kept\n", sh.ok("console-consumer $B --topic a --from-beginning --max-messages 1"))
	})
}

func TestPlansAreEvenAndCrossRacks(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		nRacks, racks, current := 1+rng.Int32N(3), map[int32]string{}, assignment{}
		for id := range nRacks * (1 + rng.Int32N(3)) {
			racks[id] = fmt.Sprint(id % nRacks)
		}
		factor := 1 + rng.IntN(min(3, len(racks)))
		for n := range 10 + rng.Int32N(50) {
			current[mq.TopicPartition{Topic: "a", Partition: n}] = make([]int32, factor)
		}
		proposed, err := spread(current, slices.Sorted(maps.Keys(racks)), racks)
		require.NoError(t, err)
		read, _, err := parseReassignment(string(proposed.json(nil)))
		require.NoError(t, err, seed)
		require.Equal(t, proposed, read, seed)
		held := make([]int, len(racks))
		for _, ids := range proposed {
			used := map[string]bool{}
			for _, id := range ids {
				used[racks[id]] = true
				held[id]++
			}
			require.Len(t, ids, factor, seed)
			require.Len(t, used, min(factor, int(nRacks)), seed)
		}
		require.LessOrEqual(t, slices.Max(held)-slices.Min(held), 2, seed)
	}
}

func TestMoveBetweenDirectories(t *testing.T) {
	withShell(t, mq.ClusterConfig{Broker: mq.Config{ExtraDataDirs: []string{"b"}}}, func(t *testing.T, sh *shell) {
		plan := func(broker int, dir string) string {
			return "reassign-partitions $B --reassignment-json-file " +
				sh.file(fmt.Sprintf(`{"partitions": [{"topic": "a", "partition": 0, "replicas": [%d], "log_dirs": [%q]}]}`, broker, filepath.FromSlash(dir)))
		}
		sh.ok("topics $B --create --topic a --replica-assignment 1")
		sh.ok("console-producer $B --topic a", "kept")
		here := plan(1, "b/mq-1")
		require.Contains(t, sh.ok(here+" --execute --replica-alter-log-dirs-throttle 1"), `"log_dirs":["broker"]`, "the way back")
		require.Contains(t, sh.ok(here+" --verify"), "replica a-0-1 is still in progress")
		require.Contains(t, sh.ok("log-dirs $B --describe"), `"offsetLag":1,"isFuture":true`)
		sh.ok(here + " --cancel")
		require.Contains(t, sh.ok(here+" --verify"), "is not being moved from log dir broker")
		there := plan(2, "b/mq-2")
		sh.ok(there + " --execute")
		synctest.Sleep(5 * time.Second)
		require.Contains(t, sh.ok(there+" --verify"), "replica a-0-2 completed successfully")
		require.Equal(t, "kept\n", sh.ok("console-consumer $B --topic a --from-beginning --max-messages 1"))
	})
	_, _, err := parseReassignment(`{"partitions": [{"topic": "a", "partition": 0, "replicas": [1], "log_dirs": ["any", "/b"]}]}`)
	require.ErrorContains(t, err, `1 "replicas" and 2 "log_dirs"`)
}
