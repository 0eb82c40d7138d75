package interop

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

var (
	rollingTimes   = flag.Int("rolling.times", 1, "how often TestRollingRestart restarts every broker")
	rollingClients = flag.String("rolling.clients", "", "a pattern for the clients of TestRollingRestart")
	rollingApache  = flag.Bool("rolling.apache", false, "TestRollingRestart restarts Apache Kafka 4.4, to tell a client's own errors from ours")
)

// startTwoDirBrokers starts n processes of vivarium broker, each with two log.dirs and in one of three racks. One more can be started.
func startTwoDirBrokers(t *testing.T, links string, n int) *kafkaSide {
	zookeeper, root, ports, running := startOurs(t, 1, false).servers[0], t.TempDir(), freePorts(t, n+1), map[int32]*program{}
	side := &kafkaSide{stop: func(id int32) { running[id].stop(t) }, kill: func(id int32) { running[id].kill() }}
	side.start = func(id int32) {
		base := filepath.Join(root, fmt.Sprint(id))
		require.NoError(t, os.WriteFile(base+".properties", fmt.Appendf(nil, `broker.id=%d
broker.rack=rack%d
listeners=PLAINTEXT://127.0.0.1:%d
zookeeper.connect=%s
log.dirs=%[5]s/logs,%[5]s/more
auto.create.topics.enable=false
group.initial.rebalance.delay.ms=0
offsets.topic.num.partitions=4
transaction.state.log.num.partitions=4
`, id, id%3, ports[id-1], zookeeper, base), 0o600))
		running[id] = startProgram(t, base+".log", filepath.Join(links, "vivarium"), "broker", "-config", base+".properties")
		require.True(t, running[id].serves(t), running[id].said())
	}
	for i := range n {
		side.start(int32(i + 1))
		side.addrs = append(side.addrs, fmt.Sprint("127.0.0.1:", ports[i]))
	}
	return side
}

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
	drivers := map[string]txnDriver{"ours": ourRounds, "franz-go": franzRounds, "sarama": saramaRounds}
	for _, protocol := range []string{"classic", "consumer"} {
		drivers["java-"+protocol] = func(t *testing.T, seeds []string, topic string) func(string) string {
			return programDriver(append(javaProgram(t, "kafka-clients", "4.4.0", "Rounds"), protocol)...)(t, seeds, topic)
		}
	}
	drivers["librdkafka"] = func(t *testing.T, seeds []string, topic string) func(string) string {
		return programDriver(confluentPython(t), "stories/transactions/rounds.py")(t, seeds, topic)
	}
	maps.DeleteFunc(drivers, func(name string, _ txnDriver) bool { return !regexp.MustCompile(*rollingClients).MatchString(name) })
	l := &roundLoad{t: t, rounds: map[string]*atomic.Int64{}}
	l.step.Store("the start")
	t.Cleanup(l.playing.Wait)
	players := map[string]func(string) string{}
	for name, driver := range drivers {
		for _, topic := range []string{name, name + "-out"} {
			require.NoError(t, cl.CreateTopic(testContext(t), mq.TopicSpec{Name: topic, Partitions: 3, Replicas: 3, Configs: map[string]string{"min.insync.replicas": "2"}}))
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
		eventually(l.t, name+" goes on after "+step, func() bool { n := rounds.Load(); return n < 0 || n >= before[name]+2 })
	}
	l.t.Logf("%s: %v", step, time.Since(began).Round(time.Millisecond))
}

func startRolling(t *testing.T) (side *kafkaSide) {
	if *rollingApache {
		side = startKraftKafkas(t, "4.4.0", 3)
	} else {
		side = startTwoDirBrokers(t, linkScripts(t), 3)
	}
	awaitMembers(side, 3)
	return side
}

// librdkafka sends no offsets while a group's coordinator stops, and has made its new connections by the time it does. With -rolling.apache this fails.
func TestRestartOfAnIdleCoordinator(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for librdkafka")
	}
	const topic, groups = "idle", "a b c d" // one for each partition of the offsets
	side := startRolling(t)
	tg := &kafkaTarget{seeds: side.addrs}
	cl := tg.connect(t)
	require.NoError(t, cl.CreateTopic(testContext(t), mq.TopicSpec{Name: topic, Partitions: 3, Replicas: 3}))
	transact := programDriver(confluentPython(t), "stories/transactions/idle.py")(t, side.addrs, topic)
	require.Equal(t, "committed", transact(groups))
	side.stop(2)
	require.Equal(t, "committed", transact(""))
	require.Equal(t, "committed", transact(groups), "while the broker is down")
	side.start(2)
	tg.awaitInSync(t, cl, topic)
	side.stop(3)
	require.Equal(t, "committed", transact(""))
	side.start(3)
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
	tg := &kafkaTarget{seeds: side.addrs}
	cl := tg.connect(t)
	l := startRounds(t, side.addrs, cl)
	var all []mq.TopicPartition
	for _, topic := range append([]string{"__consumer_offsets", "__transaction_state"}, l.topics...) {
		info, err := cl.DescribeTopic(testContext(t), topic)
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
			side.stop(id)
		})
		l.do(fmt.Sprint("the return of broker ", id), func() {
			side.start(id)
			tg.awaitInSync(t, cl, l.topics...)
			eventually(t, "preferred leaders are elected", func() bool { return cl.ElectLeaders(testContext(t), mq.ElectPreferred, all...) == nil })
		})
	}
	for i := range int32(6 * *rollingTimes) {
		restart(i%3+1, i/3%2 == 1)
	}
	if !*rollingApache {
		l.do("the start of broker 4", func() { side.start(4) })
		l.placeInRacks(cl)
		l.throttleAndCancel(cl)
		l.electUncleanly(cl, side)
		l.do("the replacement of broker 1", func() {
			eventually(t, "broker 1 is drained", func() bool { return cl.DrainBroker(testContext(t), 1) == nil })
			side.stop(1)
		})
		dirs := logDirsOf(t, cl, 2)
		l.do("moves between directories", func() {
			for p := range dirs[1].Replicas {
				require.NoError(t, cl.MoveToLogDir(testContext(t), 2, p, dirs[0].Path))
			}
			eventually(t, "the directory is empty", func() bool { return len(logDirsOf(t, cl, 2)[1].Replicas) == 0 })
		})
	}
	l.ended.Store(true)
	l.playing.Wait()
}
