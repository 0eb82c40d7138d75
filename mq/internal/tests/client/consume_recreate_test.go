//go:build integration

package client_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// commitsByName limits brokers to the requests for offsets that Apache Kafka 4.0 has.
func commitsByName() mq.ClusterConfig {
	return mqtest.MaxVersions(func(key int16) (int16, bool) {
		switch kmsg.Key(key) {
		case kmsg.OffsetCommit, kmsg.OffsetFetch:
			return 9, true
		case kmsg.TxnOffsetCommit:
			return 5, true
		}
		return 100, true
	})
}

// recreateInput replaces the input, after a gap, by one with n records.
func (s *service) recreateInput(gap time.Duration, n int) {
	require.NoError(s.t, s.admin.DeleteTopics(s.t.Context(), input))
	testwait.Sleep(gap)
	s.createInput(s.partitions)
	s.send(n)
}

// recreateUnderWorkers replaces the input while the workers have so much of it buffered that they do not fetch.
func (s *service) recreateUnderWorkers(gap time.Duration) {
	s.startWorker()
	if !s.way.alone {
		s.startWorker()
	}
	testwait.Sleep(3 * time.Second)
	for range 2 {
		s.send(120)
		testwait.Sleep(600 * time.Millisecond)
	}
	s.recreateInput(gap, 300)
}

// No position in a deleted topic counts for its successor (R28): neither for the workers that have it, nor for those
// that replace them.
func TestRecreatedTopic(t *testing.T) {
	for _, w := range allWays() {
		inBubble(t, w.name, func(t *testing.T) {
			s := startService(t, w, mq.ClusterConfig{Brokers: 1})
			s.recreateUnderWorkers(0)
			s.requireEachOnce()
		})

		if !strings.HasPrefix(w.name, "Handle") && !strings.HasPrefix(w.name, "Process") {
			continue
		}
		for name, options := range map[string][]mq.ClusterConfig{"by id": nil, "by name": {commitsByName()}} {
			for _, gap := range []time.Duration{0, 3 * time.Second} {
				inBubble(t, fmt.Sprint(w.name, " deployed ", name, " ", gap), func(t *testing.T) {
					s := startService(t, w, mq.ClusterConfig{Brokers: 1}, options...)
					s.recreateUnderWorkers(gap)
					s.stopWorkers()
					s.startWorker()
					s.requireEachOnce()
				})
			}
		}
	}
}

// The topic is replaced after the client has checked its id, while the commit by name is on its way.
func TestRecreationOvertakesACommit(t *testing.T) {
	ways := map[kmsg.Key]way{
		kmsg.OffsetCommit:    {name: "Handle", run: handle},
		kmsg.TxnOffsetCommit: {name: "Process", run: process, transactional: true},
	}
	for key, w := range ways {
		inBubble(t, w.name, func(t *testing.T) {
			s := startService(t, w, mq.ClusterConfig{Brokers: 1}, commitsByName())
			s.startWorker()
			testwait.Sleep(10 * time.Second)
			held := s.Inject(key, mqtest.Fault{Hold: true})
			s.send(20)
			held.Wait(1)

			s.recreateInput(0, 0)
			held.Remove()
			synctest.Wait()
			require.Zero(t, s.offsets(group))

			s.stopWorkers()
			s.send(40)
			s.startWorker()
			s.requireEachOnce()
		})
	}
}

// A record of the deleted topic that fails does not make Handle seek to its offset in the new topic.
func TestRetryStaysInItsTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		held := make(chan struct{})
		recreated := make(chan struct{})
		failOnce := func(ctx context.Context, w *worker) error {
			consumer, err := w.client.NewConsumer(mq.ConsumerConfig{Topics: []string{input}})
			if err != nil {
				return err
			}
			return consumer.Handle(ctx, mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
				if string(r.Key) != "20" {
					w.work(r.Key)
					return nil
				}
				close(held)
				<-recreated
				return errors.New("failed")
			})
		}

		s := startService(t, way{run: failOnce}, mq.ClusterConfig{Brokers: 1})
		s.send(20)
		s.startWorker()
		<-held
		s.recreateInput(0, 60)
		testwait.Sleep(5 * time.Second) // the consumer starts over
		close(recreated)
		s.requireEachOnce()
	})
}

// The coordinator never hears of the deletion: it is down meanwhile, and then all brokers lose their power.
func TestRecreationThatTheCoordinatorMisses(t *testing.T) {
	for _, w := range []way{{name: "Handle", run: handle}, {name: "by name", run: handle}, {name: "Process", run: process, transactional: true}} {
		inBubble(t, w.name, func(t *testing.T) {
			s := startService(t, w, mq.ClusterConfig{Brokers: 2, Broker: mq.Config{OffsetsTopicReplicationFactor: 1}})
			coordinator := s.Coordinator(group)
			other := 3 - coordinator
			replaceInput := func(n int) {
				require.NoError(t, s.admin.DeleteTopics(t.Context(), input))
				require.NoError(t, s.admin.CreateTopic(t.Context(), mq.TopicSpec{Name: input, Assignment: [][]int32{{other}}}))
				s.keys = nil
				s.send(n)
			}
			replaceInput(20)
			s.startWorker()
			s.requireEachOnce()
			require.EqualValues(t, 20, s.offsets(group))

			byName := map[mq.TopicPartition]mq.CommittedOffset{{Topic: input}: {Offset: 20}}
			if w.name == "by name" {
				require.NoError(t, s.admin.CommitOffsets(t.Context(), group, byName))
			}

			s.Stop(coordinator)
			replaceInput(30)
			testwait.Sleep(time.Minute)
			s.config.FS = s.config.FS.(*vfs.Mem).CrashClone(rand.New(rand.NewPCG(1, 1)))
			s.switchOffFor(time.Second)

			require.Zero(t, s.offsets(group))
			s.startWorker()
			s.requireEachOnce()
		})
	}
}
