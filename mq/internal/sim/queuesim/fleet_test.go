package queuesim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/receive"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// This file runs real receivers (worker_test.go) against real partitions (broker_test.go), and checks from end to end
// that a free handler and a deliverable job meet. Workers crash, connections break, and leaders move.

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
	partitions  []*hosted
	workers     []*worker
	connections []*connection
	jobs        []*fleetJob
	lastFault   int64
}

// fleetJob is what an observer knows of a job.
type fleetJob struct {
	key       receive.Key
	takes     time.Duration
	failures  int   // that it has yet to have
	available int64 // since when it could start
	runner    *worker
	done      bool
}

func (j *fleetJob) String() string { return fmt.Sprintf("job %d/%d", j.key.Index, j.key.Offset) }

func newFleet(w *world, rng *rand.Rand) *fleet {
	f := &fleet{world: w, rng: rng}
	for i := range 1 + rng.IntN(3) {
		f.partitions = append(f.partitions, newHosted(f, int32(i)))
	}
	for i := range 1 + rng.IntN(2) {
		f.workers = append(f.workers, nil)
		f.startWorker(i)
	}

	f.every(200*time.Millisecond, f.send)
	f.every(10*time.Millisecond, f.serve)
	f.every(100*time.Millisecond, f.checkProgress)
	for _, fault := range []func(){f.crashWorker, f.breakConnection, f.moveLeader} {
		if sim.Chance(rng, 0.6) {
			f.every(2*time.Second, func() { f.inject(fault) })
		}
	}
	return f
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
		j := &fleetJob{key: receive.Key{Part: p.part, Offset: int64(len(p.log))}, takes: time.Millisecond, available: f.now()}
		if sim.Chance(f.rng, 0.03) {
			j.takes = time.Duration(f.rng.IntN(12_000)) * time.Millisecond
		} else if sim.Chance(f.rng, 0.1) {
			j.failures = 1 + f.rng.IntN(3)
		}
		p.log.add(f.now(), nil, nil)
		p.jobs = append(p.jobs, j)
		f.jobs = append(f.jobs, j)
	}
}

func (f *fleet) crashWorker() {
	i := f.rng.IntN(len(f.workers))
	f.workers[i].crash()
	f.startWorker(i)
	f.engine.Mark("worker crashed")
}

func (f *fleet) breakConnection() {
	if len(f.connections) > 0 {
		f.connections[f.rng.IntN(len(f.connections))].fail()
		f.engine.Mark("connection broke")
	}
}

func (f *fleet) moveLeader() {
	f.partitions[f.rng.IntN(len(f.partitions))].elect()
	for _, w := range f.workers {
		w.after(time.Duration(f.rng.IntN(200))*time.Millisecond, w.route)
	}
	f.engine.Mark("leader moved")
}

// checkProgress looks at the handler that has been free for longest. A partition must not have had a ready job for as
// long. When the faults are long past, neither may a job wait anywhere else, such as at a busy receiver.
func (f *fleet) checkProgress() {
	now := f.now()
	for _, p := range f.partitions {
		if !p.hasReadyJob() {
			p.readySince = now
		}
	}
	if !slices.ContainsFunc(f.workers, func(w *worker) bool { return w.hasBeenIdleFor(meetingMax) }) {
		return
	}

	for _, p := range f.partitions {
		f.assert(now-p.readySince < meetingMax, "partition %d has ready jobs beside a free handler", p.part.Index)
	}
	if now-f.lastFault < faultEcho {
		return
	}
	for _, j := range f.jobs {
		waits := !j.done && j.runner == nil && !f.partitions[j.key.Index].waitsForCrashes(j)
		f.assert(!waits || now-j.available < meetingMax, "%v waits beside a free handler", j)
	}
}

func (f *fleet) busy() bool {
	return slices.ContainsFunc(f.partitions, func(p *hosted) bool { return p.hasReadyJob() || p.core.Tally(f.now(), 0).First >= 0 })
}

func (f *fleet) final() {
	for _, j := range f.jobs {
		f.assert(j.done, "%v is lost", j)
	}
	f.assert(!f.busy(), "a partition has unfinished jobs")
	for _, w := range f.workers {
		f.assert(!w.permit.taken, "a worker keeps the permit for last tries")
	}
}
