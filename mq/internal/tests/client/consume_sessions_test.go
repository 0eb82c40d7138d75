//go:build integration

package client_test

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/api"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// Consumers with and without fetch sessions yield the same records, although the brokers rely on wake-ups alone and no
// poll ends by itself within a step. Even seeds have one broker, and odd seeds three. The test must not be parallel.
func TestFetchSessionsChangeNothing(t *testing.T) {
	period := api.FullReadPeriod
	api.FullReadPeriod = math.MaxInt64
	t.Cleanup(func() { api.FullReadPeriod = period })

	for _, seed := range sim.Seeds(t, "0-3", "0-1") {
		inBubble(t, fmt.Sprint(seed), func(t *testing.T) {
			c := startComparison(t, seed)
			steps := map[string]func(){
				"seek": c.seek, "retry": c.retry, "flood": c.flood, "transaction": c.transact, "retention": c.expire,
				"deleted records": c.deleteRecords, "new leader": c.moveLeader, "restart": c.restart, "denial": c.deny,
				"new topic": c.recreate, "lost response": c.loseResponse, "lost session": c.loseSession,
				"refused session": c.refuseSessions,
			}
			names := slices.Repeat(slices.Sorted(maps.Keys(steps)), 2)
			for _, i := range c.random.Perm(len(names)) {
				t.Log(names[i])
				steps[names[i]]()
				c.compare()
				c.trickle()
			}
			for _, r := range c.readers {
				require.Equal(t, r.hasSessions, r.sessionFetches.Load() > 0, r.name)
			}
		})
	}
}

const comparedPartitions = 7 // of each topic

var comparedTopics = []string{"a", "b", "c"}

// comparison has the readers, and a model of the logs.
type comparison struct {
	t        *testing.T
	random   *rand.Rand
	brokers  int32
	cluster  *mqtest.Cluster
	admin    *mq.Client
	producer *mq.Producer
	readers  []*comparedReader
	logs     map[mq.TopicPartition][]*mq.Record
	aborted  map[*mq.Record]bool
	sent     int
}

// comparedReader is a consumer of all topics. Records are known by their keys.
type comparedReader struct {
	name                   string
	hasSessions, committed bool
	consumer               *mq.Consumer
	want                   map[mq.TopicPartition][]string

	sessionFetches         atomic.Int64
	slow, failNext, denied atomic.Bool

	mu  sync.Mutex
	got map[mq.TopicPartition][]string
}

func startComparison(t *testing.T, seed uint64) *comparison {
	c := &comparison{
		t: t, random: rand.New(rand.NewPCG(seed, 0)), brokers: 1 + 2*int32(seed%2),
		logs: map[mq.TopicPartition][]*mq.Record{}, aborted: map[*mq.Record]bool{},
	}
	c.cluster = mqtest.Start(t, mq.ClusterConfig{Brokers: int(c.brokers), Servers: 1, Broker: mq.Config{
		Authorizer: &mq.AuthorizerConfig{AllowEveryoneIfNoACLFound: true}, LogRetentionCheckInterval: time.Second,
	}})
	c.admin = c.cluster.Connect()
	require.NoError(t, c.admin.CreateACLs(t.Context(), mq.ACL{Principal: "User:*", Operation: mq.ACLAll, Resource: mq.ACLTopic, Name: "*"}))
	for _, topic := range comparedTopics {
		c.cluster.CreateTopic(topic, comparedPartitions)
	}
	c.producer = c.newProducer("")

	c.startReader(&comparedReader{name: "plain"})
	c.startReader(&comparedReader{name: "sessions", hasSessions: true})
	c.startReader(&comparedReader{name: "plain-committed", committed: true})
	c.startReader(&comparedReader{name: "sessions-committed", hasSessions: true, committed: true})
	c.trickle()
	return c
}

func (c *comparison) newProducer(transactionalID string) *mq.Producer {
	p, err := c.admin.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner, TransactionalID: transactionalID})
	require.NoError(c.t, err)
	return p
}

func (c *comparison) startReader(r *comparedReader) {
	r.want = map[mq.TopicPartition][]string{}
	r.got = map[mq.TopicPartition][]string{}
	c.readers = append(c.readers, r)
	c.cluster.Inject(kmsg.Fetch, mqtest.Fault{ClientID: r.name, When: func(req *mqtest.Request) bool {
		if req.Body.(*kmsg.FetchRequest).SessionEpoch > 0 {
			r.sessionFetches.Add(1)
		}
		return false
	}})

	cfg := mq.ConsumerConfig{
		Topics: comparedTopics, FetchWaitMax: 5 * time.Minute, FetchBytesMax: 2000, PartitionBytesMax: 1000, PrefetchBytesMax: 5000,
	}
	if !r.hasSessions {
		cfg.Rack = "without-brokers"
	}
	if !r.committed {
		cfg.Isolation = mq.ReadUncommitted
	}
	client, err := c.cluster.ConnectWith(c.t.Context(), mq.ClientConfig{ClientID: r.name})
	require.NoError(c.t, err)
	r.consumer, err = client.NewConsumer(cfg)
	require.NoError(c.t, err)

	var loop sync.WaitGroup
	loop.Go(func() { r.read(c.t) })
	c.t.Cleanup(func() {
		loop.Wait()
		_ = client.Close()
	})
}

func (r *comparedReader) read(t *testing.T) {
	for record, err := range r.consumer.Records(t.Context()) {
		switch {
		case errors.Is(err, mq.ErrTopicAuthorizationFailed):
			r.denied.Store(true)
		case err != nil:
			t.Errorf("%s: %v", r.name, err)
		case r.failNext.Swap(false):
			if err := r.consumer.Rewind(record); err != nil {
				t.Error(err)
			}
		default:
			if r.slow.Load() {
				testwait.Sleep(150 * time.Millisecond)
			}
			r.mu.Lock()
			r.got[partitionOf(record)] = append(r.got[partitionOf(record)], string(record.Key))
			r.mu.Unlock()
		}
	}
}

func (r *comparedReader) yielded() map[mq.TopicPartition][]string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.got)
}

func (r *comparedReader) expect(record *mq.Record) {
	r.want[partitionOf(record)] = append(r.want[partitionOf(record)], string(record.Key))
}

func partitionOf(r *mq.Record) mq.TopicPartition {
	return mq.TopicPartition{Topic: r.Topic, Partition: r.Partition}
}

// compare waits until each reader has yielded exactly what the model says.
func (c *comparison) compare() {
	c.t.Helper()
	deadline := time.Now().Add(30 * time.Second)
	for _, r := range c.readers {
		for !maps.EqualFunc(r.want, r.yielded(), slices.Equal) && time.Now().Before(deadline) {
			testwait.Sleep(20 * time.Millisecond)
		}
		require.Equal(c.t, r.want, r.yielded(), r.name)
	}
}

func (c *comparison) anyPartition() mq.TopicPartition {
	return mq.TopicPartition{Topic: comparedTopics[c.random.IntN(len(comparedTopics))], Partition: c.random.Int32N(comparedPartitions)}
}

// newRecord adds a record to the model's log.
func (c *comparison) newRecord(tp mq.TopicPartition) *mq.Record {
	c.sent++
	r := &mq.Record{Topic: tp.Topic, Partition: tp.Partition, Key: fmt.Append(nil, c.sent), Value: make([]byte, c.random.IntN(400))}
	c.logs[tp] = append(c.logs[tp], r)
	return r
}

// expect makes the readers that can see the records wait for them.
func (c *comparison) expect(records ...*mq.Record) {
	for _, r := range c.readers {
		for _, record := range records {
			if !r.committed || !c.aborted[record] {
				r.expect(record)
			}
		}
	}
}

func (c *comparison) send(tp mq.TopicPartition) {
	r := c.newRecord(tp)
	require.NoError(c.t, c.producer.SendSync(c.t.Context(), r))
	c.expect(r)
}

// trickle sends single records to readers that keep up.
func (c *comparison) trickle() {
	for range 4 {
		c.send(c.anyPartition())
		c.compare()
	}
}

func (c *comparison) seekAll(tp mq.TopicPartition, offset int64) {
	for _, r := range c.readers {
		require.NoError(c.t, r.consumer.Seek(tp, offset))
	}
}

func (c *comparison) seek() {
	tp := c.anyPartition()
	c.send(tp)
	c.compare()

	again := c.logs[tp][c.random.IntN(len(c.logs[tp])):]
	c.seekAll(tp, again[0].Offset)
	c.expect(again...)
}

// retry pauses one partition, while others get records.
func (c *comparison) retry() {
	for _, r := range c.readers {
		r.failNext.Store(true)
	}
	for range 5 {
		c.send(c.anyPartition())
	}
}

// flood fills the responses and the buffers.
func (c *comparison) flood() {
	slow := c.random.IntN(2) == 0
	for _, r := range c.readers {
		r.slow.Store(slow)
		defer r.slow.Store(false)
	}
	var records []*mq.Record
	for range 80 {
		records = append(records, c.newRecord(c.anyPartition()))
	}
	for some := range slices.Chunk(records, 40) {
		require.NoError(c.t, c.producer.SendSync(c.t.Context(), some...))
	}
	c.expect(records...)
	c.compare()
}

func (c *comparison) transact() {
	p := c.newProducer("x")
	defer p.Close()
	for _, outcome := range []error{nil, errors.New("abort")} {
		tp := c.anyPartition()
		inside, behind := c.newRecord(tp), c.newRecord(tp)
		err := p.Transact(c.t.Context(), func(tx *mq.Transaction) error {
			require.NoError(c.t, tx.Send(inside))
			require.NoError(c.t, p.Flush(c.t.Context()))
			require.NoError(c.t, c.producer.SendSync(c.t.Context(), behind))
			testwait.Sleep(time.Second)
			return outcome
		})
		require.ErrorIs(c.t, err, outcome)
		c.aborted[inside] = outcome != nil
		c.expect(inside, behind)
		c.compare()
	}
}

func (c *comparison) forgetTopic(topic string) {
	maps.DeleteFunc(c.logs, func(tp mq.TopicPartition, _ []*mq.Record) bool { return tp.Topic == topic })
}

// expire has retention empty a topic, and seeks to an offset that is gone.
func (c *comparison) expire() {
	tp := c.anyPartition()
	for _, millis := range []string{"1", "-1"} {
		require.NoError(c.t, c.admin.AlterTopicConfigs(c.t.Context(), tp.Topic, mq.ConfigChange{Name: "retention.ms", Value: millis}))
		testwait.Sleep(5 * time.Second)
	}
	c.forgetTopic(tp.Topic)
	c.send(tp)
	c.compare()

	c.seekAll(tp, 0)
	c.expect(c.logs[tp]...)
}

func (c *comparison) deleteRecords() {
	tp := c.anyPartition()
	c.send(tp)
	c.compare()

	end := c.logs[tp][len(c.logs[tp])-1].Offset + 1
	_, err := c.admin.DeleteRecords(c.t.Context(), tp.Topic, map[int32]int64{tp.Partition: end})
	require.NoError(c.t, err)
	delete(c.logs, tp)
	c.send(tp)
}

func (c *comparison) moveLeader() {
	tp := c.anyPartition()
	c.cluster.WaitInSync(tp.Topic, tp.Partition, int(c.brokers))
	c.cluster.MoveLeader(tp.Topic, tp.Partition, c.cluster.WaitLeader(tp.Topic, tp.Partition)%c.brokers+1)
	c.send(tp)
}

func (c *comparison) restart() {
	id := 1 + c.random.Int32N(c.brokers)
	c.cluster.Kill(id)
	c.cluster.Restart(id)
	testwait.Sleep(5 * time.Second)
}

func (c *comparison) deny() {
	tp := c.anyPartition()
	denial := mq.ACL{Principal: "User:*", Operation: mq.ACLRead, Permission: mq.ACLDeny, Resource: mq.ACLTopic, Name: tp.Topic}
	require.NoError(c.t, c.admin.CreateACLs(c.t.Context(), denial))
	testwait.Sleep(time.Second)
	withheld := c.newRecord(tp)
	require.NoError(c.t, c.producer.SendSync(c.t.Context(), withheld))
	testwait.Sleep(time.Second)
	c.compare()
	for _, r := range c.readers {
		require.True(c.t, r.denied.Swap(false), r.name)
	}

	_, err := c.admin.DeleteACLs(c.t.Context(), mq.ACLFilter(denial))
	require.NoError(c.t, err)
	c.expect(withheld)
}

func (c *comparison) recreate() {
	tp := c.anyPartition()
	require.NoError(c.t, c.admin.DeleteTopics(c.t.Context(), tp.Topic))
	testwait.Sleep(time.Duration(c.random.IntN(2)) * time.Second)
	c.cluster.CreateTopic(tp.Topic, comparedPartitions)
	c.forgetTopic(tp.Topic)
	c.send(tp)
}

// trickleWith sends records while a fault hits the fetches that have or ask for a session.
func (c *comparison) trickleWith(f mqtest.Fault) {
	f.When = func(r *mqtest.Request) bool { return r.Body.(*kmsg.FetchRequest).SessionEpoch >= 0 }
	injected := c.cluster.Inject(kmsg.Fetch, f)
	defer injected.Remove()
	injected.Wait(1)
	c.trickle()
}

func (c *comparison) loseResponse() { c.trickleWith(mqtest.Fault{LoseResponse: true, Times: 4}) }

func (c *comparison) loseSession() {
	codes := []mq.Error{mq.ErrFetchSessionIDNotFound, mq.ErrInvalidFetchSessionEpoch}
	c.trickleWith(mqtest.Fault{Err: codes[c.random.IntN(len(codes))], Times: 4})
}

func (c *comparison) refuseSessions() {
	c.trickleWith(mqtest.Fault{Times: mqtest.Always, Handle: func(r *mqtest.Request) kmsg.Response {
		r.Body.(*kmsg.FetchRequest).SessionEpoch = -1
		return r.Serve()
	}})
}
