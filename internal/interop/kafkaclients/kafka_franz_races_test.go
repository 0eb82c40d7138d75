package kafkaclients

import (
	"bytes"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// franzRace is the test of franz-go that fails by chance on Apache Kafka too: it counts __consumer_offsets among the
// two topics that it waits for. TestFranzTests leaves it out.
const franzRace = "Test848RegexBrokerResolves"

func TestFranzRace(t *testing.T) {
	if testing.Short() {
		t.Skip("takes minutes")
	}
	harness.CompareRacingTest(t, 20,
		func(t *testing.T, runs int) int {
			return repeatFranzRace(t, harness.StartOurKafka(t, 3, false, harness.KafkaRetention).Seeds, runs)
		},
		func(t *testing.T, runs int) int {
			return repeatFranzRace(t, harness.StartKraftKafkasWith(t, "4.4.0", 3, harness.KraftOptions{Newest: true}).Addrs, runs)
		})
}

func repeatFranzRace(t *testing.T, seeds []string, runs int) (failures int) {
	cmd := exec.CommandContext(t.Context(), "go", "test", "-v", "-vet=off", "github.com/twmb/franz-go/pkg/kgo", "-run=^"+franzRace+"$", fmt.Sprint("-count=", runs))
	cmd.Env = append(cmd.Environ(), "KGO_SEEDS="+strings.Join(seeds, ","), "KGO_LOG_LEVEL=none")
	out, _ := cmd.CombinedOutput() // the counts say more than the exit status

	passes := bytes.Count(out, []byte("--- PASS: "+franzRace+" "))
	failures = bytes.Count(out, []byte("--- FAIL: "+franzRace+" "))
	require.Equal(t, runs, passes+failures, harness.LastLines(out, 100))
	return failures
}
