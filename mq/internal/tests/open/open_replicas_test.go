//go:build integration

package open_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testsecret"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/periodic"
	"github.com/vivarium-go/vivarium/mq/table"
	"github.com/vivarium-go/vivarium/zk"
)

// deployment is a service on the hosts a, b and c of a network in memory. This machine's host name is none of them.
type deployment struct {
	*testing.T
	network  *zk.MemoryNetwork
	secret   string
	log      testlog.Buffer
	replicas [3]*mq.Client
}

// withDeployment runs fn in a bubble, when three replicas are ready.
func withDeployment(t *testing.T, fn func(d *deployment)) {
	synctest.Test(t, func(t *testing.T) {
		d := &deployment{T: t, network: zk.NewMemoryNetwork(), secret: testsecret.File(t, secret.New())}
		defer func() {
			if t.Failed() {
				t.Log(d.log.String())
			}
		}()
		var opening errgroup.Group
		for i := range d.replicas {
			opening.Go(func() (err error) {
				d.replicas[i], err = d.open(t.TempDir(), fmt.Sprint("&unlisted=client&id=", i+1))
				return err
			})
		}
		require.NoError(t, opening.Wait())
		for _, replica := range d.replicas {
			defer replica.Close()
			require.NoError(t, replica.Embedded().Ready(t.Context()))
		}
		fn(d)
	})
}

func (d *deployment) open(dir, options string) (*mq.Client, error) {
	ctx, cancel := context.WithTimeout(d.Context(), time.Minute)
	defer cancel()
	address := fmt.Sprintf("node:%s?hosts=a.test,b.test,c.test&secret-file=%s&network=custom%s", dir, d.secret, options)
	return mq.OpenWith(ctx, address, mq.ClientConfig{Network: d.network, Logger: d.log.Logger()})
}

func TestUnlistedHostIsAClient(t *testing.T) {
	withDeployment(t, func(d *deployment) {
		ctx, dir := d.Context(), filepath.Join(d.TempDir(), "data")
		for _, id := range []string{"", "&id=4"} {
			_, err := d.open(dir, id)
			require.ErrorContains(d, err, "unlisted=client")
			require.ErrorContains(d, err, "kafka://")
		}
		byID, err := d.open(dir, "&unlisted=client&id=300")
		require.NoError(d, err)
		defer byID.Close()
		fourth, err := d.open(dir, "&unlisted=client")
		require.NoError(d, err)
		defer fourth.Close()
		require.Nil(d, fourth.Embedded())
		require.NoDirExists(d, dir)

		prices, err := table.Open(ctx, fourth, table.Config[int]{Topic: "prices"})
		require.NoError(d, err)
		require.NoError(d, prices.Put(ctx, "tea", 250))
		jobs, err := fourth.NewQueue(mq.JobQueue("mail"))
		require.NoError(d, err)
		require.NoError(d, jobs.Send(ctx, &mq.Message{}))
		handled := make(chan struct{})
		go func() { _ = jobs.Receive(ctx, func(context.Context, *mq.Message) error { close(handled); return nil }) }()
		<-handled

		held, err := fourth.ConnectZookeeper(ctx)
		require.NoError(d, err)
		_, err = held.Create(ctx, "/leader", nil, zk.Ephemeral)
		require.NoError(d, err)
		onNode, err := d.replicas[1].ConnectZookeeper(ctx)
		require.NoError(d, err)
		_, err = onNode.Create(ctx, "/leader", nil, zk.Ephemeral)
		require.ErrorIs(d, err, zk.ErrNodeExists, "all replicas share their znodes")
		require.NoError(d, fourth.Shutdown(ctx))
		require.ErrorIs(d, fourth.Serving(ctx), mq.ErrClosed)
		_, err = onNode.Create(ctx, "/leader", nil, zk.Ephemeral)
		require.NoError(d, err, "Shutdown ends the sessions")

		for _, replica := range d.replicas {
			require.NoError(d, byID.Serving(ctx))
			require.NoError(d, replica.Close())
		}
		require.ErrorIs(d, byID.Serving(ctx), mq.ErrNotServing)

		require.NoError(d, os.MkdirAll(filepath.Join(dir, "mq-3"), 0o700))
		_, err = d.open(dir, "&unlisted=client")
		require.ErrorContains(d, err, "has the data of a node")
	})
}

func TestSecondProcessOfANodeIsToldWhy(t *testing.T) {
	withDeployment(t, func(d *deployment) {
		_, err := d.open(d.TempDir(), "&id=3&listen=127.0.0.2")
		require.ErrorContains(d, err, "that id is held at c.test:2888")
		require.NotRegexp(d, "not heard of|-new", err.Error())
	})
}

// work runs the loops of a service like examples/shop.
func (d *deployment) work(bus *mq.Client, loops *errgroup.Group) {
	ctx := d.Context()
	_, err := table.Open(ctx, bus, table.Config[int]{Topic: "prices"})
	require.NoError(d, err)
	orders, err := bus.NewConsumer(mq.ConsumerConfig{Group: "confirmations", Topics: []string{"orders"}})
	require.NoError(d, err)
	mails, err := bus.NewQueue(mq.JobQueue("mails"))
	require.NoError(d, err)
	loops.Go(func() error {
		return orders.Handle(ctx, mq.HandleConfig{}, func(ctx context.Context, _ *mq.Record) error { return mails.Send(ctx, &mq.Message{}) })
	})
	loops.Go(func() error { return mails.Receive(ctx, func(context.Context, *mq.Message) error { return nil }) })
	loops.Go(func() error { return periodic.Run(ctx, bus, mails, periodic.Config{Name: "report", Cron: "0 3 * * *"}) })
}

// The last replica has no majority any more, and so can store none of the progress that it has made meanwhile.
func TestAllReplicasStopWithoutAnError(t *testing.T) {
	for _, seed := range sim.Seeds(t, "1-4", "1-2") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { stopReplicas(t, seed) })
	}
}

func stopReplicas(t *testing.T, seed uint64) {
	withDeployment(t, func(d *deployment) {
		require.NoError(d, d.replicas[0].CreateTopic(d.Context(), mq.TopicSpec{Name: "orders", Partitions: 3}))
		random := rand.New(rand.NewPCG(seed, 0))
		upTo := func(limit time.Duration) time.Duration {
			return time.Duration(random.Int64N(int64(limit))) >> random.IntN(6)
		}
		for _, pair := range [][2]string{{"a.test", "b.test"}, {"a.test", "c.test"}, {"b.test", "c.test"}} {
			d.network.Delay(pair[0], pair[1], upTo(5*time.Millisecond))
		}
		var loops errgroup.Group
		for _, bus := range d.replicas {
			d.work(bus, &loops)
		}
		events, err := d.replicas[0].NewProducer(mq.ProducerConfig{})
		require.NoError(d, err)
		for key := range byte(6) {
			require.NoError(d, events.SendSync(d.Context(), &mq.Record{Topic: "orders", Key: []byte{key}}))
		}
		testwait.Sleep(upTo(6 * time.Second))

		var stopping sync.WaitGroup
		for i := range d.replicas {
			stopping.Go(func() {
				ctx, cancel := context.WithTimeout(d.Context(), 25*time.Second)
				defer cancel()
				if err := d.replicas[(int(seed)+i)%3].Shutdown(ctx); err != nil {
					d.Error(err)
				}
			})
			testwait.Sleep(upTo(200 * time.Millisecond))
		}
		stopping.Wait()
		require.NoError(d, loops.Wait())
	})
}
