package mq

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
)

// TestConnectErrors covers the errors of Connect.
func TestConnectErrors(t *testing.T) {
	_, err := Connect(context.Background(), ClientConfig{})
	require.ErrorContains(t, err, "Seeds")
	_, err = Connect(context.Background(), ClientConfig{Seeds: []string{"a:1"}, RequestTimeout: -1})
	require.ErrorContains(t, err, "RequestTimeout")
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 0)
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_, err := Connect(ctx, ClientConfig{Seeds: []string{"b1:9092"}, Network: f.net})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "b1:9092")
		require.ErrorContains(t, err, "refused")
	})
}

// TestNegotiation covers brokers that do not know the version of ApiVersions that is asked first.
func TestNegotiation(t *testing.T) {
	for name, act := range map[string]fakeAction{"KIP-511": {code: ErrUnsupportedVersion}, "hangs up": {drop: true}} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				f := newFakeCluster(t, 1)
				f.topic("t", 1)
				f.versions = map[int16]transport.VersionRange{
					kmsg.Metadata.Int16(): {Min: 0, Max: 4}, kmsg.Produce.Int16(): {Min: 3, Max: 3}, kmsg.Fetch.Int16(): {Min: 4, Max: 4}, kmsg.ListOffsets.Int16(): {Min: 1, Max: 1},
					kmsg.InitProducerID.Int16(): {Min: 0, Max: 0},
				}
				f.hook = func(_ int32, req kmsg.Request) fakeAction {
					if r, ok := req.(*kmsg.ApiVersionsRequest); ok && r.Version > 0 {
						if act.code != 0 {
							r.Version = 0 // the response has version 0
						}
						return act
					}
					return fakeAction{}
				}
				c := f.connect()
				p, err := c.NewProducer(ProducerConfig{})
				require.NoError(t, err)
				require.NoError(t, p.SendSync(context.Background(), &Record{Topic: "t", Value: []byte("v")}))
				k, err := c.NewConsumer(ConsumerConfig{Topics: []string{"t"}})
				require.NoError(t, err)
				require.Equal(t, []string{"v"}, take(t, k, 1))
				_, err = c.ListGroups(context.Background())
				require.ErrorIs(t, err, ErrVersion)
			})
		})
	}
}

// TestMetadataHedge checks that the client soon asks the next broker when one does not respond.
func TestMetadataHedge(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		f.topic("t", 3)
		f.hook = func(id int32, req kmsg.Request) fakeAction {
			_, ok := req.(*kmsg.MetadataRequest)
			return fakeAction{silent: ok && id < 3}
		}
		begin := time.Now()
		f.connect()
		require.Less(t, time.Since(begin), 600*time.Millisecond) // 200 ms for each silent broker
	})
}

// The race detector reports it if Close waits for a consumer's goroutines before they are counted.
func TestClientClosesAConsumerThatIsStarting(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		cluster := startTestCluster(ctx, t, ClusterConfig{Brokers: 1, Servers: 1})
		for range 100 {
			client, err := cluster.Connect(ctx)
			require.NoError(t, err)
			go client.Close()

			var consumers []*Consumer
			for range 5 {
				consumer, err := client.NewConsumer(ConsumerConfig{Topics: []string{"t"}})
				if err != nil {
					require.ErrorIs(t, err, ErrClosed)
					break
				}
				consumers = append(consumers, consumer)
			}

			<-client.closing.done
			for _, consumer := range consumers {
				require.Error(t, consumer.ctx.Err())
			}
		}
	})
}

// TestClientClose checks that Close ends the calls in progress.
func TestClientClose(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("t", 1)
		c := f.connect()
		p, err := c.NewProducer(ProducerConfig{})
		require.NoError(t, err)
		k, err := c.NewConsumer(ConsumerConfig{Topics: []string{"t"}})
		require.NoError(t, err)
		f.with(func() {
			f.hook = func(_ int32, req kmsg.Request) fakeAction {
				return fakeAction{silent: req.Key() != kmsg.ApiVersions.Int16()}
			}
		})
		errs := make(chan error, 3)
		go func() { errs <- p.SendSync(context.Background(), &Record{Topic: "t"}) }()
		go func() {
			for _, err := range k.Records(context.Background()) {
				errs <- err
			}
		}()
		go func() {
			_, err := c.Topics(context.Background())
			errs <- err
		}()
		synctest.Wait()
		require.NoError(t, c.Close())
		for range 3 {
			require.ErrorIs(t, <-errs, ErrClosed)
		}
		require.NoError(t, c.Close())
		_, err = c.NewProducer(ProducerConfig{})
		require.ErrorIs(t, err, ErrClosed)
		_, err = c.NewConsumer(ConsumerConfig{Topics: []string{"t"}})
		require.ErrorIs(t, err, ErrClosed)
		_, err = c.Topics(context.Background())
		require.ErrorIs(t, err, ErrClosed)
		require.NoError(t, p.Close())
		require.NoError(t, k.Close())
	})
}

// FuzzGroupMetadata decodes arbitrary bytes as a member's subscription and assignment. Nothing may panic.
func FuzzGroupMetadata(f *testing.F) {
	f.Add(encodeSubscription([]string{"t"}, []TopicPartition{{"t", 1}}))
	f.Add(encodeAssignment([]TopicPartition{{"t", 1}}))
	f.Fuzz(func(_ *testing.T, b []byte) {
		_, _ = decodeAssignment(b)
		_, _ = decodeMember(&kmsg.JoinGroupResponseMember{ProtocolMetadata: b})
	})
}

func TestErrors(t *testing.T) {
	require.Equal(t, "NOT_LEADER_OR_FOLLOWER", ErrNotLeaderOrFollower.Error())
	require.EqualValues(t, 6, ErrNotLeaderOrFollower.Code())
	require.True(t, ErrNotLeaderOrFollower.Retriable())
	require.False(t, ErrTopicAlreadyExists.Retriable())
	require.Equal(t, "UNKNOWN_ERROR_CODE_999", Error(999).Error())
	require.NoError(t, codeError(0))
	err := unknownOutcome(&OpError{Op: "produce to", Subject: "t/1", Err: ErrRequestTimedOut, Detail: "no replica"})
	require.ErrorIs(t, err, ErrUnknownOutcome)
	require.ErrorIs(t, err, ErrRequestTimedOut)
	op, ok := errors.AsType[*OpError](err)
	require.True(t, ok)
	require.Equal(t, "mq: produce to t/1: REQUEST_TIMED_OUT (no replica)", op.Error())
	require.Equal(t, err, unknownOutcome(err))
	require.NoError(t, unknownOutcome(nil))
}

func TestRecordHeader(t *testing.T) {
	r := &Record{Headers: []Header{{"a", []byte("1")}, {"b", nil}, {"a", []byte("2")}}}
	v, ok := r.Header("a")
	require.True(t, ok)
	require.Equal(t, "2", string(v))
	v, ok = r.Header("b")
	require.True(t, ok)
	require.Nil(t, v)
	_, ok = r.Header("c")
	require.False(t, ok)
}
