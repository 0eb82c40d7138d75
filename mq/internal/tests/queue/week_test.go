//go:build integration

package queue_test

import (
	"context"
	crand "crypto/rand"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/internal/testtools/testwatch"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

const (
	// The service is switched off for most of each day, since its virtual time is not free.
	night = 24 * time.Hour
	// healthyWaitMax is how long a healthy job may take: a few failovers, and a slow failure ahead of it.
	healthyWaitMax = 90 * time.Second

	payloadBytes = 32 << 10
	segmentBytes = 1 << 20
)

// badWeek is the state of TestBadWeek.
type badWeek struct {
	*weekService
	ledger   *ledger
	manyJobs int // how many jobs wait all week, in each of two queues
}

// Jobs fail, wait, crash and run long, while nodes are killed, deployed and restored, workers keep dying, and
// connections break. The healthy jobs go on (R27).
func TestBadWeek(t *testing.T) {
	if testing.Short() {
		t.Skip("it runs three nodes for over an hour of virtual time")
	}
	for _, seed := range sim.Seeds(t, "1", "1") {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { newBadWeek(t, seed).run() })
		})
	}
}

func newBadWeek(t *testing.T, seed uint64) *badWeek {
	log, mute := testwatch.Logger(t)
	w := &badWeek{
		weekService: &weekService{T: t, rng: rand.New(rand.NewPCG(seed, 0)), log: log, network: zk.NewMemoryNetwork()},
		ledger:      &ledger{cure: time.Now().Add(6 * night), crashed: make(chan *process, 100), jobs: map[string]*job{}},
	}
	w.manyJobs = 21_000
	if sim.Sampled() {
		w.manyJobs = 1000
	}
	for i := range w.disks {
		w.disks[i] = vfs.NewMem()
	}
	w.startWorkers = func(p *process) {
		go w.work(p, "mail")
		go w.work(p, "accounts")
	}
	t.Cleanup(func() {
		mute()
		w.killAll()
	})
	return w
}

func (w *badWeek) run() {
	w.start()
	w.sendBadJobs()

	troubles := [][]func(){
		{w.deploy}, {w.deploy, w.crashLoop}, {w.killOne, w.hotReloads}, {w.killOne}, {w.flapConnections, w.moveLeaders}, {w.sendCrashingJob},
	}
	w.rng.Shuffle(len(troubles), func(i, j int) { troubles[i], troubles[j] = troubles[j], troubles[i] })
	restoreDay := w.rng.IntN(len(troubles))
	for day, trouble := range troubles {
		w.workThrough(trouble)
		if day == len(troubles)-1 {
			w.checkDisk()
		}
		if day == restoreDay {
			w.restoreFromBackup()
		} else {
			w.stop(0, 1, 2)
		}
		testwait.Sleep(night)
		w.start()
	}

	for _, k := range []kind{failing, waiting, postponed, reminder, stuck} {
		for _, j := range w.awaitDone(k, 15*time.Minute) {
			require.False(w, j.done.Before(w.ledger.cure), "%+v", j)
		}
	}
	require.EqualValues(w, 1, w.deadLetters())
}

func queueConfig(name string) mq.QueueConfig {
	cfg := mq.JobQueue(name)
	cfg.Concurrency = 4
	if name == "accounts" {
		cfg.OrderByKey = true
		cfg.DuplicateWindow = time.Minute
	}
	return cfg
}

// withQueue makes a Queue for one use, as a handler of requests might.
func (w *badWeek) withQueue(client *mq.Client, name string, use func(*mq.Queue) error) {
	q, err := client.NewQueue(queueConfig(name))
	if err == nil {
		err = errors.Join(use(q), q.Close())
	}
	if err != nil && !errors.Is(err, mq.ErrClosed) {
		w.Errorf("queue %s: %v", name, err)
	}
}

func (w *badWeek) work(p *process, queue string) {
	w.withQueue(p.client, queue, func(q *mq.Queue) error { return q.Receive(p.life, w.ledger.handler(p)) })
}

func (w *badWeek) send(client *mq.Client, queue string, jobs []*mq.Message) {
	w.withQueue(client, queue, func(q *mq.Queue) error { return q.Send(w.Context(), jobs...) })
}

func (w *badWeek) sendBadJobs() {
	client := w.processes[0].client
	w.send(client, "mail", w.ledger.newJobs(postponed, 1))
	require.NoError(w, client.AlterTopicConfigs(w.Context(), "mail", mq.ConfigChange{Name: "segment.bytes", Value: fmt.Sprint(segmentBytes)}))
	w.send(client, "mail", w.ledger.newJobs(waiting, w.manyJobs))
	w.send(client, "mail", w.ledger.newJobs(failing, 30))
	w.send(client, "accounts", w.ledger.newJobs(reminder, 1))
	w.send(client, "accounts", w.ledger.newJobs(stuck, w.manyJobs))
}

// workThrough sends healthy jobs and runs long ones, while troubles happen.
func (w *badWeek) workThrough(troubles []func()) {
	outside := &process{client: w.connect(outsideHost), life: w.Context()}
	go w.work(outside, "exports")
	w.send(outside.client, "exports", w.ledger.newJobs(long, 3))

	var sender sync.WaitGroup
	sending, stopSending := context.WithCancel(w.Context())
	defer stopSending()
	sender.Go(func() {
		for retry.Sleep(sending, 2*time.Second) == nil {
			large := w.ledger.newJobs(healthy, 1)
			large[0].Value = make([]byte, payloadBytes)
			crand.Read(large[0].Value)
			w.send(outside.client, "mail", large)
			w.send(outside.client, "accounts", w.ledger.newJobs(healthy, 1))
		}
	})

	testwait.Sleep(time.Duration(10_000+w.rng.IntN(30_000)) * time.Millisecond)
	for _, trouble := range troubles {
		trouble()
	}
	for _, j := range w.awaitDone(long, 2*longRun) {
		require.Equal(w, 1, j.starts, "%+v", j)
	}

	stopSending()
	sender.Wait()
	for _, j := range w.awaitDone(healthy, healthyWaitMax) {
		require.Less(w, j.done.Sub(j.sent), healthyWaitMax, "%+v", j)
	}
	require.NoError(w, outside.client.Shutdown(w.Context()))
}

// awaitDone waits until all jobs of a kind are done, and returns them.
func (w *badWeek) awaitDone(k kind, limit time.Duration) []job {
	for deadline := time.Now().Add(limit); ; testwait.Sleep(5 * time.Second) {
		jobs := w.ledger.ofKind(k)
		open := slices.IndexFunc(jobs, func(j job) bool { return j.done.IsZero() })
		if open < 0 {
			return jobs
		}
		require.True(w, time.Now().Before(deadline), "not done: %+v", jobs[open])
	}
}

func (w *badWeek) deploy() {
	for _, i := range w.rng.Perm(len(hosts)) {
		w.stop(i)
		w.start()
	}
}

func (w *badWeek) killOne() {
	w.kill(w.rng.IntN(len(hosts)))
	testwait.Sleep(time.Duration(w.rng.IntN(20)) * time.Second)
	w.start()
}

func (w *badWeek) flapConnections() {
	for range 8 {
		w.breakConnections(outsideHost)
		testwait.Sleep(time.Duration(1000+w.rng.IntN(8000)) * time.Millisecond)
	}
}

func (w *badWeek) crashLoop()  { w.keepKillingWorker(12, 3300*time.Millisecond) }
func (w *badWeek) hotReloads() { w.keepKillingWorker(5, 20*time.Second) }

// keepKillingWorker runs a worker that never lives long enough for a report, and then one that finishes all reports.
func (w *badWeek) keepKillingWorker(kills int, life time.Duration) {
	start := func() *process {
		p := &process{client: w.connect(weekWorkerHost)}
		p.life, p.end = context.WithCancel(w.Context())
		go w.work(p, "reports")
		go w.work(p, "mail")
		return p
	}
	w.send(w.processes[0].client, "reports", w.ledger.newJobs(report, 4))
	for range kills {
		p := start()
		testwait.Sleep(life)
		w.killWorker(p)
	}

	p := start()
	defer p.end()
	w.awaitDone(report, 5*time.Minute)
	require.NoError(w, p.client.Shutdown(w.Context()))
}

func (w *badWeek) moveLeaders() {
	client := w.processes[0].client
	for _, topic := range []string{"mail", "accounts", "exports"} {
		info, err := client.DescribeTopic(w.Context(), topic)
		require.NoError(w, err)
		leader := info.Partitions[0].Leader
		partition := mq.TopicPartition{Topic: topic}
		require.NoError(w, client.Reassign(w.Context(), map[mq.TopicPartition][]int32{partition: {leader%3 + 1, (leader+1)%3 + 1, leader}}))
		require.NoError(w, client.ElectLeaders(w.Context(), mq.ElectPreferred, partition))
	}
}

// sendCrashingJob kills and restarts each process that runs the job, until the job is a dead letter.
func (w *badWeek) sendCrashingJob() {
	w.send(w.processes[0].client, "mail", w.ledger.newJobs(crashing, 1))
	for deadline := time.Now().Add(time.Hour); ; {
		select {
		case p := <-w.ledger.crashed:
			w.kill(p.index)
			w.start()
		case <-time.After(10 * time.Second):
			if w.deadLetters() > 0 {
				return
			}
		}
		require.LessOrEqual(w, w.ledger.ofKind(crashing)[0].starts, 7)
		require.True(w, time.Now().Before(deadline), "the job has no dead letter")
	}
}

func (w *badWeek) deadLetters() (n int64) {
	queues, err := w.processes[0].client.Queues(w.Context())
	require.NoError(w, err)
	for _, q := range queues {
		n += q.Dead
	}
	return n
}

// checkDisk demands that the jobs which wait in the queue mail have not kept the finished ones.
func (w *badWeek) checkDisk() {
	waitingBytes := w.manyJobs * 100
	bytesMax := 2*waitingBytes + 4*segmentBytes
	require.Greater(w, len(w.ledger.ofKind(healthy))/2*payloadBytes, 2*bytesMax, "too little was sent for this check")

	for _, p := range w.processes {
		testwait.Within(w, 5*time.Minute, "the finished jobs have left the disk", func() bool {
			dirs, err := p.client.LogDirs(w.Context(), int32(p.index+1))
			require.NoError(w, err)
			return dirs[0].Replicas[mq.TopicPartition{Topic: "mail"}].Bytes < int64(bytesMax)
		})
	}
}
