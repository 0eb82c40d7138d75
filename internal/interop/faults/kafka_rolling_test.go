package faults

import (
	"flag"
	"fmt"
	"maps"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

var (
	rollingTimes   = flag.Int("rolling.times", 1, "how often TestRollingRestart restarts every broker")
	rollingClients = flag.String("rolling.clients", "", "a pattern for the clients of TestRollingRestart")
	rollingApache  = flag.Bool("rolling.apache", false, "TestRollingRestart restarts Apache Kafka 4.4, to tell a client's own errors from ours")
)

// roundLoad has clients play rounds, one after the other. In a round a client writes a number to the three partitions of a topic, reads it in a group,
// copies it to a second topic in a transaction with the offsets, reads that in another group and commits. It answers with what it read last, or with the
// first error that its library returned. Retries and timeouts are the libraries' defaults.
type roundLoad struct {
	t       *testing.T
	topics  []string
	rounds  map[string]*atomic.Int64 // -1 when the client has stopped
	step    atomic.Value
	resting sync.RWMutex // no round begins while it is locked
	ended   atomic.Bool
	playing sync.WaitGroup
}

func startRounds(t *testing.T, seeds []string, cl *mq.Client) *roundLoad {
	drivers := map[string]harness.TxnDriver{"ours": ourRounds, "franz-go": franzRounds, "sarama": saramaRounds}
	for _, protocol := range []string{"classic", "consumer"} {
		drivers["java-"+protocol] = func(t *testing.T, seeds []string, topic string) func(string) string {
			return harness.ProgramDriver(append(harness.JavaProgram(t, "kafka-clients", "4.4.0", "Rounds"), protocol)...)(t, seeds, topic)
		}
	}
	drivers["librdkafka"] = func(t *testing.T, seeds []string, topic string) func(string) string {
		return harness.ProgramDriver(harness.ConfluentPython(t), "../stories/transactions/rounds.py")(t, seeds, topic)
	}
	maps.DeleteFunc(drivers, func(name string, _ harness.TxnDriver) bool {
		return !regexp.MustCompile(*rollingClients).MatchString(name)
	})
	l := &roundLoad{t: t, rounds: map[string]*atomic.Int64{}}
	l.step.Store("the start")
	t.Cleanup(l.playing.Wait)
	players := map[string]func(string) string{}
	for name, driver := range drivers {
		for _, topic := range []string{name, name + "-out"} {
			require.NoError(t, cl.CreateTopic(harness.Context(t), mq.TopicSpec{Name: topic, Partitions: 3, Replicas: 3, Configs: map[string]string{"min.insync.replicas": "2"}}))
			l.topics = append(l.topics, topic)
		}
		players[name] = driver(t, seeds, name)
	}
	for name, play := range players { // before the load takes the processors from JVMs that start
		require.Equal(t, "x x x", play("x"), name)
	}
	for name, play := range players {
		rounds := new(atomic.Int64)
		l.rounds[name] = rounds
		l.playing.Go(func() {
			var longest time.Duration
			defer func() {
				t.Logf("%s: %d rounds, the longest of %v", name, rounds.Swap(-1), longest.Round(time.Millisecond))
			}()
			for n := int64(0); !l.ended.Load(); n = rounds.Add(1) {
				l.resting.RLock()
				began := time.Now()
				l.resting.RUnlock()
				if answer := play(fmt.Sprint(n)); answer != fmt.Sprint(n, n, n) {
					t.Errorf("%s, round %d, at %s: %s", name, n, l.step.Load(), answer)
					return
				}
				longest = max(longest, time.Since(began))
			}
		})
	}
	return l
}

// do takes a step, and waits until every client has played a whole round after it.
func (l *roundLoad) do(step string, take func()) {
	l.step.Store(step)
	began, before := time.Now(), map[string]int64{}
	take()
	for name, rounds := range l.rounds {
		before[name] = rounds.Load()
	}
	for name, rounds := range l.rounds {
		harness.Eventually(l.t, name+" goes on after "+step, func() bool { n := rounds.Load(); return n < 0 || n >= before[name]+2 })
	}
	l.t.Logf("%s: %v", step, time.Since(began).Round(time.Millisecond))
}

func startRolling(t *testing.T) (side *harness.KafkaSide) {
	if *rollingApache {
		side = harness.StartKraftKafkas(t, "4.4.0", 3)
	} else {
		side = harness.StartTwoDirBrokers(t, harness.LinkScripts(t), 3)
	}
	awaitCluster(t, side)
	return side
}

// awaitCluster waits until each broker knows all brokers, sees full ISRs and hands out producer ids, and until the
// group coordinators have loaded.
func awaitCluster(t *testing.T, side *harness.KafkaSide) {
	ctx, cl := t.Context(), (&harness.KafkaTarget{Seeds: side.Addrs}).Franz(t)
	defer cl.Close()
	for _, id := range side.Up() {
		broker := cl.Broker(int(id))
		harness.WaitUpTo(t, time.Minute, fmt.Sprint("broker ", id, " is ready"), func() bool {
			m, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, broker)
			if err != nil || len(m.Brokers) != len(side.Addrs) {
				return false
			}
			for _, topic := range m.Topics {
				for _, p := range topic.Partitions {
					if p.Leader < 0 || len(p.ISR) != len(p.Replicas) {
						return false
					}
				}
			}
			producer, err := kmsg.NewPtrInitProducerIDRequest().RequestWith(ctx, broker)
			return err == nil && producer.ErrorCode == 0
		})
	}
	for _, group := range []string{"a", "b", "c", "d"} { // one in each partition of __consumer_offsets
		harness.WaitUpTo(t, time.Minute, "the coordinator of group "+group, func() bool {
			req := kmsg.NewPtrOffsetFetchRequest()
			req.Group = group
			resp, err := req.RequestWith(ctx, cl)
			return err == nil && resp.ErrorCode == 0
		})
	}
}

// librdkafka sends no offsets while a group's coordinator stops, and has made its new connections by the time it does. With -rolling.apache this fails.
func TestRestartOfAnIdleCoordinator(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for librdkafka")
	}
	const topic, groups = "idle", "a b c d" // one for each partition of the offsets
	side := startRolling(t)
	tg := &harness.KafkaTarget{Seeds: side.Addrs}
	cl := tg.Connect(t)
	require.NoError(t, cl.CreateTopic(harness.Context(t), mq.TopicSpec{Name: topic, Partitions: 3, Replicas: 3}))
	transact := harness.ProgramDriver(harness.ConfluentPython(t), "../stories/transactions/idle.py")(t, side.Addrs, topic)
	require.Equal(t, "committed", transact(groups))
	side.Stop(2)
	require.Equal(t, "committed", transact(""))
	require.Equal(t, "committed", transact(groups), "while the broker is down")
	side.Start(2)
	tg.AwaitInSync(t, cl, topic)
	side.Stop(3)
	require.Equal(t, "committed", transact(""))
	side.Start(3)
	require.Equal(t, "committed", transact(""))
	require.Equal(t, "committed", transact(groups), "when it is back")
}

// TestRollingRestart restarts every broker under a roundLoad, and again while its clients are idle. Then it throttles, cancels, elects uncleanly,
// replaces a broker and moves replicas between directories. No client sees an error.
func TestRollingRestart(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	side := startRolling(t)
	tg := &harness.KafkaTarget{Seeds: side.Addrs}
	cl := tg.Connect(t)
	l := startRounds(t, side.Addrs, cl)
	var all []mq.TopicPartition
	for _, topic := range append([]string{"__consumer_offsets", "__transaction_state"}, l.topics...) {
		info, err := cl.DescribeTopic(harness.Context(t), topic)
		require.NoError(t, err)
		for _, p := range info.Partitions {
			all = append(all, mq.TopicPartition{Topic: topic, Partition: p.Partition})
		}
	}
	restart := func(id int32, idle bool) {
		l.do(fmt.Sprintf("the stop of broker %d (idle: %v)", id, idle), func() {
			if idle {
				l.resting.Lock()
				defer l.resting.Unlock()
			}
			side.Stop(id)
		})
		l.do(fmt.Sprint("the return of broker ", id), func() {
			side.Start(id)
			tg.AwaitInSync(t, cl, l.topics...)
			harness.Eventually(t, "preferred leaders are elected", func() bool { return cl.ElectLeaders(harness.Context(t), mq.ElectPreferred, all...) == nil })
		})
	}
	for i := range int32(6 * *rollingTimes) {
		restart(i%3+1, i/3%2 == 1)
	}
	if !*rollingApache {
		l.do("the start of broker 4", func() { side.Start(4) })
		l.placeInRacks(cl)
		l.throttleAndCancel(cl)
		l.electUncleanly(cl, side)
		l.do("the replacement of broker 1", func() {
			harness.Eventually(t, "broker 1 is drained", func() bool { return cl.DrainBroker(harness.Context(t), 1) == nil })
			side.Stop(1)
		})
		dirs := harness.LogDirsOf(t, cl, 2)
		l.do("moves between directories", func() {
			for p := range dirs[1].Replicas {
				require.NoError(t, cl.MoveToLogDir(harness.Context(t), 2, p, dirs[0].Path))
			}
			harness.Eventually(t, "the directory is empty", func() bool { return len(harness.LogDirsOf(t, cl, 2)[1].Replicas) == 0 })
		})
	}
	l.ended.Store(true)
	l.playing.Wait()
}
