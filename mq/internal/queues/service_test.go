package queues

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// silentCluster has the topic t, and two brokers that never respond.
type silentCluster struct {
	Cluster
	leader atomic.Int32
}

func (c *silentCluster) Image() *meta.Image {
	return &meta.Image{
		Brokers: map[int32]*meta.Broker{1: {}, 2: {}},
		Topics:  map[string]*meta.Topic{"t": {Partitions: []meta.Partition{{State: layout.PartitionState{Leader: c.leader.Load()}}}}},
	}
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
