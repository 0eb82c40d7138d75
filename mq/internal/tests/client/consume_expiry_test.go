//go:build integration

package client_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// consume sends n records, and runs a worker until it has consumed them.
func (s *service) consume(n int) {
	s.t.Helper()
	s.send(n)
	s.startWorker()
	s.requireEachOnce()
}

// runAfter switches the bus off for a pause, and then runs it for long enough to check for expiry.
func (s *service) runAfter(pause time.Duration) {
	s.switchOffFor(pause)
	testwait.Sleep(20 * time.Second)
}

var keepsOffsetsForAWeek = mq.ClusterConfig{Brokers: 1, Broker: mq.Config{OffsetsRetention: 7 * day}}

func TestOffsetsStayOnADisk(t *testing.T) {
	for _, w := range allWays() {
		if w.broadcast {
			continue
		}
		inBubble(t, w.name, func(t *testing.T) {
			s := startService(t, w, mq.ClusterConfig{Brokers: 1})
			s.consume(5)
			s.runAfter(30 * day)
			s.runAfter(2 * day) // beyond the grace period
			s.consume(5)
		})
	}
}

// Workers that were switched off with the bus have a day after its start to come back, however often it restarts.
func TestWorkersHaveADayToComeBack(t *testing.T) {
	for _, w := range allWays() {
		if w.broadcast {
			continue
		}
		inBubble(t, w.name, func(t *testing.T) {
			s := startService(t, w, keepsOffsetsForAWeek)
			s.consume(5)
			for _, holiday := range []time.Duration{8 * day, 7*day - time.Hour} {
				s.runAfter(holiday)
				s.runAfter(23 * time.Hour)
				s.consume(0)
			}

			s.runAfter(8 * day) // a brief start in the middle of a holiday
			s.runAfter(8 * day)
			s.consume(5)
		})
	}
}

func TestAbandonedGroupsExpire(t *testing.T) {
	for name, protocol := range protocols {
		inBubble(t, name, func(t *testing.T) {
			s := startService(t, way{run: handle, protocol: protocol}, keepsOffsetsForAWeek)
			s.consume(5)
			for range 13 {
				s.runAfter(12 * time.Hour)
			}
			require.EqualValues(t, 5, s.offsets(group))
			for range 3 {
				s.runAfter(12 * time.Hour)
			}
			require.Zero(t, s.offsets(group), "in a service that restarts twice a day")
		})
	}

	inBubble(t, "running", func(t *testing.T) {
		s := startService(t, way{run: handle}, keepsOffsetsForAWeek)
		s.consume(5)
		s.switchOffFor(8 * day)
		testwait.Sleep(23 * time.Hour)
		require.EqualValues(t, 5, s.offsets(group))
		testwait.Sleep(2 * time.Hour)
		require.Zero(t, s.offsets(group))
	})
}

// quietTime is longer than all that forgetfulBroker keeps.
const quietTime = time.Minute

func forgetfulBroker() mq.ClusterConfig {
	return mq.ClusterConfig{Brokers: 1, Broker: mq.Config{
		TxnIDExpiration: 20 * time.Second, OffsetsRetention: 20 * time.Second,
		Properties: map[string]string{
			"producer.id.expiration.ms": "20000", "producer.id.expiration.check.interval.ms": "5000", "offsets.retention.check.interval.ms": "5000",
		},
	}}
}

// Workers that have waited for their input for long neither fail nor repeat their work.
func TestWorkersAfterAQuietTime(t *testing.T) {
	for _, w := range allWays() {
		inBubble(t, w.name, func(t *testing.T) {
			s := startService(t, w, forgetfulBroker())
			s.startWorker()
			s.send(5)
			testwait.Sleep(quietTime)
			s.send(5)
			s.requireEachOnce()
			require.Empty(t, s.consumed.repeated(), "no transaction was aborted")
		})
	}
}

func TestProducersAfterAQuietTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		s := startService(t, way{}, forgetfulBroker())
		newProducer := func(id string) *mq.Producer {
			p, err := s.admin.NewProducer(mq.ProducerConfig{TransactionalID: id})
			require.NoError(t, err)
			return p
		}
		send := func(tx *mq.Transaction) error { return tx.Send(&mq.Record{Topic: output}) }
		idempotent := newProducer("")
		transactional := newProducer("id")

		for range 2 {
			require.NoError(t, idempotent.SendSync(ctx, &mq.Record{Topic: output}))
			require.NoError(t, transactional.Transact(ctx, send))
			testwait.Sleep(quietTime)
		}

		s.Inject(kmsg.InitProducerID, mqtest.Fault{LoseResponse: true})
		require.NoError(t, transactional.Transact(ctx, send), "a repeated renewal does not fence its own producer")

		renewals := s.Inject(kmsg.InitProducerID, mqtest.Fault{Optional: true})
		for range 5 {
			testwait.Sleep(5 * time.Second)
			require.NoError(t, transactional.Transact(ctx, send))
		}
		require.Zero(t, renewals.Hits(), "a busy producer needs no renewal")

		testwait.Sleep(quietTime)
		successor := newProducer("id")
		require.NoError(t, successor.Transact(ctx, send))
		require.ErrorIs(t, transactional.Transact(ctx, send), mq.ErrProducerFenced)
		require.NoError(t, successor.Transact(ctx, send))
		require.Len(t, s.WaitRecords(output, 12), 12)
	})
}
