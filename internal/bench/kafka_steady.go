package bench

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/maven"
)

// This file measures what a fixed rate of records costs: the brokers' processor time, and the producer's latency. A Row
// is one workload with the subjects that run it. A subject in the role Peer is what ours are compared with, and a
// Ceiling shows what the machine allows without any broker. env.Dur is the length of a measurement, and env.Warm that
// of the unmeasured load that a JVM gets first.

// The steady load is so many records a second of so many bytes.
const (
	steadyRate  = 20_000
	steadyBytes = 1024
)

// steadyRows put the steady load on three brokers, with Apache's ProducerPerformance.
func steadyRows() []Row {
	const replicas, fsync = 3, true
	var (
		relaxed     = messageKind{name: "vivarium nodes, page cache, Java", start: startCommand(commandOf{rf: replicas, disk: true, nodes: true})}
		synced      = messageKind{name: "vivarium nodes, synced, Java", start: startCommand(commandOf{rf: replicas, disk: true, fsync: true, nodes: true})}
		kafka       = messageKind{name: "Kafka", role: Peer, start: startKafkaWarmedBy("the steady load", (*apacheKafka).warmSteadily, replicas, !fsync)}
		kafkaSynced = messageKind{name: "Kafka synced", role: Peer, start: startKafkaWarmedBy("the steady load", (*apacheKafka).warmSteadily, replicas, fsync)}
	)
	cost := messageRow("kafka/steady-processor", "processor time of three brokers at 20,000 × 1 KiB a second, R3", "ms/s", processorTime,
		relaxed, synced, kafka, kafkaSynced)
	tail := messageRow("kafka/steady-p99", "the producer's p99 at 20,000 × 1 KiB a second, R3", "ms", producerP99,
		relaxed, synced)
	tail.Subjects = append(tail.Subjects, steadyLoad(1).subject(writerKind{"three synced files", Ceiling, startThreeFiles(fsync)}, p99))
	cost.Lower = true // less is better
	tail.Lower = true
	return []Row{cost, tail}
}

func recordsIn(d time.Duration) int { return int(d.Seconds() * steadyRate) }

// produceSteadily runs ProducerPerformance for warm and then for dur. It returns the 99th percentile of the latencies
// in dur, in whole milliseconds.
func produceSteadily(ctx context.Context, env *Env, k *kafka, warm, dur time.Duration) (p99 float64, err error) {
	jars, err := kafkaJars(ctx, "kafka-tools-"+kafkaRelease, strings.Replace(maven.KafkaPOM(kafkaRelease), "kafka_2.13", "kafka-tools", 1))
	if err != nil {
		return 0, err
	}
	ps, err := newProcesses(env)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, ps.Close()) }()
	// The tool would take a whole core to make random records.
	records := filepath.Join(ps.dir, "records")
	if err := os.WriteFile(records, []byte(strings.Repeat("x", steadyBytes)+"\n"), 0o600); err != nil {
		return 0, err
	}
	measured := max(recordsIn(dur), 1)
	// TieredStopAtLevel turns off the JVM's optimizing compiler, which would take a core from the brokers for as long
	// as a run lasts.
	p, err := ps.start("java", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", jars,
		"org.apache.kafka.tools.ProducerPerformance", "--bootstrap-server", strings.Join(k.seeds, ","), "--topic", mqTopic,
		"--throughput", strconv.Itoa(steadyRate), "--payload-file", records,
		"--warmup-records", strconv.Itoa(recordsIn(warm)), "--num-records", strconv.Itoa(recordsIn(warm)+measured))
	if err != nil {
		return 0, err
	}
	select { // awaitOutput would wake a hundred times a second
	case <-p.ended:
	case <-ctx.Done():
	}
	summary := fmt.Sprint(measured) // the tool's summary begins with the number of acknowledged records
	if warm > 0 {
		summary += " steady state"
	}
	text, err := p.awaitOutput(ctx, `(?m)^`+summary+` records sent.* (\d+) ms 99th`)
	if err != nil {
		return 0, err
	}
	return strconv.ParseFloat(text, 64)
}

// warmSteadily warms Kafka's JVMs by repeating the measurement, each time with a new topic, for env.Warm. While each
// run is still a tenth cheaper than the last, it goes on, up to twice that time. On busy cores the JIT compiler needs
// longer, and its work would count as Kafka's.
func (a *apacheKafka) warmSteadily(ctx context.Context, env *Env) error {
	const replicas, fsync = 3, false
	lastCost := math.Inf(1)
	limit := 2 * env.Warm
	for begin := time.Now(); time.Since(begin) < limit; {
		l, err := a.topic(ctx, replicas, fsync)
		if err != nil {
			return err
		}
		cost, err := steadyCost(ctx, env, l.(*kafka), env.Warm/5)
		if err := errors.Join(err, l.Close()); err != nil {
			return err
		}
		limit = env.Warm
		if cost < 0.9*lastCost {
			limit = 2 * env.Warm
		}
		lastCost = cost
	}
	return nil
}

// steadyCost returns the milliseconds of user and system time that the brokers' processes take for a second of the
// steady load.
func steadyCost(ctx context.Context, env *Env, k *kafka, dur time.Duration) (float64, error) {
	before, beforeErr := totalProcessorTime(k.brokers)
	_, produceErr := produceSteadily(ctx, env, k, 0, dur)
	after, afterErr := totalProcessorTime(k.brokers)
	return (after - before).Seconds() * 1e3 / dur.Seconds(), errors.Join(beforeErr, produceErr, afterErr)
}

func processorTime(_ context.Context, env *Env, l messageLog) (*Bench, error) {
	return &Bench{Close: l.Close, Run: func(ctx context.Context) (float64, error) { return steadyCost(ctx, env, l.(*kafka), env.Dur) }}, nil
}

// producerP99 measures the producer's latency. The producer's JVM first warms up for env.Dur, or 5 s at most.
func producerP99(_ context.Context, env *Env, l messageLog) (*Bench, error) {
	return &Bench{Close: l.Close, Run: func(ctx context.Context) (float64, error) {
		return produceSteadily(ctx, env, l.(*kafka), min(env.Dur, 5*time.Second), env.Dur)
	}}, nil
}
