//go:build integration

package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/zk"
)

// A broker that forwards a change to the controller, and hears nothing of it, does not have the client send it again.
func TestForwardedChangeWithoutAnAnswer(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 2, Servers: 1})
		r := newRawClient(ctx, t, c)
		defer r.close()
		other := 3 - c.Controller()
		// The controller's registration leads to a listener that closes each connection.
		l, err := c.Network().Listen(ctx, "tcp", "silent:9092")
		require.NoError(t, err)
		defer l.Close()
		go func() {
			for {
				nc, err := l.Accept()
				if err != nil {
					return
				}
				_, _ = nc.Read(make([]byte, 1<<10))
				_ = nc.Close()
			}
		}()
		b := c.Broker(other)
		at, client := zklayout.BrokerPath(c.Controller()), b.View().Session().ZK
		data, _, err := client.Get(ctx, at)
		require.NoError(t, err)
		reg, err := zklayout.DecodeBroker(data)
		require.NoError(t, err)
		reg.Endpoints[0].Host, reg.Endpoints[0].Port = "silent", 9092
		_, err = client.Set(ctx, at, zklayout.EncodeBroker(reg), zk.AnyVersion)
		require.NoError(t, err)
		require.NoError(t, b.View().Await(ctx, func(img *metadata.Image) bool { return img.Brokers[img.Controller].Endpoints[0].Host == "silent" }))
		req := kmsg.NewPtrDeleteTopicsRequest()
		req.SetVersion(5)
		req.TimeoutMillis, req.TopicNames = 10_000, []string{"t"}
		require.Equal(t, int16(kerr.RequestTimedOut), r.do(other, req).(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode)
	})
}
