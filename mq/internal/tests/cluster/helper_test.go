//go:build integration

package cluster

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/zk"
)

// rawClient speaks the Kafka protocol to the brokers of a cluster, one request at a time, without any logic of its own:
// what the broker's tests drive it with.
type rawClient struct {
	t     *testing.T
	ctx   context.Context
	c     *localcluster.Cluster
	conns map[int32]*peer.Conn
}

func newRawClient(ctx context.Context, t *testing.T, c *localcluster.Cluster) *rawClient {
	r := &rawClient{t: t, ctx: ctx, c: c, conns: map[int32]*peer.Conn{}}
	return r
}

func (r *rawClient) close() {
	for _, c := range r.conns {
		c.Close()
	}
	clear(r.conns)
}

// try sends a request to a broker; the connection is dropped if that fails.
func (r *rawClient) try(id int32, req kmsg.Request) (kmsg.Response, error) {
	b := r.c.Broker(id)
	if b == nil {
		return nil, fmt.Errorf("broker %d does not run", id)
	}
	c := r.conns[id]
	if c == nil {
		var err error
		if c, err = dial(r.ctx, r.c, b.Addr()); err != nil {
			return nil, err
		}
		r.conns[id] = c
	}
	_ = c.Net.SetDeadline(time.Now().Add(20 * time.Second))
	err := c.Send(req)
	var resp kmsg.Response
	if err == nil {
		resp, err = c.Receive(req, c.LastSent())
	}
	if err != nil {
		c.Close()
		delete(r.conns, id)
	}
	return resp, err
}

// do is try that must succeed.
func (r *rawClient) do(id int32, req kmsg.Request) kmsg.Response {
	r.t.Helper()
	resp, err := r.try(id, req)
	require.NoError(r.t, err)
	return resp
}

// any is a running broker.
func (r *rawClient) any() int32 {
	for _, id := range r.c.IDs() {
		if r.c.Broker(id) != nil {
			return id
		}
	}
	return -1
}

// create creates a topic.
func (r *rawClient) create(name string, partitions int32, replicas int16, config map[string]string) {
	r.t.Helper()
	req := kmsg.NewPtrCreateTopicsRequest()
	req.SetVersion(7)
	req.TimeoutMillis = 10_000
	t := kmsg.NewCreateTopicsRequestTopic()
	t.Topic, t.NumPartitions, t.ReplicationFactor = name, partitions, replicas
	for k, v := range config {
		c := kmsg.NewCreateTopicsRequestTopicConfig()
		c.Name, c.Value = k, &v
		t.Configs = append(t.Configs, c)
	}
	req.Topics = append(req.Topics, t)
	resp := r.do(r.any(), req).(*kmsg.CreateTopicsResponse)
	require.Len(r.t, resp.Topics, 1)
	require.Zero(r.t, resp.Topics[0].ErrorCode, "create %s: %v", name, resp.Topics[0].ErrorMessage)
	require.NotEmpty(r.t, resp.Topics[0].Configs)
	require.Equal(r.t, partitions, resp.Topics[0].NumPartitions)
}

// awaitTopic returns when every running broker knows the topic.
func (r *rawClient) awaitTopic(name string) {
	r.t.Helper()
	testwait.Until(r.t, "every broker knows the topic", func() bool {
		return !slices.ContainsFunc(r.c.IDs(), func(id int32) bool {
			b := r.c.Broker(id)
			return b != nil && b.View().Image().Topics.Get(name) == nil
		})
	})
}

// electUnclean has a partition led by whichever replica is alive.
func (r *rawClient) electUnclean(topic string, partition int32) {
	r.t.Helper()
	req := kmsg.NewPtrElectLeadersRequest()
	req.SetVersion(2)
	req.TimeoutMillis, req.ElectionType = 10_000, 1
	t := kmsg.NewElectLeadersRequestTopic()
	t.Topic, t.Partitions = topic, []int32{partition}
	req.Topics = append(req.Topics, t)
	resp := r.do(r.any(), req).(*kmsg.ElectLeadersResponse)
	require.Zero(r.t, resp.ErrorCode)
	require.Zero(r.t, resp.Topics[0].Partitions[0].ErrorCode)
}

// identity is a producer's.
type producerState struct {
	id    int64
	epoch int16
	seq   int32
}

// records builds a batch of values. They are of 1970: retention takes them as soon as a segment's worth was written.
func records(p *producerState, values ...string) []byte {
	var b batch.Builder
	for _, v := range values {
		if err := b.Append(1_000_000, []byte("k"), []byte(v), nil); err != nil {
			panic(err)
		}
	}
	spec := batch.NewSpec()
	if p != nil {
		spec.ProducerID, spec.ProducerEpoch, spec.BaseSequence = p.id, p.epoch, p.seq
	}
	return b.Build(spec)
}

// produce sends one batch to a broker.
func (r *rawClient) produce(id int32, topic string, partition int32, acks int16, recs []byte) (kmsg.ProduceResponseTopicPartition, error) {
	req := kmsg.NewPtrProduceRequest()
	req.SetVersion(9)
	req.Acks, req.TimeoutMillis = acks, 5000
	t := kmsg.NewProduceRequestTopic()
	t.Topic = topic
	p := kmsg.NewProduceRequestTopicPartition()
	p.Partition, p.Records = partition, recs
	t.Partitions = append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	resp, err := r.try(id, req)
	if err != nil {
		return kmsg.ProduceResponseTopicPartition{}, err
	}
	return resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0], nil
}

// mustProduce sends one batch to the partition's leader, whoever that is, until it is acknowledged.
func (r *rawClient) mustProduce(topic string, partition int32, acks int16, recs []byte) kmsg.ProduceResponseTopicPartition {
	r.t.Helper()
	var last any
	for r.ctx.Err() == nil {
		p, err := r.produce(r.c.Leader(topic, partition), topic, partition, acks, append([]byte(nil), recs...))
		if err == nil && p.ErrorCode == 0 {
			return p
		}
		last = fmt.Sprint(p.ErrorCode, err)
		pause(r.ctx, 10*time.Millisecond)
	}
	require.Fail(r.t, "not acknowledged", "%s-%d: %v", topic, partition, last)
	return kmsg.ProduceResponseTopicPartition{}
}

// fetch reads once from a broker.
func (r *rawClient) fetch(id int32, topic string, partition int32, offset int64, wait time.Duration) (kmsg.FetchResponseTopicPartition, error) {
	req := kmsg.NewPtrFetchRequest()
	req.SetVersion(12)
	req.MaxWaitMillis, req.MinBytes, req.MaxBytes = int32(wait.Milliseconds()), 1, 10<<20
	t := kmsg.NewFetchRequestTopic()
	t.Topic = topic
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition, p.FetchOffset, p.PartitionMaxBytes, p.CurrentLeaderEpoch = partition, offset, 1<<20, -1
	t.Partitions = append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	resp, err := r.try(id, req)
	if err != nil {
		return kmsg.FetchResponseTopicPartition{}, err
	}
	return resp.(*kmsg.FetchResponse).Topics[0].Partitions[0], nil
}

// latest asks a broker for a partition's high watermark or, if committed is set, its last stable offset. As in Kafka
// (KIP-207), a new leader responds OFFSET_NOT_AVAILABLE until its high watermark has caught up, and meanwhile serves
// fetches that lack acknowledged records.
func (r *rawClient) latest(id int32, topic string, partition int32, committed bool) (kmsg.ListOffsetsResponseTopicPartition, error) {
	req := kmsg.NewPtrListOffsetsRequest()
	req.SetVersion(6)
	req.ReplicaID, req.IsolationLevel = -1, int8(oneIf(committed))
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Partition, p.Timestamp = partition, -1
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}}}
	resp, err := r.try(id, req)
	if err != nil {
		return kmsg.ListOffsetsResponseTopicPartition{}, err
	}
	return resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0], nil
}

// readAll reads a partition from its start to its high watermark, once that has caught up: values by offset.
func (r *rawClient) readAll(id int32, topic string, partition int32) map[int64]string {
	r.t.Helper()
	testwait.Until(r.t, "the leader knows its high watermark", func() bool {
		p, err := r.latest(id, topic, partition, false)
		require.NoError(r.t, err)
		return kerr.Code(p.ErrorCode) != kerr.OffsetNotAvailable
	})
	out := map[int64]string{}
	for next := int64(0); ; {
		p, err := r.fetch(id, topic, partition, next, 0)
		require.NoError(r.t, err)
		require.Zero(r.t, p.ErrorCode)
		if len(p.RecordBatches) == 0 {
			require.Equal(r.t, p.HighWatermark, next)
			return out
		}
		next, err = codec.EachRecord(p.RecordBatches, next, func(at int64, _, value []byte) { out[at] = string(value) })
		require.NoError(r.t, err)
	}
}

// startTestCluster starts a cluster that ends with the test's bubble.
func startTestCluster(ctx context.Context, t *testing.T, cfg localcluster.Config) *localcluster.Cluster {
	t.Helper()
	cfg.Logger = cmp.Or(cfg.Logger, testLogger())
	packBySeed(&cfg)
	shareSyncsBySeed(t, &cfg)
	c, err := localcluster.Start(ctx, cfg)
	require.NoError(t, err)
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Errorf("closing the cluster: %v", err)
		}
	})
	return c
}

// withTopic runs fn in a bubble with a cluster that has the topic t, of one partition.
func withTopic(t *testing.T, cfg localcluster.Config, replicas int16, fn func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient)) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, cfg)
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, replicas, nil)
		r.awaitTopic("t")
		fn(ctx, t, c, r)
	})
}

// pause lets d pass in the bubble, and one nanosecond more. The clock advances only when all goroutines are blocked, so
// the brokers have then done everything that was due at d. Unlike synctest.Wait, several goroutines may call it.
func pause(ctx context.Context, d time.Duration) { _ = retry.Sleep(ctx, d+time.Nanosecond) }

// Names in a data directory, which are part of its format.
const (
	identityFile = "broker.json"
	bootFile     = "boot"
	mountFile    = "mount"
	offsetsFile  = "offsets"
	stagesFile   = "moves"
	topicsDir    = "topics"
)

// dataFile is the path of a file in a broker's first data directory.
func dataFile(b *broker.Broker, elem ...string) string {
	return path.Join(b.Dirs().All()[0].Path(), path.Join(elem...))
}

// dial connects to a broker of the cluster, without a login.
func dial(ctx context.Context, c *localcluster.Cluster, addr string) (*peer.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, peer.DialTimeout)
	defer cancel()
	nc, err := c.Network().DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	return peer.NewConn(nc, "test", peer.ResponseBytesMax), nil
}

func oneIf(ok bool) int {
	if ok {
		return 1
	}
	return 0
}

// memoryOf returns the network of a cluster in memory.
func memoryOf(c *localcluster.Cluster) *zk.MemoryNetwork { return c.Network().(*zk.MemoryNetwork) }

// withGroups calls fn with the state of a group's shard, or returns why the broker does not have that shard.
func withGroups(b *broker.Broker, group string, fn func(*consumergroup.Groups, int64)) kerr.Code {
	s, code := b.Groups().Shard(group)
	if code != kerr.None {
		return code
	}
	return s.Do(fn)
}
