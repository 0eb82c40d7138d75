package mqtest_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/example"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/table"
)

const trouble = "WARN|ERROR|role|session|ISR| moved|a broker"

// useEverything leaves behind a topic, a group, a transactional id, a queue and an open producer.
func useEverything(t *testing.T, c *mqtest.Cluster) *mq.Producer {
	client := c.Connect()
	c.CreateTopic("t", 3)
	c.Produce("t", "a")
	require.NoError(t, client.CommitOffsets(t.Context(), "g", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "t"}: {Offset: 1}}))
	transact(t, client, "t", nil)
	q, err := client.NewQueue(mq.QueueConfig{Name: "q", Topic: "jobs"})
	require.NoError(t, err)
	require.NoError(t, q.Declare(t.Context()))
	require.NoError(t, q.Send(t.Context(), &mq.Message{}))
	for m, err := range q.Messages(t.Context()) {
		require.NoError(t, err)
		require.NoError(t, m.Settle(t.Context(), nil))
		break
	}
	p, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	require.NoError(t, p.SendSync(t.Context(), &mq.Record{Topic: "t"}))
	return p
}

// transact writes one record in a transaction, which is aborted if outcome is an error.
func transact(t *testing.T, client *mq.Client, topic string, outcome error) {
	p, err := client.NewProducer(mq.ProducerConfig{TransactionalID: "x"})
	require.NoError(t, err)
	defer p.Close()
	require.ErrorIs(t, p.Transact(t.Context(), func(tx *mq.Transaction) error {
		require.NoError(t, tx.Send(&mq.Record{Topic: topic, Value: []byte("in a transaction")}))
		require.NoError(t, p.Flush(t.Context()))
		return outcome
	}), outcome)
}

// A cluster in idle mode suspects nobody, and is as quick as ever afterwards.
func TestIdleCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := startLogged(t)
		p := useEverything(t, c)
		takeAfter(log, time.Second)
		require.NotRegexp(t, trouble, takeAfter(log, time.Hour))
		began := time.Now()
		require.NoError(t, p.SendSync(t.Context(), &mq.Record{Topic: "t"}))
		require.Less(t, time.Since(began), 500*time.Millisecond)
		require.NotRegexp(t, trouble, takeAfter(log, 10*time.Second))
	})
}

func BenchmarkIdleWeek(b *testing.B) {
	for b.Loop() {
		example.Test(func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				useEverything(t, mqtest.Start(t))
				time.Sleep(7 * 24 * time.Hour)
			})
		})
	}
}

// startConsumer starts a member of a group on a new topic t. The channel gets the values that it handles.
func startConsumer(t *testing.T, c *mqtest.Cluster) <-chan string {
	c.CreateTopic("t", 3)
	consumer, err := c.Connect().NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}})
	require.NoError(t, err)
	values := make(chan string, 1)
	go consumer.Handle(t.Context(), mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
		values <- string(r.Value)
		return nil
	})
	return values
}

func BenchmarkIdleHour(b *testing.B) {
	run := func(name string, idle time.Duration, prepare func(*testing.T, *mqtest.Cluster)) {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				example.Test(func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						prepare(t, mqtest.Start(t))
						time.Sleep(idle)
					})
				})
			}
		})
	}
	withConsumer := func(t *testing.T, c *mqtest.Cluster) { startConsumer(t, c) }
	run("consumer", time.Hour, withConsumer)
	run("receiver", time.Hour, func(t *testing.T, c *mqtest.Cluster) {
		jobs, err := c.Connect().NewQueue(mq.JobQueue("jobs"))
		require.NoError(t, err)
		require.NoError(t, jobs.Declare(t.Context()))
		go jobs.Receive(t.Context(), func(context.Context, *mq.Message) error { return nil })
	})
	run("first-minute", time.Minute, withConsumer)
	run("no-client", time.Hour, func(_ *testing.T, c *mqtest.Cluster) { c.CreateTopic("t", 3) })
}

func TestConsumerStopsPollingInIdleMode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t)
		values := startConsumer(t, c)
		var fetches atomic.Int64
		c.Inject(kmsg.Fetch, mqtest.Fault{When: func(*mqtest.Request) bool {
			fetches.Add(1)
			return false
		}})
		time.Sleep(10 * time.Minute)
		require.Positive(t, fetches.Swap(0))
		time.Sleep(time.Minute)
		require.Less(t, fetches.Load(), int64(20), "polls of three brokers would make 360")

		c.Produce("t", "a")
		produced := time.Now()
		require.Equal(t, "a", <-values)
		require.Zero(t, time.Since(produced))
	})
}

func TestFailoverAfterIdleMode(t *testing.T) {
	for name, fault := range map[string]func(*mqtest.Cluster, int32){
		"kill":    (*mqtest.Cluster).Kill,
		"isolate": (*mqtest.Cluster).Isolate,
		"hang":    func(c *mqtest.Cluster, id int32) { c.Disk(id).Hang(); c.Produce("t", "b") },
		"ensemble": func(c *mqtest.Cluster, id int32) {
			_ = c.Ensemble().Kill(c.Ensemble().Leader())
			c.Kill(id)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := mqtest.Start(t)
				c.Produce("t", "a")
				time.Sleep(3 * time.Minute)
				former, began := c.Leader("t", 0), time.Now()
				fault(c, former)
				for leader := former; leader == former || leader < 0; leader = c.Leader("t", 0) { // WaitLeader would wake it
					time.Sleep(100 * time.Millisecond)
					require.Less(t, time.Since(began), 15*time.Second)
				}
			})
		})
	}
}

// Clients that only poll let the cluster enter idle mode, and still get what falls due, at once.
func TestPollingInIdleMode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t)
		client := c.Connect()
		c.CreateTopic("t", 1)
		consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}})
		require.NoError(t, err)
		q, err := client.NewQueue(mq.QueueConfig{Name: "q", Topic: "t"})
		require.NoError(t, err)
		due, handled := time.Now().Add(10*time.Minute), make(chan time.Time, 2)
		require.NoError(t, q.Send(t.Context(), &mq.Message{DeliverAt: due}))
		go q.Receive(t.Context(), func(context.Context, *mq.Message) error { handled <- time.Now(); return nil })
		go consumer.Handle(t.Context(), mq.HandleConfig{}, func(context.Context, *mq.Record) error { handled <- time.Now(); return nil })
		time.Sleep(9 * time.Minute)
		require.True(t, memnet.Pace(c.Network).Idle())
		require.WithinDuration(t, due, <-handled, time.Second)
		require.WithinDuration(t, due, <-handled, time.Second)
	})
}

// Deadlines that fall into idle mode are kept to the second.
func TestDeadlinesInIdleMode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t)
		client := c.Connect()
		c.CreateTopic("t", 1)
		ask := func(req kmsg.Request) kmsg.Response {
			resp, err := client.RoundTrip(t.Context(), c.Coordinator("g"), req)
			require.NoError(t, err)
			return resp
		}
		c.Coordinator("g")
		c.WaitMembers("g", 0) // the coordinator has loaded its groups
		join := ask(&kmsg.JoinGroupRequest{Group: "g", SessionTimeoutMillis: 1_200_000, ProtocolType: "x", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "p"}}}).(*kmsg.JoinGroupResponse)
		require.Zero(t, join.ErrorCode)
		ask(&kmsg.SyncGroupRequest{Group: "g", Generation: join.Generation, MemberID: join.MemberID})
		gone := time.Now().Add(20 * time.Minute)
		q, err := client.NewQueue(mq.QueueConfig{Name: "q", Topic: "t"})
		require.NoError(t, err)
		due := time.Now().Add(time.Hour)
		require.NoError(t, q.Send(t.Context(), &mq.Message{Delay: time.Hour}))
		require.Len(t, c.WaitMembers("g", 1).Members, 1)

		time.Sleep(time.Until(gone) + time.Second)
		info, err := client.DescribeGroup(t.Context(), "g")
		require.NoError(t, err)
		require.Empty(t, info.Members)
		time.Sleep(time.Until(due) + time.Second)
		require.Len(t, c.Records("t"), 1)
	})
}

// Brokers keep looking at a queue whose records or ids something holds back, and at a priority that it has yet to read.
func TestQueueThatIsHeldBackLetsTheClusterIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 2, Servers: 1})
		client := c.Connect()
		q := newQueue(t, client, mq.QueueConfig{DeleteFinished: true, DuplicateWindow: time.Second, DeadLetters: "dead"})
		require.NoError(t, q.Send(t.Context(), &mq.Message{}, &mq.Message{ID: "a"}, &mq.Message{ID: "b", Delay: time.Hour}))
		require.NoError(t, client.CommitOffsets(t.Context(), "g", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "t"}: {}}))
		settleOne(t, q, nil)
		settleOne(t, q, nil)
		require.NoError(t, q.Send(t.Context(), &mq.Message{TTL: 15 * time.Minute}))
		require.NoError(t, newQueue(t, client, mq.QueueConfig{Priorities: 2}).Send(t.Context(), &mq.Message{Priority: 1}))
		expiry, idleMode := time.Now().Add(15*time.Minute), 0
		for range 16 {
			time.Sleep(time.Minute)
			if memnet.Pace(c.Network).Idle() {
				idleMode++
			}
		}
		require.GreaterOrEqual(t, idleMode, 8)
		require.WithinDuration(t, expiry, c.WaitRecords("dead", 1)[0].Timestamp, 2*time.Second)
	})
}

func TestOpenTableLetsTheClusterIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 2, Servers: 1})
		prices, err := table.Open(t.Context(), c.Connect(), table.Config[int]{Topic: "prices"})
		require.NoError(t, err)
		defer prices.Close()
		time.Sleep(10 * time.Minute)
		require.True(t, memnet.Pace(c.Network).Idle())
		require.NoError(t, prices.Err())
		require.NoError(t, prices.Put(t.Context(), "tea", 3))
	})
}
