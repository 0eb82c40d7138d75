package table_test

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

const serviceHost = "service"

// connectService returns a client on its own host, whose links the test can slow down.
func (s *stage) connectService() *mq.Client {
	client := must(mq.Connect(s.ctx, mq.ClientConfig{Seeds: s.cluster.Addrs(), Network: s.cluster.Network.Host(serviceHost)}))
	s.Cleanup(func() { _ = client.Close() })
	return client
}

func TestSyncTakesOneRoundTrip(t *testing.T) {
	const roundTrip = 10 * time.Millisecond
	withStage(t, 3, func(s *stage) {
		s.create(6, false)
		for id := range int32(3) {
			s.cluster.Network.Delay(serviceHost, mqtest.Host(id+1), roundTrip/2)
		}
		tb := s.openWith(s.connectService())
		require.NoError(s, tb.Put(s.ctx, "k", 1))

		require.NoError(s, tb.Sync(s.ctx)) // after a pause, the client first checks its list of brokers
		for range 5 {
			began := time.Now()
			require.NoError(s, tb.Sync(s.ctx))
			require.Equal(s, roundTrip, time.Since(began), "in virtual time")
		}
	})
}

func TestConcurrentSyncsShareTheirRequests(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // so that all callers are ready to run when the first asks
	withStage(t, 1, func(s *stage) {
		s.create(1, false)
		tb := s.openWith(s.connectService())
		requests := 0
		s.cluster.Inject(kmsg.ListOffsets, mqtest.Fault{When: func(*mqtest.Request) bool { requests++; return true }})

		const callers = 100
		var calling sync.WaitGroup
		for range callers {
			calling.Go(func() { assert.NoError(s, tb.Sync(s.ctx)) })
		}
		calling.Wait()
		require.Less(s, requests, callers/2)
	})
}

func TestSyncJoinsNoCallThatHasAskedAlready(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.create(1, false)
		s.cluster.Network.Delay(serviceHost, mqtest.Host(1), 50*time.Millisecond)
		tb := s.openWith(s.connectService())
		require.NoError(s, tb.Sync(s.ctx))
		var calling sync.WaitGroup
		defer calling.Wait()
		calling.Go(func() { assert.NoError(s, tb.Sync(s.ctx)) })
		synctest.Sleep(75 * time.Millisecond) // the ends for that call are on their way back

		s.cluster.ProduceRecords(record("k", "1"))
		require.NoError(s, tb.Sync(s.ctx))
		require.Equal(s, 1, must(tb.Get("k")))
	})
}

// The client, which only produces, has not learned of the new leader, and the former leader does not respond.
func TestEndOffsetsWaitForNoFormerLeader(t *testing.T) {
	withStage(t, 3, func(s *stage) {
		s.create(1, false)
		former := s.cluster.WaitLeader("t", 0)
		client := s.connectService()
		require.NoError(s, must(client.NewProducer(mq.ProducerConfig{})).SendSync(s.ctx, record("k", "1")))
		s.cluster.MoveLeader("t", 0, former%3+1)
		s.cluster.ProduceRecords(record("k", "2"))
		held := s.cluster.Inject(kmsg.ListOffsets, mqtest.Fault{Broker: former, Hold: true})
		for id := range int32(3) { // lets the early request arrive before the metadata
			s.cluster.Network.Delay(serviceHost, mqtest.Host(id+1), time.Millisecond)
		}

		began := time.Now()
		require.EqualValues(s, 2, must(client.ListOffsets(s.ctx, "t", mq.OffsetLatest))[0].Offset)
		require.Less(s, time.Since(began), 5*time.Second, "in virtual time")
		held.Remove()
	})
}
