package mqtest_test

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

var single = mq.ClusterConfig{Brokers: 1, Servers: 1}

func inBubble(t *testing.T, cfg mq.ClusterConfig, test func(t *testing.T, c *mqtest.Cluster)) {
	synctest.Test(t, func(t *testing.T) { test(t, mqtest.Start(t, cfg)) })
}

// Replication, forwarding, transaction markers and the fixtures go on while every client's request fails.
func TestOnlyClientsAreHit(t *testing.T) {
	inBubble(t, mq.ClusterConfig{}, func(t *testing.T, c *mqtest.Cluster) {
		all := c.Inject(mqtest.AnyRequest, mqtest.Fault{Times: mqtest.Always, Drop: true, Optional: true})
		c.Produce("t", "a")
		c.MoveLeader("t", 0, c.Leader("t", 0)%3+1)
		c.Kill(c.Controller())
		c.Produce("t", "b")
		require.Equal(t, []string{"a", "b"}, mqtest.Values(c.WaitRecords("t", 2)))
		require.Zero(t, all.Hits())
		c.Heal()

		client := c.Connect()
		markers := c.Inject(kmsg.WriteTxnMarkers, mqtest.Fault{})
		transact(t, client, "t", nil)
		c.WaitRecords("t", 3)
		require.Zero(t, markers.Hits())
	})
}

func TestOnlySelectedEntriesFail(t *testing.T) {
	inBubble(t, single, func(t *testing.T, c *mqtest.Cluster) {
		c.CreateTopic("a", 2)
		c.ProduceRecords(&mq.Record{Topic: "a"}, &mq.Record{Topic: "a", Partition: 1, Value: []byte("kept")}, &mq.Record{Topic: "b"})
		fault := c.Inject(kmsg.DeleteRecords, mqtest.Fault{Topic: "a", Partitions: []int32{1}, Err: mq.ErrPolicyViolation})
		resp, err := c.Connect().RoundTrip(t.Context(), 1, &kmsg.DeleteRecordsRequest{Version: 2, TimeoutMillis: 10_000, Topics: []kmsg.DeleteRecordsRequestTopic{
			{Topic: "a", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: 1}, {Partition: 1, Offset: 1}}},
			{Topic: "b", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: 1}}},
		}})
		require.NoError(t, err)
		require.Equal(t, []kmsg.DeleteRecordsResponseTopic{
			{Topic: "a", Partitions: []kmsg.DeleteRecordsResponseTopicPartition{{LowWatermark: 1}, {Partition: 1, LowWatermark: -1, ErrorCode: 44}}},
			{Topic: "b", Partitions: []kmsg.DeleteRecordsResponseTopicPartition{{LowWatermark: 1}}},
		}, resp.(*kmsg.DeleteRecordsResponse).Topics)
		require.Equal(t, "DeleteRecords a b at broker 1", fault.Requests()[0].String())
		require.Equal(t, []string{"kept"}, mqtest.Values(c.Records("a")))
		require.Empty(t, c.Records("b"))
	})
}

func TestEffects(t *testing.T) {
	for name, tc := range map[string]struct {
		fault   mqtest.Fault
		created bool
		err     error
	}{
		"err":     {mqtest.Fault{Err: mq.ErrPolicyViolation}, false, mq.ErrPolicyViolation},
		"applied": {mqtest.Fault{Err: mq.ErrPolicyViolation, Applied: true}, true, mq.ErrPolicyViolation},
		"drop":    {mqtest.Fault{Drop: true}, false, mq.ErrUnknownOutcome},
		"lose":    {mqtest.Fault{LoseResponse: true}, true, mq.ErrUnknownOutcome},
		"skip":    {mqtest.Fault{Skip: 1, Drop: true, Optional: true}, true, nil},
		"client":  {mqtest.Fault{ClientID: "another", Drop: true, Optional: true}, true, nil},
		"refuse":  {mqtest.Fault{Handle: func(r *mqtest.Request) kmsg.Response { return r.Refuse(mq.ErrInvalidConfig) }}, false, mq.ErrInvalidConfig},
		"rewrite": {mqtest.Fault{Handle: func(r *mqtest.Request) kmsg.Response {
			r.Body.(*kmsg.CreateTopicsRequest).ValidateOnly = true
			return r.Serve()
		}}, false, nil},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, single, func(t *testing.T, c *mqtest.Cluster) {
				c.Inject(kmsg.CreateTopics, tc.fault)
				resp, err := c.Connect().RoundTrip(t.Context(), 1, &kmsg.CreateTopicsRequest{
					Version: 7, TimeoutMillis: 10_000, Topics: []kmsg.CreateTopicsRequestTopic{{Topic: "t", NumPartitions: 1, ReplicationFactor: 1}},
				})
				if err == nil && resp.(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode != 0 {
					err = mq.Error(resp.(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode)
				}
				require.ErrorIs(t, err, tc.err)
				require.Equal(t, tc.created, c.InSync("t", 0) != nil)
			})
		})
	}
}

// The consumer's session has stopped naming the topic by the time of the fault.
func TestFetchInASession(t *testing.T) {
	inBubble(t, single, func(t *testing.T, c *mqtest.Cluster) {
		c.CreateTopic("a", 1)
		c.CreateTopic("b", 1)
		consumer, err := c.Connect().NewConsumer(mq.ConsumerConfig{Topics: []string{"a", "b"}})
		require.NoError(t, err)
		time.Sleep(5 * time.Second)
		fault := c.Inject(kmsg.Fetch, mqtest.Fault{Topic: "a", Times: mqtest.Always, Err: mq.ErrNotLeaderOrFollower})
		fault.Wait(1)
		c.Produce("a", "late")
		c.Produce("b", "early")
		var got []*mq.Record
		for r, err := range consumer.Records(t.Context()) {
			require.NoError(t, err)
			if got = append(got, r); len(got) == 2 {
				break
			}
			time.Sleep(3 * time.Second)
			fault.Remove()
		}
		require.Equal(t, []string{"early", "late"}, mqtest.Values(got))
	})
}

// The consumer and the receiver are waiting for records when the fault comes.
func TestWaitingFetchesAreHit(t *testing.T) {
	inBubble(t, single, func(t *testing.T, c *mqtest.Cluster) {
		c.CreateTopic("t", 1)
		client, handled := c.Connect(), make(chan bool, 2)
		consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}})
		require.NoError(t, err)
		q, err := client.NewQueue(mq.QueueConfig{Name: "q", Topic: "t"})
		require.NoError(t, err)
		go q.Receive(t.Context(), func(context.Context, *mq.Message) error { handled <- true; return nil })
		go consumer.Handle(t.Context(), mq.HandleConfig{}, func(context.Context, *mq.Record) error { handled <- true; return nil })
		time.Sleep(5100 * time.Millisecond)
		c.Inject(kmsg.Fetch, mqtest.Fault{Topic: "t", Hold: true})
		c.Inject(kmsg.ShareFetch, mqtest.Fault{Group: "q", Hold: true})
		c.Produce("t", "a")
		time.Sleep(2 * time.Second)
		require.Empty(t, handled)
		c.Heal()
		time.Sleep(2 * time.Second)
		require.Len(t, handled, 2)
	})
}

func TestRelayIsHit(t *testing.T) {
	inBubble(t, single, func(t *testing.T, c *mqtest.Cluster) {
		listener, err := c.Connect().OpenRelay(t.Context(), "news")
		require.NoError(t, err)
		heard := make(chan string, 4)
		_, err = listener.Subscribe(t.Context(), mq.SubscriptionConfig{}, func(_ context.Context, m *mq.Message) error { heard <- string(m.Value); return nil })
		require.NoError(t, err)
		r, err := c.Connect().OpenRelay(t.Context(), "news")
		require.NoError(t, err)
		publish := func(f mqtest.Fault, value string) (time.Duration, error) {
			f.Topic = "news"
			synctest.Wait() // or the fault may hit the last Flush, which can fail before the broker has read it
			fault := c.Inject(mqtest.Relay, f)
			synctest.Sleep(3 * time.Second)
			began := time.Now()
			err := errors.Join(r.Publish(t.Context(), &mq.Message{Value: []byte(value)}), r.Flush(t.Context()))
			require.Equal(t, "Relay news at broker 1", fault.Requests()[0].String())
			return time.Since(began), err
		}
		_, err = publish(mqtest.Fault{Err: mq.ErrNotLeaderOrFollower}, "refused")
		require.ErrorIs(t, err, mq.ErrMessagesLost)
		_, err = publish(mqtest.Fault{LoseResponse: true}, "unconfirmed")
		require.ErrorIs(t, err, mq.ErrMessagesLost)
		took, err := publish(mqtest.Fault{Delay: 200 * time.Millisecond}, "late")
		require.NoError(t, err)
		require.Equal(t, 200*time.Millisecond, took)
		require.Equal(t, []string{"unconfirmed", "late"}, []string{<-heard, <-heard})
	})
}

func TestClientsOfOtherKinds(t *testing.T) {
	inBubble(t, single, func(t *testing.T, c *mqtest.Cluster) {
		c.Produce("t", "a")
		seen := c.Inject(mqtest.AnyRequest, mqtest.Fault{ClientID: "vivarium-shop"})
		client, err := c.ConnectWith(t.Context(), mq.ClientConfig{ClientID: "vivarium-shop", Network: c.Network.Host("shop")})
		require.NoError(t, err)
		defer client.Close()
		require.NotZero(t, seen.Hits(), "it is no broker")
		_, err = backup.Write(t.Context(), c.Connect(), io.Discard, backup.Config{})
		require.NoError(t, err)
	})
}

func TestHeldRequestsLetBrokersEnd(t *testing.T) {
	inBubble(t, mq.ClusterConfig{}, func(t *testing.T, c *mqtest.Cluster) {
		c.CreateTopic("orders", 1)
		first := c.Inject(kmsg.Produce, mqtest.Fault{Hold: true})
		second := c.Inject(kmsg.Produce, mqtest.Fault{Handle: func(r *mqtest.Request) kmsg.Response {
			<-t.Context().Done()
			return r.Serve()
		}})
		client, done := c.Connect(), make(chan error)
		go func() { done <- order(t.Context(), client, "a") }()
		first.Wait(1)
		stopped := first.Requests()[0].Broker
		c.Stop(stopped)
		c.Restart(stopped)
		second.Wait(1)
		c.Kill(second.Requests()[0].Broker)
		require.NoError(t, <-done)
		require.Len(t, c.Records("orders"), 1)
	})
}

func TestMoveLeaderWaitsUntilASlowBrokerLeads(t *testing.T) {
	inBubble(t, mq.ClusterConfig{Servers: 1}, func(t *testing.T, c *mqtest.Cluster) {
		controller := c.Controller()
		slow := controller%3 + 1
		require.NoError(t, c.Connect().CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Assignment: [][]int32{{controller, slow}}}))
		c.Produce("t", "a")
		c.Network.Delay(mqtest.Host(slow), "zk-1", 100*time.Millisecond)
		c.MoveLeader("t", 0, slow)
		require.EqualValues(t, 1, c.Broker(slow).Stats().Leaders)
	})
}

func TestLeaderMovesWithinARequest(t *testing.T) {
	inBubble(t, mq.ClusterConfig{Broker: mq.Config{DefaultReplicationFactor: 1}}, func(t *testing.T, c *mqtest.Cluster) {
		c.Produce("orders", "a")
		sent := c.Inject(kmsg.Produce, mqtest.Fault{})
		c.Inject(kmsg.Produce, mqtest.Fault{Handle: func(r *mqtest.Request) kmsg.Response {
			c.MoveLeader("orders", 0, r.Broker%3+1)
			return r.Serve()
		}})
		require.NoError(t, order(t.Context(), c.Connect(), "b"))
		require.Equal(t, sent.Requests()[0].Broker%3+1, sent.Requests()[sent.Hits()-1].Broker)
		require.Equal(t, []string{"a", "b"}, mqtest.Values(c.Records("orders")))
	})
}

func TestFaultsBehindALogin(t *testing.T) {
	login := &mq.SASLLogin{Mechanism: "PLAIN", User: "u", Password: "secret"}
	cfg := mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{InterBrokerSASL: login}, Listen: func(int32) []mq.Listener {
		return []mq.Listener{{Address: "mq-1:9092", SASL: &mq.SASLConfig{Mechanisms: []string{"PLAIN"}, PlainUsers: map[string]string{"u": "secret"}}}}
	}}
	inBubble(t, cfg, func(t *testing.T, c *mqtest.Cluster) {
		c.CreateTopic("orders", 1)
		c.Inject(kmsg.SASLAuthenticate, mqtest.Fault{Err: mq.ErrSASLAuthenticationFailed})
		c.Inject(mqtest.AnyRequest, mqtest.Fault{Times: mqtest.Always, Delay: time.Millisecond})
		_, err := c.Cluster.Connect(t.Context())
		require.ErrorIs(t, err, mq.ErrSASLAuthenticationFailed)
		require.NoError(t, order(t.Context(), c.Connect(), "a"))
	})
}

func TestChecksSkipMarkersAndAbortedRecords(t *testing.T) {
	inBubble(t, single, func(t *testing.T, c *mqtest.Cluster) {
		c.CreateTopic("t", 1)
		client := c.Connect()
		transact(t, client, "t", nil)
		transact(t, client, "t", errors.New("abort"))
		require.Len(t, c.WaitRecords("t", 1), 1)
		require.NoError(t, client.CommitOffsets(t.Context(), "g", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "t"}: {Offset: 1}}))
		c.WaitCaughtUp("g")
	})
}

func TestFailuresSayWhatWasThere(t *testing.T) {
	for want, fail := range map[string]func(c *mqtest.Cluster){
		"waited 1s for 3 records in t: it has 2\n\tpartition 0 offset 0: key \"\" value \"a\"\n": func(c *mqtest.Cluster) { c.WaitRecords("t", 3) },
		"0 members; it has not committed these records of t\n\tpartition 0 offset 0":             func(c *mqtest.Cluster) { c.WaitCaughtUp("g", "t") },
		"group g to catch up: it has no offsets and no partitions":                               func(c *mqtest.Cluster) { c.WaitCaughtUp("g") },
		"waited 1s for 2 members of group g: it is ":                                             func(c *mqtest.Cluster) { c.WaitMembers("g", 2) },
		"2 in-sync replicas of t-0: the leader is 1, and [1] are in sync":                        func(c *mqtest.Cluster) { c.WaitInSync("t", 0, 2) },
		"the fault for Fetch has 0 hits after 1s, not 1; the requests that passed it: none":      func(c *mqtest.Cluster) { c.Inject(kmsg.Fetch, mqtest.Fault{}).Wait(1) },
		"the fault for Produce: Err, Drop, LoseResponse and Handle exclude one another":          func(c *mqtest.Cluster) { c.Inject(kmsg.Produce, mqtest.Fault{Err: 1, Drop: true}) },
		"there is no broker 2":                               func(c *mqtest.Cluster) { c.Inject(kmsg.Produce, mqtest.Fault{Broker: 2}) },
		"move the leader of t/1: the topic has 1 partitions": func(c *mqtest.Cluster) { c.MoveLeader("t", 1, 1) },
		`the fault for ListOffsets of topic "typo" was never hit; the requests that passed it: List`: func(c *mqtest.Cluster) {
			client := c.Connect()
			_, _ = client.Topics(context.Background())
			c.Inject(kmsg.ListOffsets, mqtest.Fault{Topic: "typo", Drop: true})
			_, _ = client.ListOffsets(context.Background(), "t", mq.OffsetLatest)
		},
		"queue q to be empty: it has 2 ready, 0 locked": func(c *mqtest.Cluster) {
			q, _ := c.Connect().NewQueue(mq.QueueConfig{Name: "q", Topic: "t"})
			_ = q.Declare(context.Background())
			c.WaitQueueEmpty("q")
		},
	} {
		output, said := overhear(t, func(t *overheard) {
			c := mqtest.Start(t, single)
			c.Produce("t", "a", "b")
			c.Patience = time.Second
			fail(c)
		})
		require.Contains(t, said, want)
		require.Contains(t, output, "msg=listening")
	}
	_, said := overhear(t, func(t *overheard) { mqtest.Start(t, mqtest.RealPorts()) })
	require.Contains(t, said, "RealPorts cannot be used inside a synctest bubble")
}

func TestRealPorts(t *testing.T) {
	c := mqtest.Start(t, mq.ClusterConfig{Brokers: 2, Servers: 1, Broker: mq.Config{ZookeeperSessionTimeout: 2 * time.Second}}, mqtest.RealPorts())
	addrs := c.Addrs()
	require.Len(t, addrs, 2)
	client, err := mq.Connect(t.Context(), mq.ClientConfig{Seeds: addrs})
	require.NoError(t, err)
	defer client.Close()
	c.CreateTopic("orders", 1)
	c.Stop(2)
	c.Restart(2)
	require.Equal(t, addrs, c.Addrs())
	c.Inject(kmsg.Produce, mqtest.Fault{LoseResponse: true})
	require.NoError(t, order(t.Context(), client, "a"))
	require.Len(t, c.Records("orders"), 1)

	c.Network.Partition("", mqtest.Host(1))
	conn, err := net.Dial("tcp", addrs[0])
	require.NoError(t, err)
	defer conn.Close()
	seen := c.Inject(kmsg.ApiVersions, mqtest.Fault{ClientID: "raw"})
	_, err = conn.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID("raw")).AppendRequest(nil, &kmsg.ApiVersionsRequest{}, 1))
	require.NoError(t, err)
	c.Produce("orders", "b")
	require.Zero(t, seen.Hits())
	c.Heal()
	seen.Wait(1)
}

func TestResponseThatCannotBeEncodedEndsItsConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := startLogged(t)
		c.CreateTopic("orders", 1)
		c.Inject(kmsg.Produce, mqtest.Fault{Handle: func(r *mqtest.Request) kmsg.Response {
			r.Serve()
			return &kmsg.ProduceResponse{Topics: []kmsg.ProduceResponseTopic{{Topic: strings.Repeat("n", 40_000)}}}
		}})
		require.NoError(t, order(t.Context(), c.Connect(), "a"))
		require.Equal(t, []string{"a"}, mqtest.Values(c.Records("orders")))
		require.Regexp(t, "connection closed.*Produce: the string .* has 40000 bytes", log.Take())
	})
}
