//go:build integration

package client_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

const (
	input, output = "in", "out"
	group         = "workers"
	day           = 24 * time.Hour
	// workTime is how long a worker takes for a record.
	workTime = 30 * time.Millisecond
)

// tally counts how often each key was consumed.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

func newTally() *tally { return &tally{counts: map[string]int{}} }

func (y *tally) add(key []byte) {
	y.mu.Lock()
	defer y.mu.Unlock()
	y.counts[string(key)]++
}

func (y *tally) missing(keys []string) []string {
	y.mu.Lock()
	defer y.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return y.counts[key] > 0 })
}

func (y *tally) repeated() []string {
	y.mu.Lock()
	defer y.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(y.counts)), func(key string) bool { return y.counts[key] == 1 })
}

// worker is one process of a service.
type worker struct {
	client     *mq.Client
	protocol   mq.GroupProtocol
	partitions int // of the input, at the worker's start
	consumed   *tally
	cancel     context.CancelFunc
	ended      chan struct{}
	stopping   atomic.Bool
	// commitsAfterLoop means that the worker needs its client after its loop, for which Client.Shutdown does not wait.
	commitsAfterLoop atomic.Bool
}

func (w *worker) work(key []byte) {
	testwait.Sleep(workTime)
	w.consumed.add(key)
}

// service is a cluster with workers that consume in one way.
type service struct {
	*mqtest.Cluster
	t       *testing.T
	way     way
	config  mq.ClusterConfig
	options []mq.ClusterConfig
	admin   *mq.Client

	partitions int
	lastKey    int
	keys       []string // of the records in the input
	consumed   *tally   // by all workers, unless the way is a broadcast
	workers    []*worker
}

// startService starts a cluster with an input of two partitions, and no worker.
func startService(t *testing.T, w way, config mq.ClusterConfig, options ...mq.ClusterConfig) *service {
	config.Servers = 1
	config.DataDir = "bus"
	config.FS = vfs.NewMem()
	s := &service{t: t, way: w, config: config, options: options, consumed: newTally()}
	s.switchOn()
	s.createInput(2)
	require.NoError(t, s.admin.CreateTopic(t.Context(), mq.TopicSpec{Name: output, Partitions: 1, Configs: map[string]string{"retention.ms": "-1"}}))
	return s
}

func (s *service) switchOn() {
	s.Cluster = mqtest.Start(s.t, append([]mq.ClusterConfig{s.config}, s.options...)...)
	s.admin = s.Connect()
}

// switchOffFor stops the workers and the cluster, and starts the cluster again after a while.
func (s *service) switchOffFor(d time.Duration) {
	s.stopWorkers()
	require.NoError(s.t, s.admin.Close())
	require.NoError(s.t, s.Shutdown(s.t.Context()))
	testwait.Sleep(d)
	s.switchOn()
}

func (s *service) createInput(partitions int) {
	configs := map[string]string{"retention.ms": "-1"}
	if s.way.broadcast {
		configs["cleanup.policy"] = "compact" // as a table needs it
	}
	require.NoError(s.t, s.admin.CreateTopic(s.t.Context(), mq.TopicSpec{Name: input, Partitions: partitions, Configs: configs}))
	s.partitions = partitions
	s.keys = nil
}

// send adds n records with new keys to the input. It takes a new client, which knows all partitions.
func (s *service) send(n int) {
	var records []*mq.Record
	for range n {
		s.lastKey++
		key := fmt.Sprint(s.lastKey)
		s.keys = append(s.keys, key)
		records = append(records, &mq.Record{Topic: input, Key: []byte(key), Value: []byte(key)})
	}

	client := s.Connect()
	defer client.Close()
	producer, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(s.t, err)
	require.NoError(s.t, producer.SendSync(s.t.Context(), records...))
}

func (s *service) startWorker() {
	ctx, cancel := context.WithCancel(s.t.Context())
	w := &worker{client: s.Connect(), protocol: s.way.protocol, partitions: s.partitions, consumed: s.consumed, cancel: cancel, ended: make(chan struct{})}
	if s.way.broadcast {
		w.consumed = newTally()
	}
	s.workers = append(s.workers, w)
	s.t.Cleanup(func() { <-w.ended })

	go func() {
		defer close(w.ended)
		err := s.way.run(ctx, w)
		orderly := err == nil || errors.Is(err, context.Canceled) || errors.Is(err, mq.ErrClosed)
		if s.t.Context().Err() == nil && (!w.stopping.Load() || !orderly) {
			s.t.Errorf("a worker has ended: %v", err)
		}
	}()
	synctest.Wait()
}

// stopWorker shuts a worker's client down. With byContext it first ends the worker's loop.
func (s *service) stopWorker(i int, byContext bool) {
	w := s.workers[i]
	s.workers = slices.Delete(s.workers, i, i+1)
	w.stopping.Store(true)
	if byContext || w.commitsAfterLoop.Load() {
		w.cancel()
		<-w.ended
	}

	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	require.NoError(s.t, w.client.Shutdown(ctx))
	<-w.ended
	if s.way.broadcast {
		require.Empty(s.t, w.consumed.repeated(), "repeated records")
	}
}

func (s *service) stopWorkers() {
	for len(s.workers) > 0 {
		s.stopWorker(0, false)
	}
}

// requireEachOnce waits until the workers have consumed the input, stops them, and checks that no record came twice.
func (s *service) requireEachOnce() {
	s.t.Helper()
	for _, w := range s.workers {
		testwait.Holds(10*time.Minute, func() bool { return len(w.consumed.missing(s.keys)) == 0 })
		require.Empty(s.t, w.consumed.missing(s.keys), "skipped records")
	}
	testwait.Sleep(5 * time.Second) // the time for a repeat to show
	s.stopWorkers()

	result := s.consumed
	if s.way.transactional {
		result = s.readOutput()
		require.Empty(s.t, result.missing(s.keys), "records without output")
	}
	require.Empty(s.t, result.repeated(), "repeated records")
}

func (s *service) readOutput() *tally {
	consumer, err := s.admin.NewConsumer(mq.ConsumerConfig{Topics: []string{output}, Isolation: mq.ReadCommitted})
	require.NoError(s.t, err)
	defer consumer.Close()

	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
	defer cancel()
	copied := newTally()
	for r, err := range consumer.Records(ctx) {
		require.NoError(s.t, err)
		copied.add(r.Key)
	}
	return copied
}

// offsets returns the sum of a group's committed offsets.
func (s *service) offsets(group string) (sum int64) {
	committed, err := s.admin.CommittedOffsets(s.t.Context(), group)
	require.NoError(s.t, err)
	for _, o := range committed {
		sum += o.Offset
	}
	return sum
}
