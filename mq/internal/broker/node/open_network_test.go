package node_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testsecret"
	"github.com/vivarium-go/vivarium/mq"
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
