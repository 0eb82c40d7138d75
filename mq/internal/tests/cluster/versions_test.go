//go:build integration

package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/zk"
)

// sessionFetch names partitions of the topic s, each with an offset.
func sessionFetch(id, epoch int32, offsets ...[2]int32) *kmsg.FetchRequest {
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.SessionID, req.SessionEpoch, req.MinBytes = 12, id, epoch, 1
	req.Topics = []kmsg.FetchRequestTopic{{Topic: "s"}}
	for _, o := range offsets {
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition, p.FetchOffset, p.PartitionMaxBytes = o[0], int64(o[1]), 1<<20
		req.Topics[0].Partitions = append(req.Topics[0].Partitions, p)
	}
	return req
}

func TestConsumerFetchSession(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.create("s", 3, 1, nil)
		fetch := func(req *kmsg.FetchRequest) *kmsg.FetchResponse { return r.do(1, req).(*kmsg.FetchResponse) }
		first := fetch(sessionFetch(0, 0, [2]int32{0, 0}, [2]int32{1, 0}, [2]int32{2, 0}))
		id := first.SessionID
		require.Len(t, first.Topics[0].Partitions, 3)
		require.Empty(t, fetch(sessionFetch(id, 1)).Topics, "nothing has changed")

		other := newRawClient(ctx, t, c)
		defer other.close()
		require.EqualValues(t, kerr.FetchSessionIDNotFound, other.do(1, sessionFetch(id, 2)).(*kmsg.FetchResponse).ErrorCode, "another connection")
		produced := make(chan struct{})
		time.AfterFunc(time.Second, func() {
			defer close(produced)
			other.mustProduce("s", 1, -1, records(nil, "a"))
		})
		poll := sessionFetch(id, 2)
		poll.MaxWaitMillis = 50_000
		woken := fetch(poll).Topics[0].Partitions
		<-produced
		require.Len(t, woken, 1, "a long poll waits for partitions that it does not name")
		require.NotEmpty(t, woken[0].RecordBatches)

		other.mustProduce("s", 0, -1, records(nil, "b"))
		for i, want := range []int32{0, 1, 0, 1} {
			small := sessionFetch(id, 3+int32(i))
			small.MaxBytes = 1
			got := fetch(small).Topics[0].Partitions
			require.Len(t, got, 1)
			require.Equal(t, want, got[0].Partition, "partitions take turns in answers that have space for one")
		}
		require.EqualValues(t, kerr.InvalidFetchSessionEpoch, fetch(sessionFetch(id, 3)).ErrorCode)
	})
}

// Sessions take from a budget, and give back all that they took.
func TestConsumerFetchSessionsAreBounded(t *testing.T) {
	cfg := localcluster.Config{Brokers: 1, Servers: 1, Broker: brokercfg.Config{QueuedRequestBytesMax: 2 << 20, SocketRequestBytesMax: 2 << 20}}
	withTopic(t, cfg, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		many := make([][2]int32, 1500) // three eighths of the budget, of which consumers get half
		for i := range many {
			many[i][0] = int32(i)
		}
		granted := func(r *rawClient) bool {
			resp := r.do(1, sessionFetch(0, 0, many...)).(*kmsg.FetchResponse)
			require.Len(t, resp.Topics[0].Partitions, len(many))
			return resp.SessionID != 0
		}
		other := newRawClient(ctx, t, c)
		defer other.close()
		require.True(t, granted(r))
		require.False(t, granted(other))
		require.True(t, granted(r), "in the place of its first")
		r.close()
		testwait.Until(t, "a session ends with its connection", func() bool { return granted(other) })
	})
}

func TestFetchAtAFollower(t *testing.T) {
	withTopic(t, localcluster.Config{Servers: 1}, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a"))
		leader := c.Leader("t", 0)
		fetch := func(rack string, offset int32) *kmsg.FetchResponse {
			req := sessionFetch(0, -1, [2]int32{0, offset})
			req.Version, req.Rack, req.MaxWaitMillis, req.Topics[0].TopicID = 18, rack, 5000, c.Broker(leader).View().Image().Topics.Get("t").ID
			return r.do(leader%3+1, req).(*kmsg.FetchResponse)
		}
		require.NotEmpty(t, fetch("east", 0).Topics[0].Partitions[0].RecordBatches)
		for _, refused := range []*kmsg.FetchResponse{fetch("", 0), fetch("east", 7)} {
			p := refused.Topics[0].Partitions[0]
			require.EqualValues(t, kerr.NotLeaderOrFollower, p.ErrorCode)
			require.Equal(t, leader, p.CurrentLeader.LeaderID)
			require.Equal(t, leader, refused.Brokers[0].NodeID)
		}
	})
}

func TestOffsetsInZnodes(t *testing.T) {
	withTopic(t, localcluster.Config{}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		commit := func(group string, offset int64) kerr.Code {
			req := &kmsg.OffsetCommitRequest{Group: group, Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset}}}}}
			return kerr.Code(r.do(1, req).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
		}
		fetched := func(offset int64, code kerr.Code) {
			t.Helper()
			req := &kmsg.OffsetFetchRequest{Group: "old", Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "t", Partitions: []int32{0}}}}
			p := r.do(2, req).(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0]
			require.Equal(t, offset, p.Offset)
			require.EqualValues(t, code, p.ErrorCode)
		}
		fetched(-1, kerr.UnknownTopicOrPartition)
		require.Zero(t, commit("old", 41))
		require.Zero(t, commit("old", 42))
		fetched(42, kerr.None)

		const path = "/consumers/old/offsets/t/0"
		cl := c.Broker(1).View().Session().ZK
		data, _, err := cl.Get(ctx, path)
		require.NoError(t, err)
		require.Equal(t, "42", string(data))
		_, err = cl.Set(ctx, path, []byte("7\n"), zk.AnyVersion)
		require.NoError(t, err)
		fetched(7, kerr.None)
		_, err = cl.Set(ctx, path, []byte("seven"), zk.AnyVersion)
		require.NoError(t, err)
		fetched(-1, kerr.UnknownServerError)
		for _, name := range []string{"", ".", "..", "../brokers", "a/b", "a\x00"} {
			require.Equal(t, kerr.InvalidGroupID, commit(name, 1), "%q", name)
		}
	})
}

// Followers that have everything ask nothing in their sessions: the leader has to tell them.
func TestDeleteRecordsOfAnIdlePartition(t *testing.T) {
	withTopic(t, localcluster.Config{Servers: 1}, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a", "b"))
		for offset := int64(1); offset <= 2; offset++ {
			pause(ctx, 5*time.Second)
			req := &kmsg.DeleteRecordsRequest{TimeoutMillis: 5000, Topics: []kmsg.DeleteRecordsRequestTopic{{Topic: "t", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: offset}}}}}
			require.Zero(t, r.do(c.Leader("t", 0), req).(*kmsg.DeleteRecordsResponse).Topics[0].Partitions[0].ErrorCode)
		}
	})
}
