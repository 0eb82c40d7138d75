package queuehost

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
)

// silentCluster has the topic t, and two brokers that never respond.
type silentCluster struct {
	Cluster
	leader atomic.Int32
}

func (c *silentCluster) Image() *metadata.Image {
	img := &metadata.Image{Brokers: map[int32]*metadata.Broker{1: {}, 2: {}}}
	img.Topics = img.Topics.With("t", &metadata.Topic{Partitions: []metadata.Partition{{State: zklayout.PartitionState{Leader: c.leader.Load()}}}})
	return img
}

func (*silentCluster) Settings(*metadata.Image, string) *share.Settings {
	return &share.Settings{DeliveriesMax: 5}
}

func (*silentCluster) Ask(ctx context.Context, _ int32, _ kmsg.Request) (kmsg.Response, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestRequestEndsWhenItsBrokerNoLongerLeads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := &silentCluster{}
		cluster.leader.Store(1)
		s := &Service{cfg: Config{Cluster: cluster}}

		_, err := s.requestLeader(t.Context(), "t", 0, kmsg.NewPtrWriteShareGroupStateRequest())
		require.ErrorIs(t, err, context.DeadlineExceeded, "a slow leader gets all its time")

		time.AfterFunc(time.Second, func() { cluster.leader.Store(2) })
		_, err = s.requestLeader(t.Context(), "t", 0, kmsg.NewPtrWriteShareGroupStateRequest())
		require.ErrorIs(t, err, context.Canceled)
	})
}

func TestLaterFetchWakesWhenImageHasCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Service{ctx: t.Context(), cfg: Config{
			Cluster: &silentCluster{}, SessionsMax: 1, CatchUp: func(context.Context, string) { time.Sleep(time.Second) },
		}}
		s.mu.sessions = map[sessionKey]*session{}
		var last *backend.Waiter
		for epoch := range int32(2) {
			last = backend.NewWaiter()
			x, code := s.Begin(&backend.ShareRequest{Group: "g", Member: "m", Epoch: epoch, ReceiverConfig: &share.ReceiverConfig{}, Waiter: last})
			require.Zero(t, code)
			_, _, unsure := x.Fetch(1)
			require.True(t, unsure)
		}
		s.wg.Wait()
		require.Len(t, last.Woken(), 1)
	})
}

// An acknowledgement advances the clock, and may come just before the partition's timer.
func TestBackoffThatEndsInAcknowledgementWakesFetch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPartition(&Service{cfg: Config{Cluster: &silentCluster{}}}, partitionKey{group: "g"}, nil, 0)
		state := share.State{Next: 1, Recall: 1, Runs: []share.Run{{Due: time.Now().UnixMilli() + 5}}}
		p.mu.core = sharepartition.NewPartition(time.Now().UnixMilli(), "g", p.settings.get(p.s.cfg.Cluster, "g"), state)
		fetch := backend.NewWaiter()
		p.waitQueue.join(fetch)
		p.acknowledge(1, nil, false)
		require.Empty(t, fetch.Woken())
		time.Sleep(10 * time.Millisecond)
		p.acknowledge(1, nil, false)
		require.Len(t, fetch.Woken(), 1)
	})
}
