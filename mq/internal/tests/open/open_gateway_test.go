//go:build integration

package open_test

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/mq/stomp"
	"github.com/vivarium-go/vivarium/zk"
)

func TestGatewayOnASecuredNodeNeedsLogins(t *testing.T) {
	dir := t.TempDir()
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		network := zk.NewMemoryNetwork()
		bus, err := mq.OpenWith(ctx, "node:"+dir+"?network=custom", mq.ClientConfig{Network: network})
		require.NoError(t, err)
		defer bus.Close()
		cluster := bus.Embedded()
		secure, err := mq.SecretTLS(filepath.Join(dir, "secret"))
		require.NoError(t, err)
		remote := mq.ClientConfig{Seeds: cluster.Addrs(), Network: network, TLS: secure}

		const refusal = "secret does not secure a gateway"
		_, err = stomp.Start(ctx, stomp.Config{Cluster: cluster, Network: network, Address: "127.0.0.1:61613"})
		require.ErrorContains(t, err, refusal)
		_, err = amqp.Start(ctx, amqp.Config{Cluster: cluster})
		require.ErrorContains(t, err, refusal)
		_, err = mqtt.Start(ctx, mqtt.Config{Cluster: cluster})
		require.ErrorContains(t, err, refusal)
		_, err = mqtt.Start(ctx, mqtt.Config{Kafka: remote, Zookeeper: cluster.ZookeeperConfig()})
		require.ErrorContains(t, err, refusal)

		withLogins, err := mqtt.Start(ctx, mqtt.Config{Cluster: cluster, Authenticate: func(context.Context, *mqtt.Login) error { return nil }})
		require.NoError(t, err)
		require.NoError(t, withLogins.Close())
	})
}
