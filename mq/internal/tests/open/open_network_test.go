//go:build integration

package open_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testsecret"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/mq/stomp"
	"github.com/vivarium-go/vivarium/zk"
)

func TestReplicasOnACustomNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testlog.Buffer
		ctx, network, file := t.Context(), zk.NewMemoryNetwork(), testsecret.File(t, secret.New())
		cfg := mq.ClientConfig{Network: network, Logger: log.Logger()}
		replicas := make([]*mq.Client, 3)
		var opening errgroup.Group
		for i := range replicas {
			address := fmt.Sprintf("node:%s?id=%d&hosts=a,b,c&secret-file=%s&network=custom", t.TempDir(), i+1, file)
			opening.Go(func() (err error) {
				replicas[i], err = mq.OpenWith(ctx, address, cfg)
				return err
			})
		}
		require.NoError(t, opening.Wait())
		for _, replica := range replicas {
			defer replica.Close()
			require.NoError(t, replica.Embedded().Ready(ctx))
		}
		require.Zero(t, log.Count("not used"))
		require.NoError(t, replicas[0].CreateTopic(ctx, mq.TopicSpec{Name: "orders", Partitions: 1, Replicas: 3}))

		network.Isolate("a", "b", "c")
		outside, err := mq.OpenWith(ctx, "kafka://b:9092?secret-file="+file, cfg)
		require.NoError(t, err)
		defer outside.Close()
		producer, err := replicas[1].NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "orders"}))
		require.Error(t, replicas[0].Embedded().Health(), "each replica is a host of its own")

		waiting, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		_, err = mq.OpenWith(waiting, "kafka://b:9092", cfg)
		require.Error(t, err, "a client without the secret")
	})
}

func TestNetworkAndItsOptionGoTogether(t *testing.T) {
	s := newService(t)
	_, err := mq.Open(s.ctx, s.lone()+"&network=custom")
	require.ErrorContains(t, err, "ClientConfig.Network is nil")

	bus, err := mq.OpenWith(s.ctx, s.lone(), mq.ClientConfig{Network: zk.NewMemoryNetwork(), Logger: s.log.Logger()})
	require.NoError(t, err)
	defer bus.Close()
	require.Equal(t, 1, s.log.Count("not used"))
	require.Equal(t, 1, s.log.Count("add network=custom"))
}

// listenerKeeper is a Network that keeps its listeners by their addresses, for a test to end them.
type listenerKeeper struct {
	mq.Network
	listeners sync.Map
}

func (n *listenerKeeper) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	n.listeners.Store(address, l)
	return l, err
}

func TestEndedListenersAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testlog.Buffer
		ctx, network := t.Context(), &listenerKeeper{Network: zk.NewMemoryNetwork()}
		bus, err := mq.OpenWith(ctx, "node:"+t.TempDir()+"?network=custom", mq.ClientConfig{Network: network, Logger: log.Logger()})
		require.NoError(t, err)
		defer bus.Close()
		mqttGateway, err := mqtt.Start(ctx, mqtt.Config{Cluster: bus.Embedded(), Network: network, Address: "127.0.0.1:1883", AllowInsecure: true, Logger: log.Logger()})
		require.NoError(t, err)
		defer mqttGateway.Close()
		stompGateway, err := stomp.Start(ctx, stomp.Config{Cluster: bus.Embedded(), Network: network, Address: "127.0.0.1:61613", AllowInsecure: true, Logger: log.Logger()})
		require.NoError(t, err)
		defer stompGateway.Close()

		for _, c := range []struct {
			address string
			health  func() error
		}{
			{"127.0.0.1:1883", mqttGateway.Health},
			{"127.0.0.1:61613", stompGateway.Health},
			{"127.0.0.1:9092", bus.Embedded().Health},
			{"127.0.0.1:2181", bus.Embedded().Health},
		} {
			l, _ := network.listeners.Load(c.address)
			require.NoError(t, l.(net.Listener).Close())
			synctest.Wait()
			require.ErrorIs(t, c.health(), mq.ErrNotServing)
			require.ErrorContains(t, c.health(), c.address)
			require.Regexp(t, "stopped accepting.*"+c.address, log.Take())
		}
	})
}

func TestOpenEndsTheSessionsOfAFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, address := t.Context(), "file:"+t.TempDir()
		for range 2 {
			bus, err := mq.OpenWith(ctx, address, mq.ClientConfig{Logger: new(testlog.Buffer).Logger()})
			require.NoError(t, err)
			session, err := bus.ConnectZookeeper(ctx)
			require.NoError(t, err)
			_, err = session.Create(ctx, "/lock", nil, zk.Ephemeral)
			require.NoError(t, err)

			require.NoError(t, bus.Embedded().Ensemble().Kill(1))
			require.NoError(t, bus.Embedded().Ensemble().Restart(ctx, 1))
			_, err = session.Exists(ctx, "/lock")
			require.NoError(t, err, "a restart of the server keeps the session")
			session.Abandon()
			require.NoError(t, bus.Close())
		}
	})
}

func TestOpenPermitsATimeToLive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := mq.ClientConfig{Network: zk.NewMemoryNetwork(), Logger: new(testlog.Buffer).Logger()}
		for _, address := range []string{"mem:", "file:" + t.TempDir(), "node:" + t.TempDir() + "?network=custom"} {
			bus, err := mq.OpenWith(t.Context(), address, cfg)
			require.NoError(t, err)
			defer bus.Close()
			session, err := bus.ConnectZookeeper(t.Context())
			require.NoError(t, err)
			_, err = session.Create(t.Context(), "/brief", nil, zk.PersistentTTL(time.Second))
			require.NoError(t, err, address)
		}
	})
}
