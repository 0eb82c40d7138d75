//go:build integration

package server_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// steadyJobs is a queue whose handlers keep up with one sender, on a disk whose syncs take 1 ms.
type steadyJobs struct {
	*bus
	disk    *vfs.Mem
	queue   *mq.Queue
	syncs   atomic.Int64
	handled chan struct{}
}

func startSteadyJobs(t *testing.T, cfg mq.QueueConfig) *steadyJobs {
	s := &steadyJobs{disk: vfs.NewMem(), handled: make(chan struct{}, 1)}
	s.bus = startBus(t, realDisk{vfs.Inject(s.disk, func(op vfs.Op) error {
		if op.Kind == vfs.OpSync {
			s.syncs.Add(1)
			testwait.Sleep(time.Millisecond)
		}
		return nil
	})}, "data")

	var err error
	s.queue, err = s.client.NewQueue(cfg)
	require.NoError(t, err)
	go func() {
		_ = s.queue.Receive(s.ctx, func(context.Context, *mq.Message) error {
			s.handled <- struct{}{}
			return nil
		})
	}()
	s.run(110) // the receiver learns that its handlers are quick
	return s
}

// run sends jobs, each after the last was handled, and returns the number of syncs.
func (s *steadyJobs) run(jobs int) int {
	s.syncs.Store(0)
	for range jobs {
		require.NoError(s, s.queue.Send(s.ctx, &mq.Message{Key: []byte("key")}))
		<-s.handled
	}
	return int(s.syncs.Load())
}

func TestSyncsOfSteadyJobs(t *testing.T) {
	const jobs = 200
	for name, c := range map[string]struct {
		change func(*mq.QueueConfig)
		shares bool
	}{
		"one handler":    {func(*mq.QueueConfig) {}, true},
		"16 handlers":    {func(cfg *mq.QueueConfig) { cfg.Concurrency = 16 }, true},
		"OrderByKey":     {func(cfg *mq.QueueConfig) { cfg.OrderByKey = true }, false},
		"InFlightMax":    {func(cfg *mq.QueueConfig) { cfg.InFlightMax = 100 }, false},
		"IgnoreSuspects": {func(cfg *mq.QueueConfig) { cfg.IgnoreSuspects = true }, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cfg := mq.JobQueue("orders")
				c.change(&cfg)
				syncs := startSteadyJobs(t, cfg).run(jobs)
				t.Log(syncs, "syncs for", jobs, "jobs")
				if c.shares {
					require.Less(t, syncs, jobs*11/10)
				} else {
					require.Greater(t, syncs, jobs*14/10)
				}
			})
		})
	}
}

func TestHeldAcceptsAreSaved(t *testing.T) {
	for name, end := range map[string]func(*steadyJobs){
		"after the delay":       func(*steadyJobs) { testwait.Sleep(55 * time.Millisecond) },
		"by Close":              func(s *steadyJobs) { require.NoError(s, s.queue.Close()) },
		"by the client's Close": func(s *steadyJobs) { require.NoError(s, s.client.Close()) },
		"by Shutdown":           func(s *steadyJobs) { require.NoError(s, s.client.Shutdown(s.ctx)) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cfg := mq.JobQueue("orders")
				s := startSteadyJobs(t, cfg)
				synctest.Wait()
				end(s)

				b := startBus(t, realDisk{s.disk.Clone()}, "data")
				cfg.WaitMax = 10 * time.Second
				queue, err := b.client.NewQueue(cfg)
				require.NoError(t, err)
				for _, err = range queue.Messages(b.ctx) {
					break
				}
				require.ErrorIs(t, err, mq.ErrNoMessage)
			})
		})
	}
}
