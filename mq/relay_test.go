package mq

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

	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
)

// relayNetwork can hold a client's requests, and make brokers seem unable to relay by hiding the client's name.
type relayNetwork struct {
	Network
	earlier atomic.Bool
	stall   atomic.Pointer[context.Context]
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
	if c.n.earlier.Load() {
		b = bytes.Replace(b, []byte("\x09"+relay.Software+"\x02"), []byte("\x09stranger\x02"), 1)
	}
	return c.Conn.Write(b)
}

// relay opens a relay in a new client.
func (t *queueTest) relay(n *relayNetwork) *Relay {
	c, err := Connect(t.ctx, ClientConfig{Seeds: t.c.cfg.Seeds, Network: n, RequestTimeout: time.Minute})
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	r, err := c.OpenRelay(t.ctx, "news")
	require.NoError(t, err)
	return r
}

func (t *queueTest) network(earlier bool) *relayNetwork {
	n := &relayNetwork{Network: t.cluster.Network()}
	n.earlier.Store(earlier)
	return n
}

// listen subscribes and echoes requests. Its result waits briefly and returns the values and errors since its last
// call.
func (t *queueTest) listen(r *Relay, cfg SubscriptionConfig) func() string {
	heard := make(chan string, 1000)
	cfg.OnError = func(err error) { heard <- []string{"ended", "lost"}[btoi(errors.Is(err, ErrMessagesLost))] }
	_, err := r.Subscribe(t.ctx, cfg, func(ctx context.Context, m *Message) error {
		heard <- string(m.Value)
		return m.Reply(ctx, m)
	})
	require.NoError(t, err)
	return func() string {
		t.pass(100 * time.Millisecond)
		var all []string
		for len(heard) > 0 {
			all = append(all, <-heard)
		}
		return strings.Join(all, " ")
	}
}

func (t *queueTest) pass(d time.Duration) { require.NoError(t, t.c.sleep(t.ctx, d)) }

// publish sends each word as a subject and a value, from one buffer.
func (t *queueTest) publish(r *Relay, words string) {
	var m Message
	for word := range strings.FieldsSeq(words) {
		m.Subject, m.Value = word, append(m.Value[:0], word...)
		require.NoError(t, r.Publish(t.ctx, &m))
	}
}

func TestRelayBothWays(t *testing.T) {
	for _, earlier := range []bool{false, true} {
		withQueues(t, 1, func(t *queueTest) {
			require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "news", Partitions: 3}))
			a, b := t.relay(t.network(earlier)), t.relay(t.network(earlier))
			t.publish(a, "early")
			require.NoError(t, a.Flush(t.ctx))
			own, all, eu := t.listen(a, SubscriptionConfig{}), t.listen(b, SubscriptionConfig{}), t.listen(b, SubscriptionConfig{Filter: Filter{Subjects: []string{"*.eu"}}})
			t.publish(a, "1.eu 2.us 3.eu")
			require.Equal(t, []string{"1.eu 2.us 3.eu", "1.eu 2.us 3.eu", "1.eu 3.eu"}, []string{own(), all(), eu()})

			ctx, cancel := context.WithTimeout(t.ctx, time.Second)
			defer cancel()
			request, replies := &Message{Key: []byte{}, Value: []byte("?"), Subject: "q.eu", ID: "7", Headers: []Header{{"a", nil}}}, 0
			for m, err := range a.RequestMany(ctx, request) {
				require.NoError(t, err)
				require.Equal(t, request, &Message{Key: m.Key, Value: m.Value, Subject: m.Subject, ID: m.ID, Headers: m.Headers})
				replies++
			}
			require.Equal(t, 3, replies)
			t.publish(a, "last")
			require.NoError(t, a.c.Close())
			require.Equal(t, "? last", all(), "Close sends what was published")
			require.ErrorIs(t, a.Publish(t.ctx, request), ErrClosed)
			require.Len(t, t.records("news"), 6*btoi(earlier))

			_, err := b.Subscribe(t.ctx, SubscriptionConfig{Group: "g"}, func(context.Context, *Message) error { return nil })
			require.Equal(t, earlier, errors.Is(err, errors.ErrUnsupported))
			_, err = b.Subscribe(t.ctx, SubscriptionConfig{}, func(context.Context, *Message) error { return b.Close() })
			require.NoError(t, err)
			for _, err = range b.RequestMany(t.ctx, request) {
			}
			require.ErrorIs(t, err, ErrClosed)
		})
	}
}

func TestRelayFollowsItsLeader(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		n := t.network(true)
		a, b := t.relay(n), t.relay(n)
		heard := t.listen(b, SubscriptionConfig{})
		n.earlier.Store(false) // the first change is an upgrade too
		stop := func(id int32) error { return t.cluster.Stop(t.ctx, id) }
		for _, end := range []func(int32) error{stop, t.cluster.Kill, stop} {
			id := t.cluster.Leader("news", 0)
			var err error
			for _, err = range a.RequestMany(t.ctx, &Message{Value: []byte("before")}) {
				if err == nil {
					require.NoError(t, end(id))
				}
			}
			require.ErrorIs(t, err, ErrMessagesLost)
			t.pass(3 * time.Second)
			t.publish(a, "after")
			require.Equal(t, "before lost after", heard())
			require.NoError(t, t.cluster.Restart(t.ctx, id))
			require.NoError(t, t.cluster.Ready(t.ctx)) // a replica that is elected earlier waits to compare its log
		}
		require.Len(t, t.records("news"), 1)
	})
}

func TestRelayGroupDropsASilentMember(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		n := t.network(false)
		a, b := t.relay(t.network(false)), t.relay(n)
		first, second := t.listen(a, SubscriptionConfig{Group: "g"}), t.listen(b, SubscriptionConfig{Group: "g"})
		t.publish(a, "1 2 3 4")
		require.Equal(t, []string{"1 3", "2 4"}, []string{first(), second()})
		stall, resume := context.WithCancel(t.ctx)
		defer resume()
		n.stall.Store(&stall)
		t.publish(b, "never")
		t.pass(13 * time.Second)
		t.publish(a, "5 6")
		require.Equal(t, "5 6", first())
		resume()
		require.ErrorIs(t, b.Flush(t.ctx), ErrMessagesLost)
		require.NoError(t, b.Flush(t.ctx))
		require.Equal(t, "lost", second())
	})
}

func TestRelaySlowSubscribersHoldUpNoOther(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		n := t.network(false)
		a, b := t.relay(t.network(false)), t.relay(n)
		stall, resume := context.WithCancel(t.ctx)
		defer resume()
		quick, slowLine := t.listen(a, SubscriptionConfig{}), t.listen(b, SubscriptionConfig{})
		told := make(chan error, 100)
		_, err := a.Subscribe(t.ctx, SubscriptionConfig{PendingBytesMax: 1, OnError: func(err error) { told <- err }}, func(context.Context, *Message) error {
			<-stall.Done()
			panic("and that ends nothing")
		})
		require.NoError(t, err)
		n.stall.Store(&stall)
		key := make([]byte, 1_000_000)
		for i := range 36 {
			require.NoError(t, a.Publish(t.ctx, &Message{Key: key, Value: []byte(strconv.Itoa(i))}))
			require.Equal(t, strconv.Itoa(i), quick())
		}
		resume()
		require.Regexp(t, `^0 1 .* 3[23] lost$`, slowLine())
		require.Len(t, told, 1)
		require.ErrorContains(t, <-told, "PendingBytesMax")
		t.publish(a, "again")
		require.Equal(t, "again", slowLine())
	})
}

func TestRelayBadInput(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, &Message{Delay: time.Hour}))
		for _, topic := range []string{"", "a b", delay.Topic} {
			_, err := t.c.OpenRelay(t.ctx, topic)
			require.ErrorContains(t, err, "INVALID_TOPIC", topic)
		}
		r, handle := t.relay(t.network(false)), func(context.Context, *Message) error { return nil }
		for want, m := range map[string]*Message{"nil": nil, "TTL": {TTL: 1}, "vivarium.": {Headers: []Header{{Key: headerReplyTo}}}, "1048576 at most": {Value: make([]byte, 1<<20)}} {
			require.ErrorContains(t, r.Publish(t.ctx, m), want)
		}
		long := strings.Repeat("g", 30_000)
		for range relay.SubscriptionBytesMax / len(long) {
			t.listen(r, SubscriptionConfig{Group: long})
		}
		for want, cfg := range map[string]SubscriptionConfig{
			"a..b": {Filter: Filter{Subjects: []string{"a..b"}}}, "negative": {PendingBytesMax: -1}, "60000 bytes": {Group: long + long}, "filters and groups": {Group: long},
		} {
			_, err := r.Subscribe(t.ctx, cfg, handle)
			require.ErrorContains(t, err, want)
		}
		answer, err := r.Request(t.ctx, &Message{})
		require.NoError(t, err)
		require.ErrorIs(t, answer.Reply(t.ctx, answer), errNotRequest)
		require.ErrorIs(t, answer.Settle(t.ctx, nil), errNotReceived)
	})
}

func TestRelayRightsAndQuotas(t *testing.T) {
	withSecured(t, 1, SASLConfig{}, func(ctx context.Context, tt *testing.T, s *secured) {
		t := &queueTest{tt, ctx, s.Cluster, s.as("alice")}
		_, err := t.c.OpenRelay(ctx, "orders")
		require.ErrorIs(t, err, ErrTopicAuthorizationFailed)
		s.allow("alice", ACLDescribe, ACLTopic, "orders")
		r, err := t.c.OpenRelay(ctx, "orders")
		require.NoError(t, err)
		subscribe := func() error {
			_, err := r.Subscribe(ctx, SubscriptionConfig{Group: "g"}, func(context.Context, *Message) error { return nil })
			return err
		}
		require.ErrorIs(t, r.Publish(ctx, &Message{}), ErrTopicAuthorizationFailed)
		require.ErrorIs(t, subscribe(), ErrTopicAuthorizationFailed)
		s.allow("alice", ACLRead, ACLTopic, "orders")
		require.ErrorIs(t, subscribe(), ErrGroupAuthorizationFailed)
		s.allow("alice", ACLWrite, ACLTopic, "orders")
		heard := t.listen(r, SubscriptionConfig{})
		ask := func() error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, err := r.Request(ctx, &Message{Value: []byte("?")})
			return err
		}
		require.ErrorIs(t, ask(), context.DeadlineExceeded)
		s.allow("alice", ACLWrite, ACLTopic, "orders.replies")
		require.NoError(t, ask())
		require.Equal(t, "? ?", heard())

		require.NoError(t, s.admin.AlterQuotas(ctx, QuotaEntity{User: "alice"}, ConfigChange{Name: "producer_byte_rate", Value: "1000"}))
		began := time.Now()
		require.NoError(t, errors.Join(r.Publish(ctx, &Message{Key: make([]byte, 30_000), Value: []byte("large")}), r.Flush(ctx)))
		require.Greater(t, time.Since(began), 15*time.Second)
		require.Equal(t, "large", heard(), "a pause is no silence")

		revoke := func(op ACLOperation) {
			_, err := s.admin.DeleteACLs(ctx, ACLFilter{Operation: op})
			require.NoError(t, err)
		}
		revoke(ACLWrite)
		require.ErrorIs(t, errors.Join(r.Publish(ctx, &Message{Value: []byte("refused")}), r.Flush(ctx)), ErrTopicAuthorizationFailed)
		revoke(ACLRead)
		t.pass(2 * time.Second)
		require.Equal(t, "ended", heard())
	})
}

func TestRelayKeepsOrderUnderLoad(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		const publishers, each = 4, 1500
		a, err := t.c.OpenRelay(t.ctx, "news")
		require.NoError(t, err)
		b, err := t.c.OpenRelay(t.ctx, "news")
		require.NoError(t, err)
		var next [publishers]int
		_, err = b.Subscribe(t.ctx, SubscriptionConfig{}, func(ctx context.Context, m *Message) error {
			if m.Subject == "count" {
				return m.Reply(ctx, &Message{ID: strconv.Itoa(next[m.Key[0]])})
			}
			next[m.Key[0]] += btoi(m.ID == strconv.Itoa(next[m.Key[0]]))
			return nil
		})
		require.NoError(t, err)
		var wg sync.WaitGroup
		defer wg.Wait()
		for p := range byte(publishers) {
			wg.Go(func() {
				for i := range each {
					require.NoError(t, a.Publish(t.ctx, &Message{Key: []byte{p}, ID: strconv.Itoa(i), Value: make([]byte, i)}))
				}
				answer, err := a.Request(t.ctx, &Message{Key: []byte{p}, Subject: "count"})
				require.NoError(t, err)
				require.Equal(t, strconv.Itoa(each), answer.ID)
			})
		}
	})
}
