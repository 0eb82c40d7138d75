package kafkaclients

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// TestKafkaStreams has Kafka Streams count words with exactly_once_v2 while each broker is killed, and the application twice within a transaction.
// Its last run has an empty directory, and rebuilds its store from a changelog that has been compacted. The output has every count of every word,
// from 1 to the last, once.
func TestKafkaStreams(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	program := harness.JavaProgram(t, "kafka-streams", "4.4.0", "WordCount")
	tg := harness.StartOurKafka(t, 3, false)
	w := &wordCount{t: t, cl: tg.Connect(t), rng: rand.New(rand.NewPCG(1, 1)), counts: map[string]int{}}
	w.program = append(program, strings.Join(tg.Seeds, ","))
	for _, name := range []string{"lines", "counts"} {
		require.NoError(t, w.cl.CreateTopic(harness.Context(t), mq.TopicSpec{Name: name, Partitions: 3, Replicas: 3}))
	}
	var err error
	w.producer, err = w.cl.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	const changelog = "wc-store-changelog"
	dir := t.TempDir()
	w.start(dir)
	for id := range int32(3) {
		w.awaitWork()
		tg.Kill(t, id+1)
		w.awaitWork()
		tg.Restart(t, id+1)
		tg.AwaitInSync(t, w.cl, "lines", "counts", changelog, "wc-store-repartition")
	}
	for _, next := range []string{dir, t.TempDir()} {
		w.await("the changelog is compacted", func() bool {
			return 2*len(visible(t, w.cl, changelog, mq.ReadUncommitted)) < len(visible(t, w.cl, "counts", mq.ReadUncommitted))
		})
		w.awaitWork()
		w.kill()
		t.Logf("killed with %d offsets of the output in an open transaction", unstable(t, w.cl, "counts"))
		w.start(next)
		w.awaitWork()
	}
	w.await("all is counted", func() bool {
		return unstable(t, w.cl, "counts") == 0 && len(visible(t, w.cl, "counts", mq.ReadCommitted)) >= len(w.want)
	})
	requireOnce(t, w.want, visible(t, w.cl, "counts", mq.ReadCommitted))
	t.Logf("%d words; %d records of the output are aborted; the changelog has %d", len(w.want),
		len(visible(t, w.cl, "counts", mq.ReadUncommitted))-len(w.want), len(visible(t, w.cl, changelog, mq.ReadUncommitted)))
}

// wordCount is the application and its input.
type wordCount struct {
	t        *testing.T
	cl       *mq.Client
	producer *mq.Producer
	rng      *rand.Rand
	counts   map[string]int
	want     []string

	program []string
	kill    func()
	running context.Context // its cause says why the process has ended
}

func (w *wordCount) start(dir string) {
	cmd := exec.Command(w.program[0], append(slices.Clone(w.program[1:]), dir)...)
	var out bytes.Buffer
	cmd.Stderr = &out
	require.NoError(w.t, cmd.Start())
	running, ended := context.WithCancelCause(context.Background())
	go func() {
		err := cmd.Wait()
		ended(fmt.Errorf("%v: %s", err, harness.LastLines(out.Bytes(), 40)))
	}()
	w.running, w.kill = running, func() {
		cmd.Process.Kill()
		<-running.Done()
	}
	w.t.Cleanup(w.kill)
}

// await waits for something, while the application must live.
func (w *wordCount) await(what string, ok func() bool) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.running, 2*time.Minute)
	defer cancel()
	for tick := time.Tick(70 * time.Millisecond); !ok(); <-tick {
		require.NoError(w.t, context.Cause(ctx), what)
	}
}

// awaitWork writes lines until the application has ended transactions with some hundred counts, and has another one open.
func (w *wordCount) awaitWork() {
	w.t.Helper()
	stable := func() (sum int64) {
		offsets, err := w.cl.ListStableOffsets(harness.Context(w.t), "counts", mq.OffsetLatest)
		require.NoError(w.t, err)
		for _, o := range offsets {
			sum += o.Offset
		}
		return sum
	}
	before := stable()
	w.await("the application counts", func() bool {
		words := make([]string, 20)
		for i := range words {
			words[i] = fmt.Sprint("w", w.rng.IntN(50))
			w.counts[words[i]]++
			w.want = append(w.want, fmt.Sprint(words[i], "=", w.counts[words[i]]))
		}
		require.NoError(w.t, w.producer.SendSync(harness.Context(w.t), &mq.Record{Topic: "lines", Key: []byte(words[0]), Value: []byte(strings.Join(words, " "))}))
		return stable() > before+300 && unstable(w.t, w.cl, "counts") > 0
	})
}
