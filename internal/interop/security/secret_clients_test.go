package security

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
)

// Clients in other languages write to a node with a secret, and read from it, with the settings of the manual.
func TestOtherLanguagesWithTheSecretsPEMFiles(t *testing.T) {
	command, dir, ports := harness.BuildCommand(t, harness.Root), t.TempDir(), testport.Free(t, 3)
	broker := fmt.Sprint("localhost:", ports[0])
	run := func(t *testing.T, input, name string, args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(harness.Context(t), name, args...)
		cmd.Dir = dir
		cmd.Stdin = strings.NewReader(input)
		cmd.Stderr = t.Output()
		out, err := cmd.Output()
		require.NoError(t, err, "%s: %s", name, out)
		return string(out)
	}
	run(t, "", command, "secret", "bus.secret")
	run(t, "", command, "secret", "-secret-file", "bus.secret", "-pem", "bus")
	node := harness.StartProgram(t, filepath.Join(dir, "log"), command, "node", "-id", "1", "-data", filepath.Join(dir, "data"),
		"-hosts", fmt.Sprintf("%s:%d:%d", broker, ports[1], ports[2]), "-secret-file", filepath.Join(dir, "bus.secret"))
	require.True(t, node.Serves(t))

	page, err := os.ReadFile(filepath.Join(harness.Root, "mq/docs/operations/secure.md"))
	require.NoError(t, err)
	blocks := regexp.MustCompile("(?s)```properties\n(.*?)```").FindAllSubmatch(page, -1)
	require.Len(t, blocks, 2)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "librdkafka.properties"), blocks[0][1], 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "java.properties"), blocks[1][1], 0o600))
	for _, topic := range []string{"kcat", "python", "java"} {
		run(t, "", command, "topics", "-server", broker, "-secret-file", "bus.secret", "--create", "--topic", topic, "--partitions", "1")
	}

	t.Run("kcat", func(t *testing.T) {
		if _, err := exec.LookPath("kcat"); err != nil {
			t.Skip("kcat is not installed: apt-get install kcat")
		}
		run(t, "tea\n", "kcat", "-F", "librdkafka.properties", "-b", broker, "-t", "kcat", "-P")
		require.Equal(t, "tea\n", run(t, "", "kcat", "-F", "librdkafka.properties", "-b", broker, "-t", "kcat", "-C", "-c", "1"))
	})
	testdata, err := filepath.Abs("testdata")
	require.NoError(t, err)
	t.Run("Python", func(t *testing.T) {
		out := run(t, "", harness.ConfluentPython(t), filepath.Join(testdata, "round_trip.py"), broker, "python", "librdkafka.properties")
		require.Equal(t, "tea\n", out)
	})
	t.Run("Java", func(t *testing.T) {
		jars := filepath.Join(harness.KafkaArtifact(t, "kafka-clients", "4.4.0"), "*")
		out := run(t, "", "java", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", jars,
			filepath.Join(testdata, "RoundTrip.java"), broker, "java", "java.properties")
		require.Equal(t, "tea\n", out)
	})
}
