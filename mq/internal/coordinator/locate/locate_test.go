package locate

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata/metadatatest"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// fixedView is a View whose image never changes during a wait.
type fixedView struct{ *metadatatest.Cluster }

func (fixedView) AwaitFailover(bool) {}

func (v fixedView) Await(_ context.Context, fits func(*metadata.Image) bool) error {
	if !fits(v.Image()) {
		return context.DeadlineExceeded
	}
	return nil
}

func TestCoordinatorIsTheLiveLeaderOfTheNamesPartition(t *testing.T) {
	c := metadatatest.New(t, 1, 2)
	f := Finder{
		View:        fixedView{c},
		ClientImage: func() (*metadata.Image, bool) { return c.Image(), false },
		EnsureTopic: func(_ context.Context, topic string, partitions int32, _ int16) kerr.Code {
			c.AddTopic(topic, partitions, 1, 2)
			c.SetISR(topic, 'g'%partitions, 2) // Java's hash of one letter is its code
			return kerr.None
		},
	}
	id, code := f.Coordinator(t.Context(), "g", "state", 4, 2)
	require.Equal(t, kerr.None, code)
	require.Equal(t, int32(2), id)

	c.Remove(zklayout.BrokerPath(2))
	_, code = f.Coordinator(t.Context(), "g", "state", 4, 2)
	require.Equal(t, kerr.CoordinatorNotAvailable, code)
}
