package kafkaclients

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// kcatFlows are the stories of kcat, that is of librdkafka, over TCP.
var kcatFlows = []kafkaFlow{
	{name: "kcat list", run: flowKcatList},
	{name: "kcat produce and consume", run: flowKcatProduce},
	{name: "kcat codecs", run: flowKcatCodecs},
	{name: "kcat old protocol", run: flowKcatOld},
	{name: "kcat group", needs: "kcat group", run: flowKcatGroup},
}

// runKcat runs kcat with input and returns what it printed.
func runKcat(t testing.TB, tg *harness.KafkaTarget, input string, args ...string) string {
	t.Helper()
	path, err := exec.LookPath("kcat")
	if err != nil {
		if path, err = exec.LookPath("kafkacat"); err != nil {
			t.Skip("kcat is not installed: apt-get install kcat")
		}
	}
	if tg.Network != nil {
		t.Skip("kcat speaks TCP only")
	}
	ctx, cancel := context.WithTimeout(context.Background(), 40*time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, slices.Concat([]string{"-b", strings.Join(tg.Seeds, ",")}, kcatLogin(tg.Login), args)...)
	cmd.Stdin = strings.NewReader(input)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	require.NoError(t, cmd.Run(), "kcat %q: %s", args, &errs)
	return out.String()
}

// numbered returns n lines key:value.
func numbered(n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "k%d:value-%04d\n", i%7, i)
	}
	return b.String()
}

func flowKcatList(t *testing.T, tg *harness.KafkaTarget) {
	topic := tg.Topic(t, tg.Connect(t), 3)
	out := runKcat(t, tg, "", "-L", "-t", topic)
	require.Contains(t, out, fmt.Sprintf("%d brokers:", tg.Brokers))
	require.Contains(t, out, fmt.Sprintf("topic %q with 3 partitions", topic))
	require.NotContains(t, out, "leader -1")
}

func flowKcatProduce(t *testing.T, tg *harness.KafkaTarget) {
	cl := tg.Connect(t)
	for _, acks := range []string{"all", "1", "0"} {
		topic := tg.Topic(t, cl, 3)
		runKcat(t, tg, numbered(500), "-P", "-t", topic, "-K:", "-X", "acks="+acks)
		runKcat(t, tg, "", "-C", "-t", topic, "-o", "beginning", "-c", "500", "-q") // waits for the high watermark
		out := runKcat(t, tg, "", "-C", "-t", topic, "-o", "beginning", "-e", "-q", "-f", "%k:%s\\n")
		require.Equal(t, harness.SortedLines(numbered(500)), harness.SortedLines(out), "acks=%s", acks)
		out = runKcat(t, tg, "", "-C", "-t", topic, "-p", "0", "-o", "-1", "-e", "-q", "-f", "%p %o\\n")
		require.Contains(t, out, "0 ")
	}
	topic := tg.Topic(t, cl, 1)
	runKcat(t, tg, numbered(300), "-P", "-t", topic, "-K:", "-X", "enable.idempotence=true")
	out := runKcat(t, tg, "", "-C", "-t", topic, "-o", "beginning", "-e", "-q", "-f", "%k:%s\\n")
	require.Equal(t, numbered(300), out)
}

func flowKcatCodecs(t *testing.T, tg *harness.KafkaTarget) {
	cl := tg.Connect(t)
	for i, codec := range []string{"gzip", "snappy", "lz4", "zstd"} {
		topic := tg.Topic(t, cl, 1)
		runKcat(t, tg, numbered(400), "-P", "-t", topic, "-K:", "-z", codec)
		out := runKcat(t, tg, "", "-C", "-t", topic, "-o", "beginning", "-e", "-q", "-f", "%k:%s\\n")
		require.Equal(t, numbered(400), out, codec)
		got := harness.ConsumeN(t, cl, 400, harness.FromTopic(topic)) // and ours reads what librdkafka compressed
		require.Equal(t, "value-0399", string(got[399].Value), codec)
		if _, lacks := tg.Lacks["old Produce"]; !lacks {
			seen := map[int]bool{}
			for _, r := range franzN(t, tg.Franz(t, kgo.ConsumeTopics(topic)), 400) {
				seen[int(r.Attrs.CompressionType())] = true
			}
			delete(seen, 0) // librdkafka sends a batch as it is if compression would make it larger
			require.Equal(t, map[int]bool{i + 1: true}, seen, codec)
		}
	}
}

// flowKcatOld has kcat not ask for versions but use those of Kafka 0.11.
func flowKcatOld(t *testing.T, tg *harness.KafkaTarget) {
	topic := tg.Topic(t, tg.Connect(t), 1)
	old := []string{"-X", "api.version.request=false", "-X", "broker.version.fallback=0.11.0"}
	runKcat(t, tg, numbered(50), append([]string{"-P", "-t", topic, "-K:"}, old...)...)
	out := runKcat(t, tg, "", append([]string{"-C", "-t", topic, "-o", "beginning", "-e", "-q", "-f", "%k:%s\\n"}, old...)...)
	require.Equal(t, numbered(50), out)
}

// flowKcatGroup consumes as a group, twice: the second time nothing is left.
func flowKcatGroup(t *testing.T, tg *harness.KafkaTarget) {
	cl := tg.Connect(t)
	topic := tg.Topic(t, cl, 3)
	runKcat(t, tg, numbered(200), "-P", "-t", topic, "-K:")
	group := []string{"-q", "-X", "auto.offset.reset=earliest", "-f", "%k:%s\\n"}
	out := runKcat(t, tg, "", append(group, "-e", "-G", "g-"+topic, topic)...)
	require.Equal(t, harness.SortedLines(numbered(200)), harness.SortedLines(out))
	runKcat(t, tg, "x:last\n", "-P", "-t", topic, "-K:")
	out = runKcat(t, tg, "", append(group, "-e", "-G", "g-"+topic, topic)...)
	require.Equal(t, "x:last\n", out)
}
