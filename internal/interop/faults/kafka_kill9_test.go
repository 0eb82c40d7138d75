package faults

import (
	"context"
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

const (
	kill9Partitions = 6
	kill9Groups     = 4 // one for each partition of __consumer_offsets, so that every broker coordinates one
)

// kill9Calm is by default the longest backoff of Java's client, which the elections before a kill have started.
var kill9Calm = flag.Duration("calm", 1200*time.Millisecond, "TestKafkaKill9: how long the clients work undisturbed before each kill")

// pauses waits until a producer and its consumers have gone on, and returns their longest pauses since the last call, in milliseconds.
type pauses func() (producer, consumer int64)

// TestKafkaKill9 kills broker processes, also together with a ZooKeeper server, as when one process is both. Clients must go on while the dead broker
// is still registered, and see every record once. With -v it prints how long they paused.
func TestKafkaKill9(t *testing.T) {
	now := buildPrograms(t, harness.Root)
	victims := [...]string{"the controller", "another broker", "the controller and the ensemble's leader"}
	kills := 5 * len(victims)
	if testing.Short() {
		kills = len(victims)
	}
	for name, start := range map[string]func(*testing.T, *brokerCluster, string) pauses{"java": javaPauses, "ours": ourPauses} {
		t.Run(name, func(t *testing.T) {
			c := startBrokers(t, now, "-session", "18s")
			cl, znodes := c.Connect(t), harness.ConnectTo(t, c.ensemble.addrs()...)
			topic := c.Topic(t, cl, kill9Partitions)
			goOn := start(t, c, topic)
			goOn()
			var producer, consumer [len(victims)][]int64
			for i := range kills {
				kind, server := i%len(victims), c.ensemble.leader()
				awaitPreferredLeaders(t, cl, topic, "__consumer_offsets")
				info, err := cl.Cluster(harness.Context(t))
				require.NoError(t, err)
				victim := c.members[(int(info.Controller)-1+kind%2)%c.Brokers]
				calm := time.Now().Add(*kill9Calm)
				for goOn(); !testing.Short() && time.Now().Before(calm); {
					goOn()
				}
				if kind == 2 {
					server.Kill()
				}
				victim.Kill()
				p, q := goOn()
				producer[kind], consumer[kind] = append(producer[kind], p), append(consumer[kind], q)
				_, _, err = znodes.Get(harness.Context(t), fmt.Sprint("/brokers/ids/", victim.id))
				require.NoError(t, err, "the clients have waited for the end of the session")
				if kind == 2 {
					c.ensemble.start(server, now)
				}
				c.start(now, victim)
			}
			for i, victim := range victims {
				t.Logf("kill -9 of %s: the producer paused for %v ms, the slowest consumer for %v ms", victim, producer[i], consumer[i])
			}
		})
	}
}

// awaitPreferredLeaders waits until all replicas are in sync and the first of each partition leads.
func awaitPreferredLeaders(t *testing.T, cl *mq.Client, topics ...string) {
	for _, topic := range topics {
		harness.Eventually(t, "the preferred replicas lead "+topic, func() bool {
			info, err := cl.DescribeTopic(harness.Context(t), topic)
			return err == nil && !slices.ContainsFunc(info.Partitions, func(p mq.PartitionInfo) bool {
				_ = cl.ElectLeaders(harness.Context(t), mq.ElectPreferred, mq.TopicPartition{Topic: topic, Partition: p.Partition}) // refused until the replica is in sync
				return p.Leader != p.Replicas[0] || len(p.ISR) < len(p.Replicas)
			})
		})
	}
}

func javaPauses(t *testing.T, c *brokerCluster, topic string) pauses {
	jars := filepath.Join(harness.KafkaArtifact(t, "kafka-clients", "4.4.0"), "*")
	ctx, cancel := context.WithTimeout(t.Context(), 5*harness.ProgramPatience)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, "java", "-Xmx192m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=off",
		"-cp", jars, "testdata/Failover.java", strings.Join(c.Seeds, ","), topic, fmt.Sprint(kill9Partitions), fmt.Sprint(kill9Groups))
	cmd.Stderr = t.Output()
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	return func() (producer, consumer int64) {
		fmt.Fprintln(in)
		_, err := fmt.Fscanln(out, &producer, &consumer)
		require.NoError(t, err, "the JVM has ended")
		return producer, consumer
	}
}

// roundCount counts rounds, in each of which every partition gets one record.
type roundCount struct {
	mu      sync.Mutex
	rounds  int64
	last    time.Time
	longest time.Duration
}

func (r *roundCount) reach(round int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if round > r.rounds {
		r.rounds, r.last, r.longest = round, time.Now(), max(r.longest, time.Since(r.last))
	}
}

// take returns the rounds so far, and the longest pause since the last call in milliseconds.
func (r *roundCount) take() (rounds, longest int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	longest, r.longest = r.longest.Milliseconds(), 0
	return r.rounds, longest
}

// ourPauses does with our client what testdata/Failover.java does.
func ourPauses(t *testing.T, c *brokerCluster, topic string) pauses {
	g, ctx := errgroup.WithContext(t.Context())
	var produced roundCount
	var consumed [kill9Groups]roundCount
	p, err := c.Connect(t).NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner, Linger: 5 * time.Millisecond})
	require.NoError(t, err)
	g.Go(func() error { return produceRounds(ctx, p, topic, &produced) })
	for i := range consumed {
		k, err := c.Connect(t).NewConsumer(mq.ConsumerConfig{Group: fmt.Sprint("ours-", i), Topics: []string{topic}})
		require.NoError(t, err)
		g.Go(func() error { return consumeRounds(ctx, k, &consumed[i]) })
	}
	t.Cleanup(func() { _ = g.Wait() })
	return func() (producer, consumer int64) {
		begin, producer := produced.take()
		for i := range consumed {
			harness.Eventually(t, "the group goes on", func() bool {
				require.NoError(t, context.Cause(ctx))
				rounds, longest := consumed[i].take()
				consumer = max(consumer, longest)
				return rounds >= begin+20
			})
		}
		_, longest := produced.take()
		return max(producer, longest), consumer
	}
}

func produceRounds(ctx context.Context, p *mq.Producer, topic string, count *roundCount) error {
	for round := int64(0); ; round++ {
		count.reach(round)
		var records []*mq.Record
		for n := range int32(kill9Partitions) {
			records = append(records, &mq.Record{Topic: topic, Partition: n, Value: fmt.Append(nil, round)})
		}
		if err := p.SendSync(ctx, records...); err != nil {
			return err
		}
	}
}

func consumeRounds(ctx context.Context, k *mq.Consumer, count *roundCount) error {
	next := make([]int64, kill9Partitions)
	for r, err := range k.Records(ctx) {
		if err != nil {
			return err
		}
		if string(r.Value) != fmt.Sprint(next[r.Partition]) {
			return fmt.Errorf("partition %d has record %s in place of %d", r.Partition, r.Value, next[r.Partition])
		}
		if next[r.Partition]++; next[r.Partition] == slices.Min(next) {
			if err := k.Commit(ctx); err != nil {
				return err
			}
			count.reach(next[r.Partition])
		}
	}
	return nil
}
