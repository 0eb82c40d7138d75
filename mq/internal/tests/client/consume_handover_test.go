//go:build integration

package client_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

// Handle commits before a partition moves to a new member, and when its consumer is closed under it.
func TestHandleCommitsBeforeItGivesUpPartitions(t *testing.T) {
	for name, protocol := range protocols {
		inBubble(t, name, func(t *testing.T) {
			closeAtEnd := func(ctx context.Context, w *worker) error {
				consumer, err := w.client.NewConsumer(w.memberConfig())
				if err != nil {
					return err
				}
				context.AfterFunc(ctx, func() { _ = consumer.Close() })
				return consumer.Handle(t.Context(), mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
					w.work(r.Key)
					return nil
				})
			}

			s := startService(t, way{run: closeAtEnd, protocol: protocol}, mq.ClusterConfig{Brokers: 1})
			s.send(800)
			s.startWorker()
			for i := range 4 {
				testwait.Sleep(1300 * time.Millisecond)
				s.startWorker()
				testwait.Sleep(2400 * time.Millisecond)
				s.stopWorker(0, i%2 == 0)
			}
			s.requireEachOnce()
		})
	}
}

// A record that fails while its partition is being revoked is not covered by the last commit.
func TestRecordThatFailsDuringARebalanceComesAgain(t *testing.T) {
	loops := map[string]func(ctx context.Context, c *mq.Consumer, try func(*mq.Record) error){
		"Handle": func(ctx context.Context, c *mq.Consumer, try func(*mq.Record) error) {
			_ = c.Handle(ctx, mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error { return try(r) })
		},
		"Rewind": func(ctx context.Context, c *mq.Consumer, try func(*mq.Record) error) {
			for r, err := range c.Records(ctx) {
				if err == nil && try(r) != nil {
					_ = c.Rewind(r)
				}
			}
		},
	}

	for name, loop := range loops {
		inBubble(t, name, func(t *testing.T) {
			s := startService(t, way{run: handle, protocol: mq.GroupProtocolClassic}, mq.ClusterConfig{Brokers: 1})
			s.send(10)
			first, err := s.admin.NewConsumer(mq.ConsumerConfig{
				Group: group, Topics: []string{input}, GroupProtocol: mq.GroupProtocolClassic, AutoCommitInterval: time.Hour,
			})
			require.NoError(t, err)

			var running sync.WaitGroup
			running.Go(func() {
				loop(t.Context(), first, func(*mq.Record) error {
					testwait.Sleep(5 * time.Second)
					return errors.New("failed")
				})
			})
			testwait.Sleep(time.Second)
			s.startWorker()
			testwait.Sleep(6 * time.Second)
			require.NoError(t, first.Close())
			running.Wait()
			s.requireEachOnce()
		})
	}
}
