package queuesim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/client/receive"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// This file runs real receivers (worker_test.go) against real partitions (broker_test.go), and checks from end to end
// that a free handler and a deliverable job meet. The seed chooses the receivers' configuration. Workers crash and
// drain, connections break, and leaders move.

const (
	fleetBrokers = 2
	// meetingMax is how long a job may wait beside a free handler, in milliseconds.
	meetingMax = 1000
	// faultEcho is for how long a fault may make a job wait: for a lock, a reservation, and a suspect's wait.
	faultEcho = fleetLockMillis + share.ReclaimWait + 2*share.CrashWaitMin
	// fleetSendsUntil lets jobs come after the faults too.
	fleetSendsUntil = faultPhase + faultEcho*time.Millisecond + 5*time.Second
)

type fleet struct {
	*world
	rng         *rand.Rand
	cfg         fleetConfig
	partitions  []*hosted // of all priorities, by Part.Index
	workers     []*worker // those that take jobs
	draining    []*worker
	connections []*connection
	jobs        []*fleetJob
	lastFault   int64
	onStart     func(*fleetJob) // may be nil
}

// fleetConfig describes a queue and its workers.
type fleetConfig struct {
	// receiver is for all workers, without a LastTry. With a Credit and one handler, it is a loop over Messages that
	// settles its jobs on other goroutines.
	receiver                        receive.Config
	workers, priorities, partitions int // partitions is for each priority
	suspects                        int // how many each partition starts with
}

// drawFleetConfig draws what mq.QueueConfig and the choice between Receive and Messages can vary.
func drawFleetConfig(e *sim.Engine, rng *rand.Rand) fleetConfig {
	cfg := fleetConfig{receiver: handlersConfig(1 + rng.IntN(7)), workers: 1 + rng.IntN(2), priorities: 1, partitions: 1 + rng.IntN(3)}
	cfg.suspects = rng.IntN(3)
	r := &cfg.receiver
	if sim.Chance(rng, 0.5) {
		r.JobQueue = true
		e.Mark("job queue")
	}
	if sim.Chance(rng, 0.4) {
		cfg.priorities = 2 + rng.IntN(2)
		r.StrictPriorities = sim.Chance(rng, 0.3)
		e.Mark("priorities")
	}

	switch rng.IntN(4) {
	case 0:
		r.InFlightMax = 1 + rng.IntN(20)
		e.Mark("in-flight limit")
	case 1:
		r.Credit = 1 + rng.IntN(10)
		r.InFlightMax = r.Credit
		if sim.Chance(rng, 0.7) {
			r.Handlers = 1
		}
		e.Mark("credit")
	}
	return cfg
}

func handlersConfig(handlers int) receive.Config {
	return receive.Config{Handlers: handlers, Concurrency: handlers, OnVivarium: true}
}

func (cfg *fleetConfig) iterates() bool { return cfg.receiver.Credit > 0 && cfg.receiver.Handlers == 1 }

// crashesToLastTry returns the count of crashes from which a delivery is a last try.
func (cfg *fleetConfig) crashesToLastTry() int {
	if cfg.receiver.JobQueue {
		return 5
	}
	return share.CrashesToWait
}

// fleetJob is what an observer knows of a job.
type fleetJob struct {
	key       receive.Key
	takes     time.Duration
	failures  int   // that it has yet to have
	backoff   int64 // after each failure
	available int64 // since when it could start
	runner    *worker
	doneBy    *worker // nil while it is unfinished
}

func (j *fleetJob) String() string { return fmt.Sprintf("job %d/%d", j.key.Index, j.key.Offset) }

// newFleet returns a fleet without jobs and faults.
func newFleet(w *world, rng *rand.Rand, cfg fleetConfig) *fleet {
	f := &fleet{world: w, rng: rng, cfg: cfg}
	for i := range cfg.priorities * cfg.partitions {
		f.partitions = append(f.partitions, newHosted(f, int32(i), i/cfg.partitions))
	}
	for range cfg.workers {
		f.workers = append(f.workers, f.startWorker())
	}
	f.every(10*time.Millisecond, f.serve)
	return f
}

func (f *fleet) startLoadAndFaults() {
	f.every(200*time.Millisecond, f.send)
	f.every(100*time.Millisecond, f.checkProgress)
	f.every(15*time.Second, f.retrySuspects)
	for _, fault := range []func(){f.crashWorker, f.drainWorker, f.breakConnection, f.moveLeader} {
		if sim.Chance(f.rng, 0.6) {
			f.every(2*time.Second, func() { f.inject(fault) })
		}
	}
}

// every is that of the world, with the fleet's own random numbers.
func (f *fleet) every(mean time.Duration, fn func()) {
	f.engine.After(min(sim.Exp(f.rng, mean), 4*mean), func() {
		fn()
		f.every(mean, fn)
	})
}

func (f *fleet) inject(fault func()) {
	if !f.faultsEnded {
		f.lastFault = f.now()
		fault()
	}
}

func (f *fleet) send() {
	if f.engine.Now() > fleetSendsUntil {
		return
	}
	p := f.partitions[f.rng.IntN(len(f.partitions))]
	for range 1 + f.rng.IntN(4) {
		j := p.addJob(time.Millisecond)
		if sim.Chance(f.rng, 0.03) {
			j.takes = time.Duration(f.rng.IntN(12_000)) * time.Millisecond
		} else if sim.Chance(f.rng, 0.1) {
			j.failures = 1 + f.rng.IntN(3)
			j.backoff = 300
		}
	}
}

// retrySuspects is an administrator who ends the waits after crashes, which in a job queue would outlast the run.
func (f *fleet) retrySuspects() {
	for _, p := range f.partitions {
		retried, _ := p.core.RetryNow(f.now(), func(offset int64) bool { return p.waitsForCrashes(p.jobs[offset]) })
		f.engine.Count("suspect retried", uint64(retried))
	}
}

func (f *fleet) crashWorker() {
	i := f.rng.IntN(len(f.workers))
	f.workers[i].crash()
	f.workers[i] = f.startWorker()
	f.engine.Mark("worker crashed")
}

// drainWorker replaces a worker as a deploy does: the old one finishes its running jobs.
func (f *fleet) drainWorker() {
	i := f.rng.IntN(len(f.workers))
	f.workers[i].drain()
	f.workers[i] = f.startWorker()
}

func (f *fleet) breakConnection() {
	if len(f.connections) > 0 {
		f.connections[f.rng.IntN(len(f.connections))].fail()
		f.engine.Mark("connection broke")
	}
}

func (f *fleet) moveLeader() {
	f.partitions[f.rng.IntN(len(f.partitions))].elect()
	for _, w := range slices.Concat(f.workers, f.draining) {
		w.after(time.Duration(f.rng.IntN(200))*time.Millisecond, w.route)
	}
	f.engine.Mark("leader moved")
}

// checkProgress looks at the handler that has been free for longest. A partition must not have had a ready job for as
// long. When the faults are long past, neither may a job wait anywhere else, such as at a busy receiver. Only
// InFlightMax and Credit let a busy receiver keep a job, for a third of its lock.
func (f *fleet) checkProgress() {
	now := f.now()
	for _, p := range f.partitions {
		if !p.hasReadyJob() {
			p.readySince = now
		}
		for _, a := range p.core.Retrying(now, 0, len(p.jobs)) {
			j := p.jobs[a.Offset]
			j.available = max(j.available, now)
		}
	}
	if !f.hasHadIdleHandlerFor(meetingMax) {
		return
	}

	for _, p := range f.partitions {
		f.assert(now-p.readySince < meetingMax, "partition %d has ready jobs beside a free handler", p.part.Index)
	}
	if now-f.lastFault < faultEcho {
		return
	}
	waitMax := int64(meetingMax)
	if f.cfg.receiver.InFlightMax > 0 {
		waitMax += 2 * fleetLockMillis / 3 // the receiver may win the job again, between two long ones
	}
	if !f.hasHadIdleHandlerFor(waitMax) {
		return
	}
	for _, j := range f.jobs {
		waits := j.doneBy == nil && j.runner == nil
		f.assert(!waits || now-j.available < waitMax, "%v waits beside a free handler", j)
	}
}

func (f *fleet) hasHadIdleHandlerFor(millis int64) bool {
	return slices.ContainsFunc(f.workers, func(w *worker) bool { return w.hasBeenIdleFor(millis) })
}

func (f *fleet) busy() bool {
	return slices.ContainsFunc(f.partitions, func(p *hosted) bool { return p.hasReadyJob() || p.core.Tally(f.now(), 0).First >= 0 })
}

func (f *fleet) final() {
	for _, j := range f.jobs {
		f.assert(j.doneBy != nil, "%v is lost", j)
	}
	f.assert(!f.busy(), "a partition has unfinished jobs")
	f.assert(len(f.draining) == 0, "a worker never finishes its drain")
	for _, w := range f.workers {
		f.assert(!w.permit.taken, "a worker keeps the permit for last tries")
	}
}
