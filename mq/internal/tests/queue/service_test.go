//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// service is a process that receives from some queues, and is started again whenever it has crashed. Its jobs take as
// long as their values say. A job whose ID begins with "poison" then ends the process, and one with "fails" fails.
type service struct {
	*harness.QueueTest
	log     harness.Lines
	configs []mq.QueueConfig
	// embedsBroker says that the broker ends with the process. Otherwise the process is a worker on workerHost.
	embedsBroker bool
	network      *zk.MemoryNetwork
	disk         *vfs.Mem

	queues   map[string]*mq.Queue
	life     context.Context
	endLife  context.CancelFunc
	poisoned chan struct{}

	mu     sync.Mutex
	starts map[string][]time.Time
	done   map[string]bool
}

const workerHost = "worker"

// withService runs a test on a service that embeds its broker.
func withService(t *testing.T, configs []mq.QueueConfig, test func(*service)) {
	(&service{configs: configs, embedsBroker: true}).run(t, test)
}

// withWorker runs a test on a service whose broker runs elsewhere.
func withWorker(t *testing.T, configs []mq.QueueConfig, test func(*service)) {
	(&service{configs: configs}).run(t, test)
}

// jobQueues returns the configurations of job queues with some handlers each.
func jobQueues(handlers int, names ...string) (configs []mq.QueueConfig) {
	for _, name := range names {
		cfg := mq.JobQueue(name)
		cfg.Concurrency = handlers
		configs = append(configs, cfg)
	}
	return configs
}

func (s *service) run(t *testing.T, test func(*service)) {
	harness.InBubble(t, 6*time.Hour, func(ctx context.Context, t *testing.T) {
		s.QueueTest = &harness.QueueTest{T: t, Ctx: ctx}
		s.network = zk.NewMemoryNetwork()
		s.disk = vfs.NewMem()
		s.starts = map[string][]time.Time{}
		s.done = map[string]bool{}
		s.start()
		defer s.kill()
		test(s)
	})
}

func (s *service) start() {
	if s.embedsBroker || s.Cluster == nil {
		s.Cluster = harness.StartCluster(s.Ctx, s.T, mq.ClusterConfig{
			Brokers: 1, Servers: 1, DataDir: "/data", FS: s.disk, Network: s.network, Logger: s.log.Logger(),
		})
	}
	var err error
	s.Client, err = mq.Connect(s.Ctx, mq.ClientConfig{Seeds: s.Cluster.Addrs(), Network: s.network.Host(workerHost), Logger: s.log.Logger()})
	require.NoError(s, err)

	life, endLife := context.WithCancel(s.Ctx)
	poisoned := make(chan struct{}, 100)
	s.life, s.endLife = life, endLife
	s.poisoned = poisoned
	s.queues = map[string]*mq.Queue{}
	for _, cfg := range s.configs {
		q := s.Queue(cfg)
		s.queues[cfg.Name] = q
		go q.Receive(life, func(ctx context.Context, m *mq.Message) error { return s.handle(ctx, m, poisoned) })
	}
}

func (s *service) handle(ctx context.Context, m *mq.Message, poisoned chan<- struct{}) error {
	s.mu.Lock()
	s.starts[m.ID] = append(s.starts[m.ID], time.Now())
	s.mu.Unlock()
	takes, _ := time.ParseDuration(string(m.Value))
	if err := retry.Sleep(ctx, takes); err != nil {
		return err
	}

	if strings.HasPrefix(m.ID, "poison") {
		poisoned <- struct{}{}
		return hang(ctx, m)
	}
	if strings.HasPrefix(m.ID, "fails") {
		return errors.New("the host is down")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.done[m.ID] = true
	return nil
}

// kill ends the process, so that neither a disk nor a broker hears its last words.
func (s *service) kill() {
	s.network.Partition(workerHost, "mq-1")
	if s.embedsBroker {
		s.disk = s.disk.CrashClone(rand.New(rand.NewPCG(1, 1)))
		_ = s.Cluster.Close()
	}
	s.breakConnections()
	s.endLife()
	_ = s.Client.Close()
	s.network.Heal()
}

func (s *service) breakConnections() { s.network.Reset(workerHost, "mq-1") }

func (s *service) crash() {
	s.kill()
	s.start()
}

// live lets time pass, in which poison may crash the process.
func (s *service) live(d time.Duration) {
	for end := time.After(d); ; {
		select {
		case <-s.poisoned:
			s.crash()
		case <-end:
			return
		}
	}
}

// liveUntilEmpty lets the queues finish their jobs, and returns the IDs of the dead letters.
func (s *service) liveUntilEmpty() (dead []string) {
	for _, cfg := range s.configs {
		for s.InfoOf(s.queues[cfg.Name]).Unfinished() > 0 {
			s.live(10 * time.Second)
		}
		if cfg.DeadLetters == "" {
			continue
		}
		for m, err := range s.queues[cfg.Name].DeadLetters(s.Ctx) {
			require.NoError(s, err)
			dead = append(dead, m.ID)
		}
	}
	return dead
}

// send sends n jobs, whose IDs are the prefix and a number from 0.
func (s *service) send(queue, prefix string, n int, takes time.Duration) {
	var jobs []*mq.Message
	for i := range n {
		jobs = append(jobs, &mq.Message{ID: fmt.Sprint(prefix, i), Value: []byte(takes.String())})
	}
	require.NoError(s, s.queues[queue].Send(s.Ctx, jobs...))
}

// requireNewJobRuns sends a quick job, and requires that it is done within some virtual time.
func (s *service) requireNewJobRuns(queue string, within time.Duration) {
	s.Helper()
	prefix := fmt.Sprint("quick", time.Now().UnixNano(), "-")
	s.send(queue, prefix, 1, 0)
	s.live(within)
	require.Equal(s, 1, s.countDone(prefix), "a new job in %s waits", queue)
}

func (s *service) countDone(prefix string) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id := range s.done {
		n += harness.Btoi(strings.HasPrefix(id, prefix))
	}
	return n
}

func (s *service) startsOf(id string) []time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.starts[id]
}
