package gocloud

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"gocloud.dev/pubsub"
	"gocloud.dev/pubsub/driver"
	"gocloud.dev/pubsub/drivertest"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

func TestConformance(t *testing.T) {
	drivertest.RunConformanceTests(t, func(ctx context.Context, _ *testing.T) (drivertest.Harness, error) {
		client, err := mq.Open(ctx, "mem:")
		return &harness{opener: URLOpener{Client: client}}, err
	}, []drivertest.AsTest{conversions{}})
}

func TestRegisteredScheme(t *testing.T) {
	t.Setenv("VIVARIUM_ADDRESS", "mem:")
	ctx := t.Context()
	orders, err := pubsub.OpenTopic(ctx, "vivarium://orders")
	require.NoError(t, err)
	require.NoError(t, orders.Send(ctx, &pubsub.Message{Body: []byte("one tea")}))
	require.NoError(t, orders.Shutdown(ctx))

	billing, err := pubsub.OpenSubscription(ctx, "vivarium://orders?subscription=billing")
	require.NoError(t, err)
	m, err := billing.Receive(ctx)
	require.NoError(t, err)
	require.Equal(t, "one tea", string(m.Body))
	m.Ack()
	require.NoError(t, billing.Shutdown(ctx))

	for _, bad := range []string{"vivarium://a/b", "vivarium://a?queue=b", "vivarium://a?create=no", "vivarium://a?subscription=b"} {
		_, err := pubsub.OpenTopic(ctx, bad)
		require.ErrorContains(t, err, bad)
	}
}

func TestSubscribersShareABacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
		defer cancel()
		client, err := mq.Open(ctx, "mem:")
		require.NoError(t, err)
		defer client.Close()

		opener, address := &URLOpener{Client: client}, &url.URL{Host: "orders"}
		orders, err := opener.OpenTopicURL(ctx, address)
		require.NoError(t, err)
		for range 60 {
			require.NoError(t, orders.Send(ctx, &pubsub.Message{}))
		}

		var handled atomic.Int64
		var workers sync.WaitGroup
		for range 3 {
			s, err := opener.OpenSubscriptionURL(ctx, address)
			require.NoError(t, err)
			defer s.Shutdown(t.Context())
			workers.Go(func() {
				for m, err := s.Receive(ctx); err == nil; m, err = s.Receive(ctx) {
					time.Sleep(time.Second)
					m.Ack()
					handled.Add(1)
				}
			})
		}
		workers.Wait()
		require.EqualValues(t, 60, handled.Load())
	})
}

func TestFastSubscriberFetchesManyAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const backlog, roundTrip = 3000, 20 * time.Millisecond
		ctx, network := t.Context(), zk.NewMemoryNetwork()
		cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, Network: network})
		require.NoError(t, err)
		defer cluster.Close()
		client, err := cluster.ConnectWith(ctx, mq.ClientConfig{Network: network.Host("worker")})
		require.NoError(t, err)
		defer client.Close()

		opener, address := &URLOpener{Client: client}, &url.URL{Host: "orders"}
		orders, err := opener.OpenTopicURL(ctx, address)
		require.NoError(t, err)
		for range backlog {
			require.NoError(t, orders.Send(ctx, &pubsub.Message{}))
		}
		s, err := opener.OpenSubscriptionURL(ctx, address)
		require.NoError(t, err)
		defer s.Shutdown(ctx)

		network.Delay("worker", "mq-1", roundTrip/2)
		began := time.Now()
		for range backlog {
			m, err := s.Receive(ctx)
			require.NoError(t, err)
			m.Ack()
		}
		require.Less(t, int(time.Since(began)/roundTrip), backlog/40, "round trips")
	})
}

// harness implements [drivertest.Harness] on a bus of its own.
type harness struct {
	opener URLOpener
	names  int
}

func (h *harness) newName() string {
	h.names++
	return fmt.Sprint("name", h.names)
}

func (h *harness) CreateTopic(ctx context.Context, _ string) (driver.Topic, func(), error) {
	e, err := h.opener.openEndpoint(ctx, &url.URL{Host: h.newName()})
	return &topic{e}, func() {}, err
}

func (h *harness) MakeNonexistentTopic(ctx context.Context) (driver.Topic, error) {
	e, err := h.opener.openEndpoint(ctx, &url.URL{Host: "missing", RawQuery: "create=false"})
	return &topic{e}, err
}

func (h *harness) CreateSubscription(ctx context.Context, t driver.Topic, _ string) (driver.Subscription, func(), error) {
	return h.subscribe(ctx, &url.URL{Host: t.(*topic).queue.Config().Topic, RawQuery: "subscription=" + h.newName()})
}

func (h *harness) MakeNonexistentSubscription(ctx context.Context) (driver.Subscription, func(), error) {
	return h.subscribe(ctx, &url.URL{Host: "missing", RawQuery: "create=false"})
}

func (h *harness) subscribe(ctx context.Context, u *url.URL) (driver.Subscription, func(), error) {
	e, err := h.opener.openEndpoint(ctx, u)
	if err != nil {
		return nil, nil, err
	}
	s, err := newSubscription(ctx, e)
	return s, func() {}, err
}

func (h *harness) Close()                            { _ = h.opener.Client.Close() }
func (*harness) MaxBatchSizes() (int, int)           { return 0, 0 }
func (*harness) SupportsMultipleSubscriptions() bool { return true }

// conversions implements [drivertest.AsTest].
type conversions struct{}

func converts[T any](as func(any) bool) error {
	var target *T
	if !as(&target) || target == nil {
		return errors.New("As has not converted the value")
	}
	return nil
}

func (conversions) Name() string                     { return "mq" }
func (conversions) TopicCheck(t *pubsub.Topic) error { return converts[mq.Queue](t.As) }

func (conversions) SubscriptionCheck(s *pubsub.Subscription) error { return converts[mq.Queue](s.As) }

func (conversions) MessageCheck(m *pubsub.Message) error { return converts[mq.Message](m.As) }

func (conversions) BeforeSend(as func(any) bool) error { return converts[mq.Message](as) }

func (conversions) AfterSend(as func(any) bool) error { return converts[mq.Message](as) }

func (conversions) TopicErrorCheck(t *pubsub.Topic, err error) error {
	return converts[mq.OpError](func(target any) bool { return t.ErrorAs(err, target) })
}

func (conversions) SubscriptionErrorCheck(s *pubsub.Subscription, err error) error {
	return converts[mq.OpError](func(target any) bool { return s.ErrorAs(err, target) })
}
