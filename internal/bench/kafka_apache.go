package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/launch"
	"github.com/vivarium-go/vivarium/internal/testtools/maven"
	"github.com/vivarium-go/vivarium/mq"
)

const kafkaRelease = "4.4.0"

// kafkaProperties leave Kafka's defaults alone, but that the files of a deleted topic go at once, and that the system
// sizes the buffers of sockets, as it does for ours.
const kafkaProperties = `node.id=%d
process.roles=broker,controller
listeners=PLAINTEXT://%s,CONTROLLER://%s
controller.listener.names=CONTROLLER
controller.quorum.voters=1@%s,2@%s,3@%s
log.dirs=%s
auto.create.topics.enable=false
log.initial.task.delay.ms=0
log.segment.delete.delay.ms=100
socket.send.buffer.bytes=-1
socket.receive.buffer.bytes=-1
replica.socket.receive.buffer.bytes=-1
`

// apacheKafka is three nodes of Apache Kafka, each a process that is broker and controller.
type apacheKafka struct {
	*processes
	nodes  []*process
	seeds  []string
	warmed map[string]bool // by which loads
}

// startKafka gives a subject a topic of its own. The cluster is started and warmed at its first use, and kept.
func startKafka(rf int, fsync bool) func(context.Context, *Env) (messageLog, error) {
	return startKafkaWarmedBy("franz-go", (*apacheKafka).warm, rf, fsync)
}

// startKafkaWarmedBy is startKafka with a load of that name, which warms the cluster once.
func startKafkaWarmedBy(load string, warm func(*apacheKafka, context.Context, *Env) error, rf int, fsync bool) func(context.Context, *Env) (messageLog, error) {
	return func(ctx context.Context, env *Env) (messageLog, error) {
		a, err := shared(env, "Kafka", func() (*apacheKafka, error) { return newApacheKafka(ctx, env) })
		if err == nil && !a.warmed[load] {
			a.warmed[load], err = true, warm(a, ctx, env)
		}
		if err != nil {
			return nil, err
		}
		return a.topic(ctx, rf, fsync)
	}
}

// kafkaJars returns the class path of what a POM depends on.
func kafkaJars(ctx context.Context, name, pom string) (string, error) {
	jars, err := maven.Jars(ctx, name, pom)
	if errors.Is(err, maven.ErrUnavailable) {
		err = fmt.Errorf("%w: %w", ErrMissing, err)
	}
	return filepath.Join(jars, "*"), err
}

func newApacheKafka(ctx context.Context, env *Env) (*apacheKafka, error) {
	jars, err := kafkaJars(ctx, "kafka-"+kafkaRelease, maven.KafkaPOM(kafkaRelease))
	if err != nil {
		return nil, err
	}
	ps, err := newProcesses(env)
	if err != nil {
		return nil, err
	}
	a := &apacheKafka{processes: ps, warmed: map[string]bool{}}
	if err := a.startNodes(ctx, jars); err != nil {
		return nil, errors.Join(err, a.Close())
	}
	return a, nil
}

func (a *apacheKafka) startNodes(ctx context.Context, classes string) error {
	addrs, err := freePorts(6)
	if err != nil {
		return err
	}
	a.seeds = addrs[:3]
	for i, addr := range a.seeds {
		data := filepath.Join(a.dir, fmt.Sprint("node-", i+1))
		file := data + ".properties"
		if err := os.WriteFile(file, fmt.Appendf(nil, kafkaProperties, i+1, addr, addrs[3+i], addrs[3], addrs[4], addrs[5], data), 0o600); err != nil {
			return err
		}
		format, err := a.start("java", "-XX:TieredStopAtLevel=1", "-cp", classes, "kafka.tools.StorageTool", "format", "-t", "dml2YXJpdW0tYmVuY2gtMQ", "-c", file)
		if err == nil {
			_, err = format.awaitOutput(ctx, "(Formatting)")
		}
		if err != nil {
			return err
		}
		<-format.ended
		// Heap and collector are those of kafka-server-start.sh.
		node, err := a.run(launch.Kafka(classes, file, "-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35",
			"-Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info"))
		if err != nil {
			return err
		}
		a.nodes = append(a.nodes, node)
	}
	for _, node := range a.nodes {
		if _, err := node.awaitOutput(ctx, "(Kafka Server started)"); err != nil {
			return err
		}
	}
	return nil
}

// warm runs the workloads of the rows, unmeasured, until the compiler has seen them. Small requests get most of the
// time: code is compiled by how often it has run.
func (a *apacheKafka) warm(ctx context.Context, env *Env) error {
	for begin := time.Now(); time.Since(begin) < env.Warm; {
		for _, w := range []struct {
			work messageWork
			dur  time.Duration
		}{{produceMany(100), env.Warm / 30}, {readBatches, env.Warm / 120}, {produceOneByOne, env.Warm / 6}} {
			l, err := a.topic(ctx, 3, false)
			if err != nil {
				return err
			}
			b, err := w.work(ctx, &Env{Dur: min(w.dur, env.Warm-time.Since(begin)), BytesMax: env.BytesMax}, l)
			if err != nil {
				return errors.Join(err, l.Close())
			}
			if _, err = b.Run(ctx); err != nil {
				return errors.Join(err, b.Close())
			}
			if err := b.Close(); err != nil {
				return err
			}
		}
	}
	return nil
}

func (a *apacheKafka) topic(ctx context.Context, rf int, fsync bool) (messageLog, error) {
	return withTopic(ctx, &kafka{seeds: a.seeds, brokers: a.nodes, stop: func() error { return a.deleteTopic(ctx) }}, mqPartitions, rf, fsync)
}

// deleteTopic returns when the files have gone, so that the next subject does not pay for them.
func (a *apacheKafka) deleteTopic(ctx context.Context) error {
	admin, err := mq.Connect(ctx, mq.ClientConfig{Seeds: a.seeds})
	if err != nil {
		return err
	}
	if err := errors.Join(admin.DeleteTopics(ctx, mqTopic), admin.Close()); err != nil {
		return err
	}
	return await(ctx, func() error {
		left, err := filepath.Glob(filepath.Join(a.dir, "node-*", mqTopic+"-*"))
		if len(left) > 0 {
			return fmt.Errorf("%s is still there", left[0])
		}
		return err
	})
}
