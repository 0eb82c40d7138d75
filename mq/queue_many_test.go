package mq

import (
	"context"
	"encoding/binary"
	"fmt"
	"iter"
	"math"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
	"github.com/vivarium-go/vivarium/zk"
)

// watchedNetwork counts the traffic of one client, and can freeze it.
type watchedNetwork struct {
	Network
	open, writes, bytes atomic.Int64
	metadata            atomic.Int64 // the bytes of Metadata requests
	frozen              atomic.Bool  // writes are lost
}

type watchedConn struct {
	net.Conn
	n      *watchedNetwork
	closed sync.Once
}

func (n *watchedNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	n.open.Add(1)
	return &watchedConn{Conn: c, n: n}, nil
}

func (c *watchedConn) Write(b []byte) (int, error) {
	c.n.writes.Add(1)
	if len(b) >= 6 && kmsg.Key(binary.BigEndian.Uint16(b[4:])) == kmsg.Metadata {
		c.n.metadata.Add(int64(len(b)))
	}
	c.n.bytes.Add(int64(len(b)))
	if c.n.frozen.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (c *watchedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.n.bytes.Add(int64(n))
	return n, err
}

func (c *watchedConn) Close() error {
	c.closed.Do(func() { c.n.open.Add(-1) })
	return c.Conn.Close()
}

// watched returns the test with another client, whose traffic is counted.
func (t *queueTest) watched(cfg ClientConfig) (*queueTest, *watchedNetwork) {
	network := &watchedNetwork{Network: t.cluster.Network()}
	cfg.Seeds, cfg.Network = t.cluster.Addrs(), network
	c, err := Connect(t.ctx, cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return &queueTest{t.T, t.ctx, t.cluster, c}, network
}

// listener is a queue with a running receiver.
type listener struct {
	*Queue
	got  chan string // as "value/count"
	done chan error
}

// listenOn starts a receiver, and returns when it waits. Its handler blocks on the value "block".
func (t *queueTest) listenOn(cfg QueueConfig) *listener {
	l := &listener{t.queue(cfg), make(chan string, 100), make(chan error, 1)}
	go func() {
		l.done <- l.Receive(t.ctx, func(ctx context.Context, m *Message) error {
			l.got <- fmt.Sprintf("%s/%d", m.Value, m.Deliveries)
			if string(m.Value) == "block" {
				<-ctx.Done()
			}
			return ctx.Err()
		})
	}()
	time.Sleep(30 * time.Millisecond)
	return l
}

func (t *queueTest) startMany(n int) (all []*listener) {
	for i := range n {
		name := fmt.Sprintf("q%02d", i)
		all = append(all, t.listenOn(QueueConfig{Name: name, Topic: name}))
	}
	return all
}

// after returns the deliveries that have come when some more time has passed.
func (l *listener) after(d time.Duration) (got []string) {
	time.Sleep(d)
	synctest.Wait()
	for len(l.got) > 0 {
		got = append(got, <-l.got)
	}
	return got
}

func (t *queueTest) sendValue(l *listener, value string) {
	require.NoError(t, l.Send(t.ctx, &Message{Value: []byte(value)}))
}

func TestIdleQueuesCostLittle(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		t, network := t.watched(ClientConfig{})
		const queues = 24
		goroutines := runtime.NumGoroutine()
		all := t.startMany(queues)
		time.Sleep(7 * time.Second)
		require.LessOrEqual(t, network.open.Load(), int64(6))
		require.Less(t, runtime.NumGoroutine()-goroutines, 5*queues+50)

		writes := network.writes.Load()
		time.Sleep(50 * time.Second) // longer than the members' sessions, and than a lock
		require.Less(t, network.writes.Load()-writes, int64(50*6), "a ping a second on each connection, and the renewals")
		info, err := all[7].Info(t.ctx)
		require.NoError(t, err)
		require.Equal(t, 1, info.Receivers)

		for _, l := range all[:queues/2] {
			t.sendValue(l, "block")
		}
		for _, l := range all[queues/2:] {
			t.sendValue(l, "a")
			require.Equal(t, []string{"a/1"}, l.after(time.Millisecond), "neither a long poll nor a handler is in its way")
		}
		require.Equal(t, []string{"block/1"}, all[0].after(2*testLock), "its lock counts from the end of the wait, and is renewed")

		for _, l := range all {
			require.NoError(t, l.Close())
		}
		synctest.Wait()
		require.Equal(t, int64(2), network.open.Load())
		require.Zero(t, t.c.cluster.View().Topics.Len())
	})
}

func TestIdleReceiverHearsOfChanges(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		l := t.listenOn(QueueConfig{})
		require.NoError(t, l.Pause(t.ctx))
		t.sendValue(l, "paused")
		require.Empty(t, l.after(7*time.Second))
		require.NoError(t, l.Resume(t.ctx))
		require.Equal(t, []string{"paused/1"}, l.after(time.Second/2))

		time.Sleep(6 * time.Second)
		require.NoError(t, t.c.CreatePartitions(t.ctx, "orders", 2))
		p, err := t.c.NewProducer(ProducerConfig{Partitioner: ManualPartitioner})
		require.NoError(t, err)
		require.NoError(t, p.SendSync(t.ctx, &Record{Topic: "orders", Partition: 1, Value: []byte("wider")}))
		require.Equal(t, []string{"wider/1"}, l.after(5500*time.Millisecond))

		require.NoError(t, t.queue(QueueConfig{Priorities: 2}).Send(t.ctx, &Message{Priority: 1, Value: []byte("higher")}))
		require.Equal(t, []string{"higher/1"}, l.after(5500*time.Millisecond))
	})
}

func TestFrozenReceiverTakesNothing(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		other, network := t.watched(ClientConfig{})
		frozen := other.listenOn(QueueConfig{})
		time.Sleep(3 * time.Second)
		awake := t.listenOn(QueueConfig{})
		network.frozen.Store(true)
		time.Sleep(1700 * time.Millisecond)
		t.sendValue(awake, "a")
		require.Equal(t, []string{"a/1"}, awake.after(time.Millisecond))
		require.Empty(t, frozen.got)
	})
}

func TestSessionFailsAloneOnSharedConnection(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		small, _ := t.watched(ClientConfig{ResponseBytesMax: 20_000})
		all := small.startMany(8)
		for _, l := range all[1:] {
			t.sendValue(l, "block")
		}
		large := strings.Repeat("x", 30_000)
		t.sendValue(all[0], large)
		require.ErrorIs(t, <-all[0].done, ErrProtocol)
		got := t.listenOn(QueueConfig{Name: "q00", Topic: "q00"}).after(testLock / 3)
		require.Len(t, got, 1, "the lock has ended with the session")
		for _, l := range all[1:] {
			require.Equal(t, []string{"block/1"}, l.after(0))
			require.Empty(t, l.done)
		}
	})
}

func TestTrafficDoesNotGrowWithTopics(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		t, network := t.watched(ClientConfig{})
		lasting, err := t.c.NewProducer(ProducerConfig{})
		require.NoError(t, err)
		var costs []int64
		for i := range 24 {
			name, before := fmt.Sprintf("%0200d", i), network.bytes.Load()
			l := t.listenOn(QueueConfig{Name: name, Topic: name})
			require.NoError(t, lasting.SendSync(t.ctx, &Record{Topic: name, Value: []byte("a")}))
			require.Equal(t, []string{"a/1"}, l.after(time.Millisecond))
			if i%2 == 0 { // the others stay open
				asking, cancel := context.WithTimeout(t.ctx, time.Millisecond)
				_, err = t.c.Request(asking, name, &Message{})
				cancel()
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.NoError(t, l.Close())
				require.NoError(t, t.c.DeleteTopics(t.ctx, name))
			}
			costs = append(costs, network.bytes.Load()-before)
		}
		require.Less(t, costs[22]+costs[23], (costs[4]+costs[5])*11/10)
		time.Sleep(6 * time.Second)
		require.Equal(t, 12, t.c.cluster.View().Topics.Len())
		require.Equal(t, 12, hashtrie.Len(lasting.topics.Load().byName))
	})
}

func TestManyFiltersOnOneTopic(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		var all []*listener
		listen := func(f Filter) {
			all = append(all, t.listenOn(QueueConfig{Name: fmt.Sprint("q", len(all)), Filter: f, DeleteFinished: true}))
		}
		for i := range 12 {
			listen(Filter{Subjects: []string{fmt.Sprint("s.", i)}})
		}
		listen(Filter{Subjects: []string{"*.3"}})
		listen(Filter{Headers: map[string]string{"size": "large"}})
		send := func(subject string, headers ...Header) {
			require.NoError(t, all[0].Send(t.ctx, &Message{Subject: subject, Value: []byte(subject), Headers: headers}))
		}
		send("nobody") // from now on they all sleep
		time.Sleep(3 * time.Second)
		asked := t.cluster.Broker(1).Stats().Traffic.BytesOut
		for range 20 {
			send("nobody")
			synctest.Wait()
		}
		require.Less(t, t.cluster.Broker(1).Stats().Traffic.BytesOut-asked, int64(20*2*100), "the log is read once, and not by each queue")
		send("s.3")
		send("s.5", Header{"size", []byte("large")})
		send("other")
		want := map[int][]string{3: {"s.3/1"}, 5: {"s.5/1"}, 12: {"s.3/1"}, 13: {"s.5/1"}}
		for i, l := range all {
			require.Equal(t, want[i], l.after(time.Millisecond), i)
		}

		wider := t.listenOn(QueueConfig{Name: "q7", Filter: Filter{Subjects: []string{"other"}}})
		send("other")
		require.Equal(t, []string{"other/1"}, wider.after(time.Second), "only the message that came after the change")
		time.Sleep(10 * time.Second)
		starts, err := t.c.ListOffsets(t.ctx, "orders", OffsetEarliest)
		require.NoError(t, err)
		require.Equal(t, int64(25), starts[0].Offset, "a sleeping queue keeps nothing from being deleted")
	})
}

func TestIdleReceiverFollowsLeadersAndTopics(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		other, _ := t.watched(ClientConfig{})
		l, sender := other.listenOn(QueueConfig{}), &listener{Queue: t.queue(QueueConfig{})}
		arrives := func(value string, within time.Duration) {
			t.sendValue(sender, value)
			require.Equal(t, []string{value + "/1"}, l.after(within))
			time.Sleep(time.Second) // the receiver is idle again
		}
		time.Sleep(2 * time.Second)
		arrives("first", time.Second)

		from := t.cluster.Leader("orders", 0)
		require.NoError(t, t.c.Reassign(t.ctx, map[TopicPartition][]int32{{"orders", 0}: {from%3 + 1, (from+1)%3 + 1}}))
		time.Sleep(time.Second)
		require.NotEqual(t, from, t.cluster.Leader("orders", 0))
		arrives("moved", time.Second)

		require.NoError(t, t.cluster.Stop(t.ctx, t.cluster.Leader("orders", 0)))
		arrives("stopped", 2*time.Second)
	})
	withQueues(t, 1, func(t *queueTest) {
		other, _ := t.watched(ClientConfig{})
		l := other.listenOn(QueueConfig{})
		time.Sleep(time.Second)
		require.NoError(t, t.c.DeleteTopics(t.ctx, "orders"))
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders"}))
		t.sendValue(&listener{Queue: t.queue(QueueConfig{})}, "anew")
		require.Equal(t, []string{"anew/1"}, l.after(6*time.Second))
	})
}

func TestMissingTopicDoesNotDelayRefreshOfOthers(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Partitions: 1}))
		other, _ := t.watched(ClientConfig{MetadataMaxAge: 2 * time.Second})
		_, err := other.c.NewConsumer(ConsumerConfig{Partitions: map[TopicPartition]int64{{"missing", 0}: 0}})
		require.NoError(t, err)
		k, err := other.c.NewConsumer(ConsumerConfig{Topics: []string{"orders"}})
		require.NoError(t, err)
		time.Sleep(time.Second)
		require.NoError(t, t.c.CreatePartitions(t.ctx, "orders", 2))
		time.Sleep(4 * time.Second)
		require.Len(t, k.Assignment(), 2)
	})
}

func TestSharedConnectionUnderLoginsQuotasAndACLs(t *testing.T) {
	withSecured(t, 1, SASLConfig{SessionMax: 70 * time.Second}, func(ctx context.Context, t *testing.T, s *secured) {
		s.allow("alice", ACLAll, ACLTopic, "*")
		s.allow("alice", ACLAll, ACLGroup, "*")
		admin, all := &queueTest{t, ctx, s.Cluster, s.admin}, (&queueTest{t, ctx, s.Cluster, s.as("alice")}).startMany(5)
		send := func(i int, value string) {
			admin.sendValue(&listener{Queue: admin.queue(QueueConfig{Name: all[i].cfg.Name, Topic: all[i].cfg.Topic})}, value)
		}
		send(0, "block")
		time.Sleep(time.Second)

		require.NoError(t, s.admin.AlterQuotas(ctx, QuotaEntity{User: "alice"}, ConfigChange{Name: "consumer_byte_rate", Value: "1000"}))
		time.Sleep(time.Millisecond)
		for range 25 {
			send(4, strings.Repeat("x", 2000))
		}
		early := len(all[4].after(3 * time.Second))
		require.Less(t, early, 25)
		require.Len(t, all[4].after(70*time.Second), 25-early)
		require.Equal(t, []string{"block/1"}, all[0].after(0), "its lock has lasted through the pauses, and the next login")

		require.NoError(t, s.admin.CreateACLs(ctx, ACL{Principal: "User:alice", Permission: ACLDeny, Operation: ACLRead, Resource: ACLGroup, Name: "q01"}))
		time.Sleep(time.Millisecond)
		send(1, "denied")
		send(2, "allowed")
		require.Empty(t, all[1].after(time.Second))
		require.ErrorIs(t, <-all[1].done, ErrGroupAuthorizationFailed)
		require.Equal(t, []string{"allowed/1"}, all[2].after(0))
	})
}

// blockAll opens queues whose handlers keep running, and returns a check that none has lost its lock since. The other
// client sends the messages, and waits for them too.
func (t *queueTest) blockAll(other *queueTest, n int) (check func()) {
	var all, rivals []*listener
	for i := range n {
		cfg := QueueConfig{Name: fmt.Sprint("quiet", i), Topic: fmt.Sprint("quiet", i), LockDuration: testLock, Concurrency: 1 + i%2}
		all = append(all, t.listenOn(cfg))
		other.sendValue(&listener{Queue: other.queue(cfg)}, "block")
		require.Equal(t, []string{"block/1"}, all[i].after(300*time.Millisecond))
		rivals = append(rivals, other.listenOn(cfg))
	}
	return func() {
		for i, l := range all {
			require.Empty(t, append(l.after(0), rivals[i].after(0)...), i)
		}
	}
}

func TestThrottledQueueCostsNoLocks(t *testing.T) {
	for name, c := range map[string]struct {
		login           time.Duration
		messages, bytes int
	}{
		"pauses within a short login": {4 * time.Second, 16, 2000},
		"pauses beyond a lock":        {0, 4, 12_000},
	} {
		t.Run(name, func(t *testing.T) {
			withSecured(t, 1, SASLConfig{SessionMax: c.login}, func(ctx context.Context, t *testing.T, s *secured) {
				s.allow("alice", ACLAll, ACLTopic, "*")
				s.allow("alice", ACLAll, ACLGroup, "*")
				admin, alice := &queueTest{t, ctx, s.Cluster, s.admin}, &queueTest{t, ctx, s.Cluster, s.as("alice")}
				check := alice.blockAll(admin, 8)
				busy, sender := alice.listenOn(QueueConfig{LockDuration: testLock, InFlightMax: 1}), &listener{Queue: admin.queue(QueueConfig{})}
				require.NoError(t, s.admin.AlterQuotas(ctx, QuotaEntity{User: "alice"}, ConfigChange{Name: "consumer_byte_rate", Value: "1000"}))
				time.Sleep(2 * time.Second) // the waiting fetches have begun without a quota
				value := strings.Repeat("x", c.bytes)
				for range c.messages {
					admin.sendValue(sender, value)
				}
				got := busy.after(5 * time.Second)
				require.Less(t, len(got), c.messages, "the quota holds")
				got = append(got, busy.after(50*time.Second)...)
				check()
				require.Len(t, got, c.messages)
				require.Equal(t, []string{value + "/1"}, slices.Compact(got))
			})
		})
	}
}

// A broker responds to a new session of a client that is over its quota without looking for messages.
func TestThrottledQueueIsNotTakenForEmpty(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		other, _ := t.watched(ClientConfig{ClientID: "metered"})
		require.NoError(t, t.c.AlterQuotas(t.ctx, QuotaEntity{ClientID: "metered"}, ConfigChange{Name: "consumer_byte_rate", Value: "1000"}))
		for _, name := range []string{"exhausts", "waits"} {
			cfg := QueueConfig{Name: name, Topic: name, WaitMax: -1}
			require.NoError(t, t.queue(cfg).Send(t.ctx, &Message{Value: make([]byte, 15_000)}))
			began := time.Now()
			next, stop := iter.Pull2(other.queue(cfg).Messages(t.ctx))
			defer stop()
			m, err, _ := next()
			require.NoError(t, err, name)
			require.Equal(t, name == "waits", time.Since(began) > 3*time.Second, name)
			require.NoError(t, m.Settle(t.ctx, nil))
			if name == "waits" {
				_, err, _ = next()
				require.ErrorIs(t, err, ErrNoMessage)
			}
		}
	})
}

// slowServers makes each response take some time, which the request time quota counts.
type slowServers struct{ Network }

type slowListener struct{ net.Listener }

func (n slowServers) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return slowListener{l}, nil
}

func (l slowListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return slowConn{c}, nil
}

func TestRequestQuotaCostsQueuesNoLocks(t *testing.T) {
	withQueuesOn(t, 1, slowServers{zk.NewMemoryNetwork()}, func(t *queueTest) {
		other, _ := t.watched(ClientConfig{ClientID: "metered"})
		check := other.blockAll(t, 16)
		busy := other.listenOn(QueueConfig{InFlightMax: 1})
		require.NoError(t, t.c.AlterQuotas(t.ctx, QuotaEntity{ClientID: "metered"}, ConfigChange{Name: "request_percentage", Value: "0.001"}))
		time.Sleep(2 * time.Second)
		_, err := other.c.Cluster(t.ctx) // this uses up the quota of the whole test
		require.NoError(t, err)
		require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, numbered(50)...))
		got := busy.after(10500 * time.Millisecond)
		check()
		require.InDelta(t, 11, len(got), 3, "a fetch a second")
	})
}

// requests returns how many requests of each kind the brokers have responded to.
func (t *queueTest) requests() map[string]int64 {
	synctest.Wait()
	counts := map[string]int64{}
	for _, id := range t.cluster.IDs() {
		for kind, stats := range t.cluster.Broker(id).Stats().Requests {
			counts[kind] += stats.Count
		}
	}
	return counts
}

func TestNewQueueAsksForSettingsSeldom(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		least := int64(math.MaxInt64) // a broker that is behind is asked again
		for i := range 20 {
			before := t.requests()
			t.listenOn(QueueConfig{Name: fmt.Sprint("q", i)})
			after := t.requests()
			least = min(least, after["DescribeConfigs"]-before["DescribeConfigs"])
			require.Equal(t, int64(1), after["IncrementalAlterConfigs"]-before["IncrementalAlterConfigs"])
		}
		require.Less(t, least, int64(7), "one before the change, and one for each broker after it")
	})
}

func TestIdleQueuesDoNotRepeatTheirMetadata(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		other, network := t.watched(ClientConfig{})
		var name string
		for i := range 20 {
			name = fmt.Sprintf("%0240d", i)
			other.listenOn(QueueConfig{Name: fmt.Sprint("q", i), Topic: name})
		}
		time.Sleep(10 * time.Second)
		before, asked := network.metadata.Load(), t.requests()["Metadata"]
		time.Sleep(20 * time.Second)
		require.GreaterOrEqual(t, t.requests()["Metadata"]-asked, int64(5), "it still asks other brokers")
		require.Less(t, network.metadata.Load()-before, int64(20*len(name)))

		require.NoError(t, t.c.AlterTopicConfigs(t.ctx, name, ConfigChange{Name: "retention.ms", Value: "100000000"}))
		time.Sleep(4 * time.Second)
		require.Greater(t, network.metadata.Load()-before, int64(20*len(name)), "after any change it asks for all topics")
	})
}
