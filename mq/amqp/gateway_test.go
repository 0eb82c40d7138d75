package amqp_test

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

func TestSilentClientLosesItsMessages(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		other, c := s.connect(), s.raw()
		other.Declare("q")
		other.Publish("", "q", "job")
		c.Heartbeat = 2
		require.Nil(s, c.Open(guest(), "/"))
		c.OpenChannel(1)
		testamqp.Call[*frame.GetOK](c, &frame.Get{Queue: "q"})
		for range 3 {
			time.Sleep(3100 * time.Millisecond)
			c.Write(wire(payload(frame.TypeHeartbeat, 0, "")))
		}
		silent := time.Now()
		require.GreaterOrEqual(s, s.expectEnd(c), 13)
		require.Equal(s, 4*time.Second, time.Since(silent))
		require.Equal(s, 1, s.metric("timeouts_total"))
		other.Consume("q")
		require.True(s, testamqp.Expect[*frame.Deliver](other).Redelivered)
	})
}

func TestClientThatDoesNotReadDelaysNobody(t *testing.T) {
	const messages = 60
	withStage(t, amqp.Config{}, func(s *stage) {
		publisher, stuck, slow := s.connect(), s.connect(), s.connect()
		for queue, c := range map[string]*testamqp.Client{"stuck": stuck, "slow": slow} {
			c.Declare(queue)
			c.Do(&frame.QueueBind{Queue: queue, Exchange: "amq.fanout"}, frame.QueueBindOK)
			c.Consume(queue)
		}
		body := strings.Repeat("x", 50_000)
		for range messages {
			publisher.Publish("amq.fanout", "", body)
		}
		slow.SendMessage(&frame.Publish{Key: "stuck"}, nil, body) // a full outbox does not stop reading
		time.Sleep(50 * time.Second)
		for range messages {
			require.Len(s, slow.Receive(), len(body))
		}
		require.Len(s, s.Clients(), 3)
		time.Sleep(20 * time.Second)
		require.Equal(s, 1, s.metric("timeouts_total"))
		require.Equal(s, 1, s.metric(`limit_reached_total{limit="seconds for a client to read"}`))
		require.Len(s, s.Clients(), 2)
		require.Equal(s, messages+1, publisher.Declare("stuck"))
	})
}

func TestUnreadRepliesPauseReading(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		large, publish := strings.Repeat("x", 100_000), method(1, &frame.Publish{Mandatory: true})
		properties := amqpfield.Properties{Headers: amqpfield.Table{{Name: "h", Value: amqpfield.String(large)}}}
		for _, one := range [][]byte{
			wire(publish, header(1, len(large)), payload(frame.TypeBody, 1, large)),
			wire(publish, func(w *frame.Writer) { w.Header(1, 0, properties.Append(nil)) }),
		} {
			c := s.connect()
			require.NoError(s, c.Conn.SetWriteDeadline(time.Now().Add(time.Second)))
			n, err := c.Conn.Write(bytes.Repeat(one, 120))
			require.Error(s, err, "the gateway has taken 12 MB")
			for range n / len(one) {
				testamqp.Expect[*frame.Return](c)
			}
		}
	})
}

func TestPublisherIsBlockedWhileTheClusterTakesNothing(t *testing.T) {
	if testing.Short() {
		t.Skip("it fills a producer")
	}
	withStage(t, amqp.Config{}, func(s *stage) {
		c := s.raw()
		c.Heartbeat = 1
		require.Nil(s, c.Open(guest(), "/"))
		c.OpenChannel(1)
		c.Declare("q")
		held := s.holdPublications("q")
		flood, stop := context.WithCancel(s.ctx)
		sent := make(chan int, 1)
		go func() {
			one, n := publication("q", strings.Repeat("x", 100_000)), 0
			for ; flood.Err() == nil && n < 2000; n++ {
				if _, err := c.Conn.Write(one); err != nil {
					break
				}
			}
			sent <- n
		}()
		testamqp.Expect[*frame.Blocked](c)
		stop()
		time.Sleep(5 * time.Second) // the client's heartbeats cannot come
		require.Equal(s, 1, s.metric("connections_blocked"))
		held.Remove()
		require.Equal(s, frame.Unblocked, c.Next().Method)
		require.Equal(s, <-sent, c.Declare("q"))
		require.Zero(s, s.metric("connections_blocked"))
	})
}

func TestShutdownConfirmsAndRequeues(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		publisher, consumer, guest := s.connect(), s.connect(), s.raw()
		publisher.Declare("q")
		publisher.Publish("", "q", "done")
		publisher.Publish("", "q", "held")
		consumer.Consume("q")
		require.Equal(s, []string{"done", "held"}, []string{consumer.Receive(), consumer.Next().Body})
		held := s.holdPublications("q")
		publisher.Write(publication("q", "pending"))
		held.Wait(1)
		synctest.Wait()
		ended := make(chan error, 1)
		go func() { ended <- s.Shutdown(s.ctx) }()
		s.expectEnd(guest)
		s.expectClose(consumer, 320, "CONNECTION_FORCED - broker forced connection closure with reason 'shutdown'")
		require.ErrorIs(s, s.Health(), mq.ErrClosed)
		held.Remove()
		require.EqualValues(s, 3, testamqp.Expect[*frame.Ack](publisher).Tag)
		s.expectClose(publisher, 320, "shutdown")
		require.NoError(s, <-ended)

		s.start(amqp.Config{})
		consumer = s.connect()
		require.Equal(s, 2, consumer.Declare("q"))
		consumer.Consume("q")
		require.Equal(s, []string{"held", "pending"}, []string{consumer.Receive(), consumer.Receive()})
	})
}

func TestShutdownOutlastsNeitherClusterNorClients(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		c := s.connect()
		c.Declare("q")
		c.Do(&frame.ConfirmSelect{}, frame.ConfirmSelectOK)
		held := s.holdPublications("q")
		c.Write(append(publication("q", "pending"), wire(method(1, &frame.Get{Queue: "q"}))...))
		held.Wait(1)
		began := time.Now()
		require.NoError(s, s.Shutdown(s.ctx))
		require.Less(s, time.Since(began), 8*time.Second)
		got := c.Next()
		if _, nacked := got.Method.(*frame.Nack); nacked {
			got = c.Next()
		}
		require.IsType(s, &frame.Close{}, got.Method)
		require.EqualValues(s, 320, got.Method.(*frame.Close).Code)
	})
}

func TestLostSessionClosesConnections(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		c := s.connect()
		c.Declare("q")
		c.Publish("", "q", "kept")
		s.cluster.Network.Partition("gateway", "zk-1")
		s.expectClose(c, 320, "CONNECTION_FORCED")
		synctest.Wait()
		require.Error(s, s.Health())
		refusal := s.raw().Open(guest(), "/")
		require.NotNil(s, refusal)
		require.Equal(s, frame.IDOf(&frame.Open{}), refusal.Method, "an earlier refusal would look like a wrong password")
		s.cluster.Network.Heal()
		time.Sleep(20 * time.Second)
		require.Equal(s, 1, s.connect().Declare("q"))
	})
}

// The publisher goes on while the gateway shuts down. What the gateway has taken, it confirms.
func TestShutdownEndsABusyPublisher(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		c := s.connect()
		c.Declare("q")
		c.Publish("", "q", "first")
		go func() {
			some := bytes.Repeat(publication("q", strings.Repeat("x", 1000)), 10)
			for range 1000 {
				if _, err := c.Conn.Write(some); err != nil {
					return
				}
			}
		}()
		confirmed := testamqp.Expect[*frame.Ack](c).Tag
		ended := make(chan error, 1)
		go func() { ended <- s.Shutdown(s.ctx) }()
		got := c.Next()
		for ; frame.IDOf(got.Method) == frame.IDOf(&frame.Ack{}); got = c.Next() {
			confirmed = got.Method.(*frame.Ack).Tag
		}
		require.Contains(s, got.String(), "CONNECTION_FORCED")
		require.NoError(s, c.Conn.Close())
		require.NoError(s, <-ended)
		s.start(amqp.Config{})
		require.EqualValues(s, confirmed, s.connect().Declare("q"))
	})
}
