package testkit

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	gozk "github.com/go-zookeeper/zk"
	"github.com/segmentio/kafka-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// The tests of this file back the manuals' tables of clients inside a bubble.

func TestFranzInABubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t)
		c.CreateTopic("orders", 1)
		client, err := kgo.NewClient(kgo.SeedBrokers(c.Addrs()...), kgo.Dialer(c.Network.DialContext), kgo.ConsumerGroup("g"), kgo.ConsumeTopics("orders"))
		require.NoError(t, err)
		defer client.Close()
		c.Inject(kmsg.Produce, mqtest.Fault{LoseResponse: true})
		c.Inject(kmsg.FindCoordinator, mqtest.Fault{Group: "g", Err: mq.ErrCoordinatorNotAvailable, Optional: true})
		c.Inject(kmsg.OffsetCommit, mqtest.Fault{Group: "g", Err: mq.ErrNotCoordinator})
		require.NoError(t, client.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).FirstErr())
		require.Equal(t, 1, client.PollFetches(t.Context()).NumRecords())
		require.NoError(t, client.CommitUncommittedOffsets(t.Context()))
		c.WaitCaughtUp("g")

		c.Inject(kmsg.Fetch, mqtest.Fault{Topic: "orders", Err: mq.ErrTopicAuthorizationFailed})
		require.ErrorContains(t, client.PollFetches(t.Context()).Err(), "TOPIC_AUTHORIZATION_FAILED")
	})
}

func TestFranzOnAnOlderKafka(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mqtest.MaxVersions(kversion.V2_8_0().LookupMaxKeyVersion))
		c.Produce("orders", "tea")
		fetches := c.Inject(kmsg.Fetch, mqtest.Fault{})
		client, err := kgo.NewClient(kgo.SeedBrokers(c.Addrs()...), kgo.Dialer(c.Network.DialContext), kgo.ConsumerGroup("g"), kgo.ConsumeTopics("orders"))
		require.NoError(t, err)
		defer client.Close()
		require.Equal(t, 1, client.PollFetches(t.Context()).NumRecords())
		require.EqualValues(t, 12, fetches.Requests()[0].Body.GetVersion())
	})
}

func TestKafkaGoInABubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t)
		c.CreateTopic("orders", 1)
		transport := &kafka.Transport{Dial: c.Network.DialContext}
		defer transport.CloseIdleConnections()
		writer := &kafka.Writer{Addr: kafka.TCP(c.Addrs()...), Topic: "orders", Transport: transport, RequiredAcks: kafka.RequireAll}
		defer writer.Close()
		c.Inject(kmsg.Produce, mqtest.Fault{Err: mq.ErrNotLeaderOrFollower})
		require.NoError(t, writer.WriteMessages(t.Context(), kafka.Message{Value: []byte("tea")}))

		reader := kafka.NewReader(kafka.ReaderConfig{Brokers: c.Addrs(), Topic: "orders", GroupID: "g", Dialer: &kafka.Dialer{DialFunc: c.Network.DialContext}})
		defer reader.Close()
		m, err := reader.ReadMessage(t.Context())
		require.NoError(t, err)
		require.Equal(t, "tea", string(m.Value))
		c.WaitCaughtUp("g")
	})
}

func TestKafkaGoWaitsAtAnEmptyLastBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t)
		jobs, err := c.Connect().NewQueue(mq.JobQueue("mail"))
		require.NoError(t, err)
		for _, id := range []string{"first", "second", "cancelled"} {
			require.NoError(t, jobs.Send(t.Context(), &mq.Message{ID: id, Value: []byte(id)}))
		}
		_, err = jobs.Cancel(t.Context(), "cancelled")
		require.NoError(t, err)
		synctest.Sleep(4 * time.Minute) // until the broker has removed that job

		dialer := &kafka.Dialer{ClientID: "audit", DialFunc: c.Network.DialContext}
		reader := kafka.NewReader(kafka.ReaderConfig{Brokers: c.Addrs(), Topic: "mail", Dialer: dialer})
		defer reader.Close()
		next := func() string {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			m, err := reader.ReadMessage(ctx)
			if err != nil {
				require.ErrorIs(t, err, context.DeadlineExceeded)
			}
			return string(m.Value)
		}
		require.Equal(t, []string{"first", "second", ""}, []string{next(), next(), next()})
		require.NoError(t, jobs.Send(t.Context(), &mq.Message{Value: []byte("third")}))
		require.Equal(t, "third", next())
	})
}

// hosts gives go-zookeeper the servers' names without looking them up.
type hosts struct {
	servers []string
	next    int
}

func (h *hosts) Init(servers []string) error { h.servers = servers; return nil }
func (h *hosts) Len() int                    { return len(h.servers) }
func (h *hosts) Connected()                  {}

func (h *hosts) Next() (server string, again bool) {
	h.next++
	return h.servers[h.next%len(h.servers)], false
}

func TestGoZookeeperInABubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t)
		dial := func(network, address string, _ time.Duration) (net.Conn, error) {
			return e.Memory.DialContext(t.Context(), network, address)
		}
		conn, _, err := gozk.Connect(e.Addrs(), 5*time.Second, gozk.WithDialer(dial), gozk.WithHostProvider(&hosts{}), gozk.WithLogInfo(false))
		require.NoError(t, err)
		defer conn.Close()
		e.Inject(zktest.Create, zktest.Fault{Err: zk.ErrNoAuth})
		_, err = conn.Create("/e", nil, gozk.FlagEphemeral, gozk.WorldACL(gozk.PermAll))
		require.ErrorIs(t, err, gozk.ErrNoAuth)
		_, err = conn.Create("/e", nil, gozk.FlagEphemeral, gozk.WorldACL(gozk.PermAll))
		require.NoError(t, err)
		time.Sleep(10 * time.Minute)
		e.WaitChildren("/", 2)
		e.ExpireSession(conn.SessionID())
		e.WaitGone("/e")
	})
}
