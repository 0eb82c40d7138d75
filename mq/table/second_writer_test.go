package table_test

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

func TestWriteBesideProcessFailsOrCounts(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		require.NoError(s, s.client.CreateTopic(s.ctx, mq.TopicSpec{Name: "in", Partitions: 1}))
		worker, admin := s.open(), s.open()
		wait := process(s, worker, withLetters, increment)
		testwait.Sleep(time.Second)
		require.NoError(s, admin.Put(s.ctx, "k", 10), "Process has written nothing yet")
		s.input("k")
		require.Equal(s, map[string]int{"k": 11}, s.processed(admin))

		require.ErrorContains(s, admin.Put(s.ctx, "k", 100), "written by Process")
		require.ErrorContains(s, admin.Delete(s.ctx, "k"), "written by Process")
		s.input("k")
		require.Equal(s, map[string]int{"k": 12}, s.processed(admin))

		s.cluster.ProduceRecords(&mq.Record{Topic: "t", Key: []byte("k"), Value: []byte("1000")})
		synctest.Wait()
		s.input("k")
		require.Equal(s, map[string]int{"k": 1001}, s.processed(admin))

		require.NoError(s, worker.Close())
		require.ErrorIs(s, wait(), mq.ErrClosed)
		require.NoError(s, admin.Put(s.ctx, "k", 100))
	})
}

func TestPutDuringTheFirstTransactionCounts(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		require.NoError(s, s.client.CreateTopic(s.ctx, mq.TopicSpec{Name: "in", Partitions: 1}))
		admin := s.open()
		put := sync.OnceValue(func() error { return admin.Put(s.ctx, "k", 100) })
		process(s, s.open(), withLetters, func(_ *mq.Transaction, _ *mq.Record, n *int) error {
			*n++
			return put()
		})
		s.input("k")
		require.Equal(s, map[string]int{"k": 101}, s.processed(admin))
	})
}
