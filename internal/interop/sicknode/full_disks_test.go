package sicknode

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/results"
	"github.com/vivarium-go/vivarium/mq/table"
)

// TestDisksFillOneAfterAnother fills the disks of all nodes under load, and then kills and deploys the nodes.
func TestDisksFillOneAfterAnother(t *testing.T) {
	if testing.Short() {
		t.Skip("takes two minutes")
	}
	families, err := selectFaults("full")
	require.NoError(t, err)
	inSandbox(t, families, func(r *run, _ [][]fault) { fillAllDisks(r) })
}

func fillAllDisks(r *run) {
	r.startNodes()
	r.await("the nodes' first start", patience, r.notReady)
	r.admin = r.connect()
	load := startLoad(r)
	office := startBackOffice(r)
	r.awaitWhole(patience)

	first, second, third := r.nodes[0], r.nodes[1], r.nodes[2]
	r.logf("the disks fill")
	office.fillUntilNoticed(first)
	r.awaitService(patience)
	office.send("timers", timerDelay)
	office.fillUntilNoticed(second)
	r.fillVolume(third) // it takes no more records, and so notices only at its next start

	office.work("orders", office.order)
	due := r.clock.now() + timerDelay
	r.await("the timers, and the last deliveries of the orders", patience, func() string {
		r.fillUnlessFull(first, second)
		refusals := office.noted(refusedOrders)
		exhausted := len(refusals) == jobsPerQueue && slices.Min(slices.Collect(maps.Values(refusals))) >= deliveriesMax
		return unless(exhausted && r.clock.now() > due, fmt.Sprint("the refusals are ", refusals))
	})

	r.logf("node 1 is killed, and then all are")
	for _, victims := range [][]*node{{first}, r.nodes} {
		killAll(victims)
		for _, n := range victims {
			r.fillVolume(n)
		}
		r.startNodes()
		r.awaitLeaders()
	}

	office.work("exports", office.store.Handler(office.export))
	r.await("the exports", patience, func() string { return unless(len(office.noted("exports")) > 0, "none has run") })

	r.logf("a deploy")
	for _, n := range r.nodes {
		r.restartGracefully(n)
	}
	office.checkWhileFull()

	r.logf("the disks have space again; %d orders have found some before", len(office.noted("orders")))
	for _, n := range r.nodes {
		require.NoError(r.t, os.Remove(n.ballast()))
	}
	r.awaitWhole(2 * patience)
	r.awaitService(2 * patience)
	office.checkLedger()
	load.finish(r)
}

func (n *node) ballast() string { return filepath.Join(n.volume, "ballast") }

// fillVolume lets another program's file take all the space that is free on a node's volume.
func (r *run) fillVolume(n *node) {
	ballast, err := os.OpenFile(n.ballast(), os.O_RDWR|os.O_CREATE, 0o600)
	require.NoError(r.t, err)
	defer ballast.Close()
	info, err := ballast.Stat()
	require.NoError(r.t, err)
	_, err = growToFill(ballast, info.Size())
	require.NoError(r.t, err)
}

// fillUnlessFull fills the volumes of the nodes that report no full disk, and reports whether there was none. A node
// frees some space by itself, as by a compaction.
func (r *run) fillUnlessFull(nodes ...*node) (allFull bool) {
	allFull = true
	for _, n := range nodes {
		if health := n.get("/health"); !strings.Contains(health, "disk is full") && !strings.Contains(health, "a full disk") {
			r.fillVolume(n)
			allFull = false
		}
	}
	return allFull
}

// restartGracefully stops a node as a deploy does, and starts it again on a full disk.
func (r *run) restartGracefully(n *node) {
	began := time.Now()
	n.signal(syscall.SIGTERM)
	require.False(r.t, wait(n.exited, patience), "node %d does not stop", n.id)
	r.logf("node %d has stopped in %.1f s", n.id, time.Since(began).Seconds())
	n.process = nil
	r.fillVolume(n) // a stop gives back the space that logs have allocated ahead
	n.start(r.t)
	r.awaitLeaders()
}

// awaitLeaders waits until all brokers run and each partition has a leader. On full disks no node becomes ready.
func (r *run) awaitLeaders() {
	r.t.Helper()
	r.awaitCall("all brokers and leaders", func(ctx context.Context) error {
		for _, n := range r.nodes {
			if n.mode() == "" {
				return fmt.Errorf("the server of node %d does not serve", n.id)
			}
		}
		cluster, err := r.admin.Cluster(ctx)
		if err != nil || len(cluster.Brokers) < len(r.nodes) {
			return fmt.Errorf("%d brokers run (%v)", len(cluster.Brokers), err)
		}
		topics, err := r.admin.Topics(ctx)
		for _, topic := range topics {
			for _, p := range topic.Partitions {
				if p.Leader < 0 {
					return fmt.Errorf("%s: %+v", topic.Name, p)
				}
			}
		}
		return err
	})
}

const (
	// jobsPerQueue is how many jobs each of the back office's queues gets.
	jobsPerQueue = 5
	// deliveriesMax is that of all queues.
	deliveriesMax = 3
	// refusedOrders is the ledger's entry for the failed deliveries of orders.
	refusedOrders = "refused orders"
	// timerDelay lets the timers come due when at least two disks are full.
	timerDelay = 20 * time.Second
)

// backOffice is a service whose handlers write, with a ledger of the handlers that have succeeded.
type backOffice struct {
	r      *run
	client *mq.Client
	queues map[string]*mq.Queue
	store  *results.Store[int, []byte]
	prices *table.Table[[]byte]

	mu     sync.Mutex
	ledger map[string]map[string]int // by queue and by the job's id
}

var pricesConfig = table.Config[[]byte]{Topic: "prices"}

func startBackOffice(r *run) *backOffice {
	s := &backOffice{r: r, client: r.connect(), queues: map[string]*mq.Queue{}, ledger: map[string]map[string]int{refusedOrders: {}}}
	for _, name := range []string{"orders", "exports", "mails", "receipts", "timers"} {
		cfg := mq.JobQueue(name)
		cfg.DeliveriesMax = deliveriesMax
		cfg.RetryBackoff = time.Second
		cfg.Concurrency = jobsPerQueue
		q, err := s.client.NewQueue(cfg)
		require.NoError(r.t, err)
		r.awaitCall("the queue "+name, q.Declare)
		s.queues[name] = q
		s.ledger[name] = map[string]int{}
	}
	for _, name := range []string{"orders", "exports", "mails"} {
		s.send(name, 0)
	}
	s.work("receipts", s.noting("receipts"))
	s.work("timers", s.noting("timers"))

	var err error
	s.store, err = results.Open[int, []byte](r.ctx, s.client, s.queues["exports"], time.Hour)
	require.NoError(r.t, err)
	s.prices, err = table.Open(r.ctx, s.client, pricesConfig)
	require.NoError(r.t, err)
	require.NoError(r.t, s.prices.Put(r.ctx, "tea", []byte("4")))
	return s
}

func (s *backOffice) send(queue string, delay time.Duration) {
	for i := range jobsPerQueue {
		require.NoError(s.r.t, s.queues[queue].Send(s.r.ctx, &mq.Message{ID: fmt.Sprint(i), Delay: delay}))
	}
}

// fillUntilNoticed fills a node's disk, and uses up the space that its logs have allocated ahead. A write that only its
// leader takes stays at the end of the table's log.
func (s *backOffice) fillUntilNoticed(n *node) {
	s.r.await("a full disk", patience, func() string {
		if s.r.fillUnlessFull(n) {
			return ""
		}
		ctx, cancel := context.WithTimeout(s.r.ctx, probeTimeout)
		defer cancel()
		return fmt.Sprint("the last write: ", s.prices.Put(ctx, "picture", payload(0)))
	})
}

// work receives from a queue until the test ends.
func (s *backOffice) work(queue string, handle func(context.Context, *mq.Message) error) {
	var receiver sync.WaitGroup
	receiver.Go(func() {
		if err := s.queues[queue].Receive(s.r.ctx, handle); err != nil {
			s.r.t.Errorf("the receiver of %s has ended: %v", queue, err)
		}
	})
	s.r.t.Cleanup(receiver.Wait)
}

func (s *backOffice) note(queue, id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ledger[queue][id]++
}

func (s *backOffice) noted(queue string) map[string]int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.ledger[queue])
}

// noting returns a handler that writes nothing.
func (s *backOffice) noting(queue string) func(context.Context, *mq.Message) error {
	return func(_ context.Context, m *mq.Message) error {
		s.note(queue, m.ID)
		return nil
	}
}

func (s *backOffice) order(ctx context.Context, m *mq.Message) error {
	if err := s.queues["receipts"].Send(ctx, &mq.Message{ID: m.ID}); err != nil {
		s.note(refusedOrders, m.ID)
		return err
	}
	s.note("orders", m.ID)
	return nil
}

func (s *backOffice) export(_ context.Context, job *results.Job[int]) ([]byte, error) {
	s.note("exports", job.Message.ID)
	return payload(0), nil
}

// awaitFinished waits until each job of a queue has run, and none is left. No job may be a dead letter.
func (s *backOffice) awaitFinished(queue string) {
	s.r.await("the jobs of "+queue, 2*patience, func() string {
		ctx, cancel := context.WithTimeout(s.r.ctx, probeTimeout)
		defer cancel()
		info, err := s.queues[queue].Info(ctx)
		require.Zero(s.r.t, info.Dead, "dead letters of %s", queue)
		finished := err == nil && info.Ready+info.Locked+info.Retrying == 0 && len(s.noted(queue)) == jobsPerQueue
		return unless(finished, fmt.Sprintf("%v have run: %+v, %v", s.noted(queue), info, err))
	})
}

// checkWhileFull checks what must work without free space.
func (s *backOffice) checkWhileFull() {
	s.work("mails", s.noting("mails"))
	s.awaitFinished("mails")
	s.fillUntilNoticed(s.r.nodes[0])
	s.fillUntilNoticed(s.r.nodes[1])

	ctx, cancel := context.WithTimeout(s.r.ctx, patience)
	defer cancel()
	prices, err := table.Open(ctx, s.r.connect(), pricesConfig)
	require.NoError(s.r.t, err)
	price, err := prices.Get("tea")
	require.NoError(s.r.t, err)
	require.Equal(s.r.t, "4", string(price))
}

// checkLedger checks that each job has succeeded once. Only a receipt may be doubled, by a send of unknown outcome.
func (s *backOffice) checkLedger() {
	for _, queue := range []string{"orders", "receipts", "exports", "timers", "mails"} {
		s.awaitFinished(queue)
		s.r.logf("%s: %v", queue, s.noted(queue))
		for id, runs := range s.noted(queue) {
			require.True(s.r.t, runs == 1 || queue == "receipts", "job %s of %s has succeeded %d times", id, queue, runs)
		}
	}
}
