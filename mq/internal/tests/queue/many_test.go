//go:build integration

package queue_test

import (
	"context"
	"fmt"
	"iter"
	"math"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

func TestIdleReceiverHearsOfChanges(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		l := t.ListenOn(mq.QueueConfig{})
		require.NoError(t, l.Pause(t.Ctx))
		t.SendValue(l, "paused")
		require.Empty(t, l.After(7*time.Second))
		require.NoError(t, l.Resume(t.Ctx))
		require.Equal(t, []string{"paused/1"}, l.After(time.Second/2))

		time.Sleep(6 * time.Second)
		require.NoError(t, t.Client.CreatePartitions(t.Ctx, "orders", 2))
		p, err := t.Client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
		require.NoError(t, err)
		require.NoError(t, p.SendSync(t.Ctx, &mq.Record{Topic: "orders", Partition: 1, Value: []byte("wider")}))
		require.Equal(t, []string{"wider/1"}, l.After(5500*time.Millisecond))

		require.NoError(t, t.Queue(mq.QueueConfig{Priorities: 2}).Send(t.Ctx, &mq.Message{Priority: 1, Value: []byte("higher")}))
		require.Equal(t, []string{"higher/1"}, l.After(5500*time.Millisecond))
	})
}

func TestFrozenReceiverTakesNothing(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		other, network := t.Watched(mq.ClientConfig{})
		frozen := other.ListenOn(mq.QueueConfig{})
		time.Sleep(3 * time.Second)
		awake := t.ListenOn(mq.QueueConfig{})
		network.Frozen.Store(true)
		time.Sleep(1700 * time.Millisecond)
		t.SendValue(awake, "a")
		require.Equal(t, []string{"a/1"}, awake.After(time.Millisecond))
		require.Empty(t, frozen.Got)
	})
}

func TestSessionFailsAloneOnSharedConnection(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		small, _ := t.Watched(mq.ClientConfig{ResponseBytesMax: 20_000})
		longLock := mq.ConfigChange{Name: "share.record.lock.duration.ms", Value: "60000"}
		require.NoError(t, t.Client.AlterGroupConfigs(t.Ctx, "q00", longLock))
		all := small.StartMany(8)
		for _, l := range all[1:] {
			t.SendValue(l, "block")
		}
		large := strings.Repeat("x", 30_000)
		t.SendValue(all[0], large)
		require.ErrorIs(t, <-all[0].Done, mq.ErrProtocol)
		got := t.ListenOn(mq.QueueConfig{Name: "q00", Topic: "q00"}).After(afterRestart)
		require.Len(t, got, 1, "the lock has ended with the session and its reservation")
		for _, l := range all[1:] {
			require.Equal(t, []string{"block/1"}, l.After(0))
			require.Empty(t, l.Done)
		}
	})
}

func TestSweepsCountAsNoBytesSent(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := harness.Must(t.Client.NewQueue(mq.JobQueue("idle")))
		require.NoError(t, q.Declare(t.Ctx))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: make([]byte, 1000)}))
		traffic := func() mq.Traffic { return t.Cluster.Broker(1).Stats().Topics["idle"] }
		testwait.Until(t, "the sweeper has looked for a time to live", func() bool { return traffic().BytesScanned > 0 })
		require.Zero(t, traffic().BytesOut)
	})
}

func TestManyFiltersOnOneTopic(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		var all []*harness.Receiver
		listen := func(f mq.Filter) {
			all = append(all, t.ListenOn(queueseam.Bare(mq.QueueConfig{Name: fmt.Sprint("q", len(all)), Filter: f, DeleteFinished: true})))
		}
		for i := range 12 {
			listen(mq.Filter{Subjects: []string{fmt.Sprint("s.", i)}})
		}
		listen(mq.Filter{Subjects: []string{"*.3"}})
		listen(mq.Filter{Headers: map[string]string{"size": "large"}})
		send := func(subject string, headers ...mq.Header) {
			require.NoError(t, all[0].Send(t.Ctx, &mq.Message{Subject: subject, Value: []byte(subject), Headers: headers}))
		}
		send("nobody") // from now on they all sleep
		time.Sleep(3 * time.Second)
		asked := t.Cluster.Broker(1).Stats().Traffic.BytesScanned
		for range 20 {
			send("nobody")
			synctest.Wait()
		}
		require.Less(t, t.Cluster.Broker(1).Stats().Traffic.BytesScanned-asked, int64(20*2*100), "the log is read once, and not by each queue")
		send("s.3")
		send("s.5", mq.Header{Key: "size", Value: []byte("large")})
		send("other")
		want := map[int][]string{3: {"s.3/1"}, 5: {"s.5/1"}, 12: {"s.3/1"}, 13: {"s.5/1"}}
		for i, l := range all {
			require.Equal(t, want[i], l.After(time.Millisecond), i)
		}

		wider := t.ListenOn(queueseam.Bare(mq.QueueConfig{Name: "q7", Filter: mq.Filter{Subjects: []string{"other"}}}))
		send("other")
		require.Equal(t, []string{"other/1"}, wider.After(time.Second), "only the message that came after the change")
		time.Sleep(10 * time.Second)
		starts, err := t.Client.ListOffsets(t.Ctx, "orders", mq.OffsetEarliest)
		require.NoError(t, err)
		require.Equal(t, int64(25), starts[0].Offset, "a sleeping queue keeps nothing from being deleted")
	})
}

func TestIdleReceiverFollowsLeadersAndTopics(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		other, _ := t.Watched(mq.ClientConfig{})
		l, sender := other.ListenOn(mq.QueueConfig{}), &harness.Receiver{Queue: t.Queue(mq.QueueConfig{})}
		arrives := func(value string, within time.Duration) {
			t.SendValue(sender, value)
			require.Equal(t, []string{value + "/1"}, l.After(within))
			time.Sleep(time.Second) // the receiver is idle again
		}
		time.Sleep(2 * time.Second)
		arrives("first", time.Second)

		from := t.Cluster.Leader("orders", 0)
		require.NoError(t, t.Client.Reassign(t.Ctx, map[mq.TopicPartition][]int32{{Topic: "orders", Partition: 0}: {from%3 + 1, (from+1)%3 + 1}}))
		time.Sleep(time.Second)
		require.NotEqual(t, from, t.Cluster.Leader("orders", 0))
		arrives("moved", time.Second)

		require.NoError(t, t.Cluster.Stop(t.Ctx, t.Cluster.Leader("orders", 0)))
		arrives("stopped", 2*time.Second)
	})
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		other, _ := t.Watched(mq.ClientConfig{})
		l := other.ListenOn(mq.QueueConfig{})
		time.Sleep(time.Second)
		require.NoError(t, t.Client.DeleteTopics(t.Ctx, "orders"))
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders"}))
		t.SendValue(&harness.Receiver{Queue: t.Queue(mq.QueueConfig{})}, "anew")
		require.Equal(t, []string{"anew/1"}, l.After(6*time.Second))
	})
}

func TestMissingTopicDoesNotDelayRefreshOfOthers(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Partitions: 1}))
		other, _ := t.Watched(mq.ClientConfig{MetadataMaxAge: 2 * time.Second})
		_, err := other.Client.NewConsumer(mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{{Topic: "missing", Partition: 0}: 0}})
		require.NoError(t, err)
		k, err := other.Client.NewConsumer(mq.ConsumerConfig{Topics: []string{"orders"}})
		require.NoError(t, err)
		time.Sleep(time.Second)
		require.NoError(t, t.Client.CreatePartitions(t.Ctx, "orders", 2))
		time.Sleep(4 * time.Second)
		require.Len(t, k.Assignment(), 2)
	})
}

func TestSharedConnectionUnderLoginsQuotasAndACLs(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{SessionMax: 70 * time.Second}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
		s.Allow("alice", mq.ACLAll, mq.ACLTopic, "*")
		s.Allow("alice", mq.ACLAll, mq.ACLGroup, "*")
		admin, all := &harness.QueueTest{T: t, Ctx: ctx, Cluster: s.Cluster, Client: s.Admin}, (&harness.QueueTest{T: t, Ctx: ctx, Cluster: s.Cluster, Client: s.As("alice")}).StartMany(5)
		send := func(i int, value string) {
			admin.SendValue(&harness.Receiver{Queue: admin.Queue(mq.QueueConfig{Name: all[i].Config().Name, Topic: all[i].Config().Topic})}, value)
		}
		send(0, "block")
		time.Sleep(time.Second)

		require.NoError(t, s.Admin.AlterQuotas(ctx, mq.QuotaEntity{User: "alice"}, mq.ConfigChange{Name: "consumer_byte_rate", Value: "1000"}))
		time.Sleep(time.Millisecond)
		for range 25 {
			send(4, strings.Repeat("x", 2000))
		}
		early := len(all[4].After(3 * time.Second))
		require.Less(t, early, 25)
		require.Len(t, all[4].After(70*time.Second), 25-early)
		require.Equal(t, []string{"block/1"}, all[0].After(0), "its lock has lasted through the pauses, and the next login")

		require.NoError(t, s.Admin.CreateACLs(ctx, mq.ACL{Principal: "User:alice", Permission: mq.ACLDeny, Operation: mq.ACLRead, Resource: mq.ACLGroup, Name: "q01"}))
		time.Sleep(time.Millisecond)
		send(1, "denied")
		send(2, "allowed")
		require.Empty(t, all[1].After(time.Second))
		require.ErrorIs(t, <-all[1].Done, mq.ErrGroupAuthorizationFailed)
		require.Equal(t, []string{"allowed/1"}, all[2].After(0))
	})
}

// blockAll opens queues whose handlers keep running, and returns a check that none has lost its lock since. The other
// client sends the messages, and waits for them too.
func blockAll(t *harness.QueueTest, other *harness.QueueTest, n int) (check func()) {
	var all, rivals []*harness.Receiver
	for i := range n {
		cfg := mq.QueueConfig{Name: fmt.Sprint("quiet", i), Topic: fmt.Sprint("quiet", i), LockDuration: harness.LockDuration, Concurrency: 1 + i%2}
		all = append(all, t.ListenOn(cfg))
		other.SendValue(&harness.Receiver{Queue: other.Queue(cfg)}, "block")
		require.Equal(t, []string{"block/1"}, all[i].After(300*time.Millisecond))
		rivals = append(rivals, other.ListenOn(cfg))
	}
	return func() {
		for i, l := range all {
			require.Empty(t, append(l.After(0), rivals[i].After(0)...), i)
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
			harness.WithSecured(t, 1, mq.SASLConfig{SessionMax: c.login}, func(ctx context.Context, t *testing.T, s *harness.Secured) {
				s.Allow("alice", mq.ACLAll, mq.ACLTopic, "*")
				s.Allow("alice", mq.ACLAll, mq.ACLGroup, "*")
				admin, alice := &harness.QueueTest{T: t, Ctx: ctx, Cluster: s.Cluster, Client: s.Admin}, &harness.QueueTest{T: t, Ctx: ctx, Cluster: s.Cluster, Client: s.As("alice")}
				check := blockAll(alice, admin, 8)
				busy, sender := alice.ListenOn(mq.QueueConfig{LockDuration: harness.LockDuration, InFlightMax: 1}), &harness.Receiver{Queue: admin.Queue(mq.QueueConfig{})}
				require.NoError(t, s.Admin.AlterQuotas(ctx, mq.QuotaEntity{User: "alice"}, mq.ConfigChange{Name: "consumer_byte_rate", Value: "1000"}))
				time.Sleep(2 * time.Second) // the waiting fetches have begun without a quota
				value := strings.Repeat("x", c.bytes)
				for range c.messages {
					admin.SendValue(sender, value)
				}
				got := busy.After(5 * time.Second)
				require.Less(t, len(got), c.messages, "the quota holds")
				got = append(got, busy.After(50*time.Second)...)
				check()
				require.Len(t, got, c.messages)
				require.Equal(t, []string{value + "/1"}, slices.Compact(got))
			})
		})
	}
}

// A broker responds to a new session of a client that is over its quota without looking for messages.
func TestThrottledQueueIsNotTakenForEmpty(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		other, _ := t.Watched(mq.ClientConfig{ClientID: "metered"})
		require.NoError(t, t.Client.AlterQuotas(t.Ctx, mq.QuotaEntity{ClientID: "metered"}, mq.ConfigChange{Name: "consumer_byte_rate", Value: "1000"}))
		for _, name := range []string{"exhausts", "waits"} {
			cfg := mq.QueueConfig{Name: name, Topic: name, WaitMax: -1}
			require.NoError(t, t.Queue(cfg).Send(t.Ctx, &mq.Message{Value: make([]byte, 15_000)}))
			began := time.Now()
			next, stop := iter.Pull2(other.Queue(cfg).Messages(t.Ctx))
			defer stop()
			m, err, _ := next()
			require.NoError(t, err, name)
			require.Equal(t, name == "waits", time.Since(began) > 3*time.Second, name)
			require.NoError(t, m.Settle(t.Ctx, nil))
			if name == "waits" {
				_, err, _ = next()
				require.ErrorIs(t, err, mq.ErrNoMessage)
			}
		}
	})
}

// slowServers makes each response take some time, which the request time quota counts.
type slowServers struct{ mq.Network }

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
	harness.WithQueuesOn(t, 1, slowServers{zk.NewMemoryNetwork()}, func(t *harness.QueueTest) {
		other, _ := t.Watched(mq.ClientConfig{ClientID: "metered"})
		check := blockAll(other, t, 16)
		busy := other.ListenOn(queueseam.Bare(mq.QueueConfig{InFlightMax: 1}))
		require.NoError(t, t.Client.AlterQuotas(t.Ctx, mq.QuotaEntity{ClientID: "metered"}, mq.ConfigChange{Name: "request_percentage", Value: "0.001"}))
		time.Sleep(2 * time.Second)
		_, err := other.Client.Cluster(t.Ctx) // this uses up the quota of the whole test
		require.NoError(t, err)
		require.NoError(t, t.Queue(queueseam.Bare(mq.QueueConfig{})).Send(t.Ctx, harness.Numbered(50)...))
		got := busy.After(10500 * time.Millisecond)
		check()
		require.InDelta(t, 11, len(got), 3, "a fetch a second")
	})
}

// requests returns how many requests of each kind the brokers have responded to.
func requests(t *harness.QueueTest) map[string]int64 {
	synctest.Wait()
	counts := map[string]int64{}
	for _, id := range t.Cluster.IDs() {
		for kind, stats := range t.Cluster.Broker(id).Stats().Requests {
			counts[kind] += stats.Count
		}
	}
	return counts
}

func TestNewQueueAsksForSettingsSeldom(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		least := int64(math.MaxInt64) // a broker that is behind is asked again
		for i := range 20 {
			before := requests(t)
			t.ListenOn(queueseam.Bare(mq.QueueConfig{Name: fmt.Sprint("q", i)}))
			after := requests(t)
			least = min(least, after["DescribeConfigs"]-before["DescribeConfigs"])
			require.Equal(t, int64(1), after["IncrementalAlterConfigs"]-before["IncrementalAlterConfigs"])
		}
		require.Less(t, least, int64(7), "one before the change, and one for each broker after it")
	})
}

func TestIdleQueuesDoNotRepeatTheirMetadata(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		other, network := t.Watched(mq.ClientConfig{})
		var name string
		for i := range 20 {
			name = fmt.Sprintf("%0240d", i)
			other.ListenOn(mq.QueueConfig{Name: fmt.Sprint("q", i), Topic: name})
		}
		time.Sleep(10 * time.Second)
		before, asked := network.Metadata.Load(), requests(t)["Metadata"]
		time.Sleep(20 * time.Second)
		require.GreaterOrEqual(t, requests(t)["Metadata"]-asked, int64(5), "it still asks other brokers")
		require.Less(t, network.Metadata.Load()-before, int64(20*len(name)))

		require.NoError(t, t.Client.AlterTopicConfigs(t.Ctx, name, mq.ConfigChange{Name: "retention.ms", Value: "100000000"}))
		time.Sleep(4 * time.Second)
		require.Greater(t, network.Metadata.Load()-before, int64(20*len(name)), "after any change it asks for all topics")
	})
}
