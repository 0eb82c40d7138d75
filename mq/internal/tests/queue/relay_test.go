//go:build integration

package queue_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// relayNetwork can hold a client's requests, and make brokers seem unable to relay by hiding the client's name.
type relayNetwork struct {
	mq.Network
	onApache atomic.Bool
	stall    atomic.Pointer[context.Context]
}

type relayConn struct {
	net.Conn
	n *relayNetwork
}

func (n *relayNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	return relayConn{c, n}, err
}

func (c relayConn) Write(b []byte) (int, error) {
	if stall := c.n.stall.Load(); stall != nil {
		<-(*stall).Done()
	}
	if c.n.onApache.Load() {
		b = bytes.Replace(b, []byte("\x09"+relay.Software+"\x02"), []byte("\x09stranger\x02"), 1)
	}
	return c.Conn.Write(b)
}

// openRelay opens a relay in a new client.
func openRelay(t *harness.QueueTest, n *relayNetwork) *mq.Relay {
	_, r := clientAndRelay(t, n)
	return r
}

func clientAndRelay(t *harness.QueueTest, n *relayNetwork) (*mq.Client, *mq.Relay) {
	c, err := mq.Connect(t.Ctx, mq.ClientConfig{Seeds: t.Client.Config().Seeds, Network: n, RequestTimeout: time.Minute})
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	r, err := c.OpenRelay(t.Ctx, "news")
	require.NoError(t, err)
	return c, r
}

func newRelayNetwork(t *harness.QueueTest, onApache bool) *relayNetwork {
	n := &relayNetwork{Network: t.Cluster.Network()}
	n.onApache.Store(onApache)
	return n
}

// listen subscribes and echoes requests. Its result waits briefly and returns the values and errors since its last
// call.
func listen(t *harness.QueueTest, r *mq.Relay, cfg mq.SubscriptionConfig) func() string {
	heard := make(chan string, 1000)
	cfg.OnError = func(err error) { heard <- []string{"ended", "lost"}[harness.Btoi(errors.Is(err, mq.ErrMessagesLost))] }
	_, err := r.Subscribe(t.Ctx, cfg, func(ctx context.Context, m *mq.Message) error {
		heard <- string(m.Value)
		return m.Reply(ctx, m)
	})
	require.NoError(t, err)
	return func() string {
		t.Pass(100 * time.Millisecond)
		var all []string
		for len(heard) > 0 {
			all = append(all, <-heard)
		}
		return strings.Join(all, " ")
	}
}

// publish sends each word as a subject and a value, from one buffer.
func publish(t *harness.QueueTest, r *mq.Relay, words string) {
	var m mq.Message
	for word := range strings.FieldsSeq(words) {
		m.Subject, m.Value = word, append(m.Value[:0], word...)
		require.NoError(t, r.Publish(t.Ctx, &m))
	}
}

func TestRelayBothWays(t *testing.T) {
	for _, onApache := range []bool{false, true} {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) {
			require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "news", Partitions: 3}))
			clientOfA, a := clientAndRelay(t, newRelayNetwork(t, onApache))
			b := openRelay(t, newRelayNetwork(t, onApache))
			publish(t, a, "early")
			require.NoError(t, a.Flush(t.Ctx))
			own, all, eu := listen(t, a, mq.SubscriptionConfig{}), listen(t, b, mq.SubscriptionConfig{}), listen(t, b, mq.SubscriptionConfig{Filter: mq.Filter{Subjects: []string{"*.eu"}}})
			publish(t, a, "1.eu 2.us 3.eu")
			require.Equal(t, []string{"1.eu 2.us 3.eu", "1.eu 2.us 3.eu", "1.eu 3.eu"}, []string{own(), all(), eu()})

			ctx, cancel := context.WithTimeout(t.Ctx, time.Second)
			defer cancel()
			request, replies := &mq.Message{Key: []byte{}, Value: []byte("?"), Subject: "q.eu", ID: "7", Headers: []mq.Header{{Key: "a", Value: nil}}}, 0
			for m, err := range a.RequestMany(ctx, request) {
				require.NoError(t, err)
				require.Equal(t, request, &mq.Message{Key: m.Key, Value: m.Value, Subject: m.Subject, ID: m.ID, Headers: m.Headers})
				replies++
			}
			require.Equal(t, 3, replies)
			publish(t, a, "last")
			require.NoError(t, clientOfA.Close())
			require.Equal(t, "? last", all(), "Close sends what was published")
			require.ErrorIs(t, a.Publish(t.Ctx, request), mq.ErrClosed)
			require.Len(t, t.Records("news"), 6*harness.Btoi(onApache))

			_, err := b.Subscribe(t.Ctx, mq.SubscriptionConfig{Group: "g"}, func(context.Context, *mq.Message) error { return nil })
			require.Equal(t, onApache, errors.Is(err, errors.ErrUnsupported))
			_, err = b.Subscribe(t.Ctx, mq.SubscriptionConfig{}, func(context.Context, *mq.Message) error { return b.Close() })
			require.NoError(t, err)
			for _, err = range b.RequestMany(t.Ctx, request) {
			}
			require.ErrorIs(t, err, mq.ErrClosed)
		})
	}
}

func TestRelayFollowsItsLeader(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		n := newRelayNetwork(t, false)
		a, b := openRelay(t, n), openRelay(t, n)
		heard := listen(t, b, mq.SubscriptionConfig{})
		stop := func(id int32) error { return t.Cluster.Stop(t.Ctx, id) }
		for _, end := range []func(int32) error{stop, t.Cluster.Kill, stop} {
			id := t.Cluster.Leader("news", 0)
			var err error
			for _, err = range a.RequestMany(t.Ctx, &mq.Message{Value: []byte("before")}) {
				if err == nil {
					require.NoError(t, end(id))
				}
			}
			require.ErrorIs(t, err, mq.ErrMessagesLost)
			t.Pass(3 * time.Second)
			publish(t, a, "after")
			require.Equal(t, "before lost after", heard())
			require.NoError(t, t.Cluster.Restart(t.Ctx, id))
			require.NoError(t, t.Cluster.Ready(t.Ctx)) // a replica that is elected earlier waits to compare its log
		}
		require.Empty(t, t.Records("news"))
	})
}

func TestRelayGroupDropsASilentMember(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		n := newRelayNetwork(t, false)
		a, b := openRelay(t, newRelayNetwork(t, false)), openRelay(t, n)
		first, second := listen(t, a, mq.SubscriptionConfig{Group: "g"}), listen(t, b, mq.SubscriptionConfig{Group: "g"})
		publish(t, a, "1 2 3 4")
		require.Equal(t, []string{"1 3", "2 4"}, []string{first(), second()})
		stall, resume := context.WithCancel(t.Ctx)
		defer resume()
		n.stall.Store(&stall)
		publish(t, b, "never")
		t.Pass(13 * time.Second)
		publish(t, a, "5 6")
		require.Equal(t, "5 6", first())
		resume()
		require.ErrorIs(t, b.Flush(t.Ctx), mq.ErrMessagesLost)
		require.NoError(t, b.Flush(t.Ctx))
		require.Equal(t, "lost", second())
	})
}

func TestRelaySlowSubscribersHoldUpNoOther(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		n := newRelayNetwork(t, false)
		a, b := openRelay(t, newRelayNetwork(t, false)), openRelay(t, n)
		stall, resume := context.WithCancel(t.Ctx)
		defer resume()
		quick, slowLine := listen(t, a, mq.SubscriptionConfig{}), listen(t, b, mq.SubscriptionConfig{})
		told := make(chan error, 100)
		_, err := a.Subscribe(t.Ctx, mq.SubscriptionConfig{PendingBytesMax: 1, OnError: func(err error) { told <- err }}, func(context.Context, *mq.Message) error {
			<-stall.Done()
			panic("and that ends nothing")
		})
		require.NoError(t, err)
		n.stall.Store(&stall)
		key := make([]byte, 1_000_000)
		for i := range 36 {
			require.NoError(t, a.Publish(t.Ctx, &mq.Message{Key: key, Value: []byte(strconv.Itoa(i))}))
			require.Equal(t, strconv.Itoa(i), quick())
		}
		resume()
		require.Regexp(t, `^0 1 .* 3[23] lost$`, slowLine())
		require.Len(t, told, 1)
		require.ErrorContains(t, <-told, "PendingBytesMax")
		publish(t, a, "again")
		require.Equal(t, "again", slowLine())
	})
}

func TestRelayBadInput(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, &mq.Message{Delay: time.Hour}))
		for _, topic := range []string{"", "a b", delay.Topic} {
			_, err := t.Client.OpenRelay(t.Ctx, topic)
			require.ErrorContains(t, err, "INVALID_TOPIC", topic)
		}
		r, handle := openRelay(t, newRelayNetwork(t, false)), func(context.Context, *mq.Message) error { return nil }
		for want, m := range map[string]*mq.Message{"nil": nil, "TTL": {TTL: 1}, "vivarium.": {Headers: []mq.Header{{Key: "vivarium.reply.to"}}}, "1048576 at most": {Value: make([]byte, 1<<20)}} {
			require.ErrorContains(t, r.Publish(t.Ctx, m), want)
		}
		long := strings.Repeat("g", 30_000)
		for range relay.SubscriptionBytesMax / len(long) {
			listen(t, r, mq.SubscriptionConfig{Group: long})
		}
		for want, cfg := range map[string]mq.SubscriptionConfig{
			"a..b": {Filter: mq.Filter{Subjects: []string{"a..b"}}}, "negative": {PendingBytesMax: -1}, "60000 bytes": {Group: long + long}, "filters and groups": {Group: long},
		} {
			_, err := r.Subscribe(t.Ctx, cfg, handle)
			require.ErrorContains(t, err, want)
		}
		answer, err := r.Request(t.Ctx, &mq.Message{})
		require.NoError(t, err)
		require.ErrorContains(t, answer.Reply(t.Ctx, answer), "the message was not sent with Request")
		require.ErrorContains(t, answer.Settle(t.Ctx, nil), "mq: the message was not received from a queue")
	})
}

func TestRelayRightsAndQuotas(t *testing.T) {
	harness.WithSecured(t, 1, mq.SASLConfig{}, func(ctx context.Context, tt *testing.T, s *harness.Secured) {
		t := &harness.QueueTest{T: tt, Ctx: ctx, Cluster: s.Cluster, Client: s.As("alice")}
		_, err := t.Client.OpenRelay(ctx, "orders")
		require.ErrorIs(t, err, mq.ErrTopicAuthorizationFailed)
		s.Allow("alice", mq.ACLDescribe, mq.ACLTopic, "orders")
		r, err := t.Client.OpenRelay(ctx, "orders")
		require.NoError(t, err)
		subscribe := func() error {
			_, err := r.Subscribe(ctx, mq.SubscriptionConfig{Group: "g"}, func(context.Context, *mq.Message) error { return nil })
			return err
		}
		require.ErrorIs(t, r.Publish(ctx, &mq.Message{}), mq.ErrTopicAuthorizationFailed)
		require.ErrorIs(t, subscribe(), mq.ErrTopicAuthorizationFailed)
		s.Allow("alice", mq.ACLRead, mq.ACLTopic, "orders")
		require.ErrorIs(t, subscribe(), mq.ErrGroupAuthorizationFailed)
		s.Allow("alice", mq.ACLWrite, mq.ACLTopic, "orders")
		heard := listen(t, r, mq.SubscriptionConfig{})
		ask := func() error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, err := r.Request(ctx, &mq.Message{Value: []byte("?")})
			return err
		}
		require.ErrorIs(t, ask(), context.DeadlineExceeded)
		s.Allow("alice", mq.ACLWrite, mq.ACLTopic, "orders.replies")
		require.NoError(t, ask())
		require.Equal(t, "? ?", heard())

		require.NoError(t, s.Admin.AlterQuotas(ctx, mq.QuotaEntity{User: "alice"}, mq.ConfigChange{Name: "producer_byte_rate", Value: "1000"}))
		began := time.Now()
		require.NoError(t, errors.Join(r.Publish(ctx, &mq.Message{Key: make([]byte, 30_000), Value: []byte("large")}), r.Flush(ctx)))
		require.Greater(t, time.Since(began), 15*time.Second)
		require.Equal(t, "large", heard(), "a pause is no silence")

		revoke := func(op mq.ACLOperation) {
			_, err := s.Admin.DeleteACLs(ctx, mq.ACLFilter{Operation: op})
			require.NoError(t, err)
		}
		revoke(mq.ACLWrite)
		require.ErrorIs(t, errors.Join(r.Publish(ctx, &mq.Message{Value: []byte("refused")}), r.Flush(ctx)), mq.ErrTopicAuthorizationFailed)
		revoke(mq.ACLRead)
		t.Pass(2 * time.Second)
		require.Equal(t, "ended", heard())
	})
}

func TestRelayKeepsOrderUnderLoad(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		const publishers, each = 4, 1500
		a, err := t.Client.OpenRelay(t.Ctx, "news")
		require.NoError(t, err)
		b, err := t.Client.OpenRelay(t.Ctx, "news")
		require.NoError(t, err)
		var next [publishers]int
		_, err = b.Subscribe(t.Ctx, mq.SubscriptionConfig{}, func(ctx context.Context, m *mq.Message) error {
			if m.Subject == "count" {
				return m.Reply(ctx, &mq.Message{ID: strconv.Itoa(next[m.Key[0]])})
			}
			next[m.Key[0]] += harness.Btoi(m.ID == strconv.Itoa(next[m.Key[0]]))
			return nil
		})
		require.NoError(t, err)
		var wg sync.WaitGroup
		defer wg.Wait()
		for p := range byte(publishers) {
			wg.Go(func() {
				for i := range each {
					require.NoError(t, a.Publish(t.Ctx, &mq.Message{Key: []byte{p}, ID: strconv.Itoa(i), Value: make([]byte, i)}))
				}
				answer, err := a.Request(t.Ctx, &mq.Message{Key: []byte{p}, Subject: "count"})
				require.NoError(t, err)
				require.Equal(t, strconv.Itoa(each), answer.ID)
			})
		}
	})
}
