package api

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

// sessionConsumer fetches in a session.
type sessionConsumer struct {
	t         *testing.T
	c         net.Conn
	id, epoch int32
}

// fetch names the first n partitions at offset 0, and returns the partitions of the response.
func (s *sessionConsumer) fetch(wait time.Duration, n int32) (partitions []int32) {
	topic := kmsg.FetchRequestTopic{Topic: "t"}
	for i := range n {
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition = i
		p.PartitionMaxBytes = 100
		topic.Partitions = append(topic.Partitions, p)
	}
	req := kmsg.NewPtrFetchRequest()
	req.Version = 12
	req.MinBytes = 1
	req.MaxWaitMillis = int32(wait.Milliseconds())
	req.SessionID, req.SessionEpoch = s.id, s.epoch
	req.Topics = []kmsg.FetchRequestTopic{topic}

	resp := exchange(s.t, s.c, req).(*kmsg.FetchResponse)
	require.Zero(s.t, resp.ErrorCode)
	s.id = resp.SessionID
	s.epoch++
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			partitions = append(partitions, p.Partition)
		}
	}
	return partitions
}

// Partition 3 gets a record without a wake-up, which shows whether the broker reads it.
func TestSessionReadsQuietPartitionsOnlyNowAndThen(t *testing.T) {
	for name, story := range map[string]func(*sessionConsumer, *tailing){
		"not for another's record": func(s *sessionConsumer, f *tailing) {
			time.AfterFunc(time.Second, f.logs[5].grow)
			require.Equal(s.t, []int32{5}, s.fetch(2*FullReadPeriod, 0))
		},
		"if a request names them": func(s *sessionConsumer, _ *tailing) {
			require.Equal(s.t, []int32{3}, s.fetch(0, 4))
		},
		"at the end of a poll": func(s *sessionConsumer, _ *tailing) {
			require.Empty(s.t, s.fetch(FullReadPeriod-time.Second, 0))
			require.Equal(s.t, []int32{3}, s.fetch(time.Second, 0))
		},
		"at a request": func(s *sessionConsumer, _ *tailing) {
			testwait.Sleep(FullReadPeriod)
			require.Equal(s.t, []int32{3}, s.fetch(0, 0))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server, dial, _ := startServer(t, nil)
				f := &tailing{t: t}
				server.backend.Logs = f
				s := &sessionConsumer{t: t, c: dial()}
				require.Len(t, s.fetch(0, 10), 10)
				f.logs[3].end++
				story(s, f)
				require.NoError(t, s.c.Close())
				require.Zero(t, f.watches())
			})
		})
	}
}

func TestConsumersSessionsLeaveHalfOfTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server, dial, _ := startServer(t, nil)
		fifth := int32(server.cfg.QueuedBytesMax / 5 / sessionPartBytes)
		begin := func() *sessionConsumer {
			s := &sessionConsumer{t: t, c: dial()}
			require.Len(t, s.fetch(0, fifth), int(fifth))
			return s
		}
		first := begin()
		require.NotZero(t, begin().id)
		require.Zero(t, begin().id, "served without a session")
		require.NotEmpty(t, first.fetch(0, 0), "no session is evicted")
		require.True(t, server.parkingBudget.tryTake(server.cfg.QueuedBytesMax/2), "what followers may take")

		require.NoError(t, first.c.Close())
		synctest.Wait()
		require.NotZero(t, begin().id)
	})
}
