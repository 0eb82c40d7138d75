//go:build integration

package ordinary_test

import (
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// A day has these steps:
//
//  1. The processes start, the load prepares its topics, and each process begins to serve.
//  2. After a warm-up the measurement begins. The load offers its work, and meanwhile the condition's event happens.
//  3. The measurement ends when the work is done, or after drainMax.
//  4. If the load has queues, the processes run on until they have deleted the finished jobs (storage_test.go).
//
// Warnings and repeated work count in all steps.

const (
	warmUp     = 15 * time.Second
	drainMax   = 5 * time.Minute
	healthPoll = 100 * time.Millisecond
)

// load is what a service does.
type load struct {
	name string
	// prepare creates topics and backlogs, before any process serves. It may be nil.
	prepare func(d *day, client *mq.Client)
	// serve starts the service in a process, at each start of that process. It returns the function by which the
	// process accepts a unit of work.
	serve func(d *day, p *process) (accept func(unit) error)
	// offer offers the work, usually by day.offerSteadily.
	offer func(d *day)
	// check has the load's own assertions, and runs at the end. It may be nil.
	check func(d *day)
	// warnings are those that the load explains.
	warnings warningCounts
}

// day is one run of a load under a condition.
type day struct {
	*testing.T
	ledger
	load      load
	condition condition

	network *zk.MemoryNetwork
	traffic traffic
	volumes []*volume
	logger  *slog.Logger

	// processes has an entry for each machine, which is nil while its process takes no requests.
	processes []atomic.Pointer[process]
	// restarting is set during the condition's event, in which the processes' health is not judged.
	restarting atomic.Bool
	// background has the service's loops, and the requests in flight.
	background sync.WaitGroup
}

func runDay(t *testing.T, work load, c condition) figures {
	warnings := &warningLog{counts: warningCounts{}}
	d := &day{T: t, load: work, condition: c, logger: slog.New(warnings)}
	d.setUpMachines()
	t.Cleanup(d.closeAll)

	started := d.startAll()
	if work.prepare != nil {
		work.prepare(d, started[0].client)
	}
	for _, p := range started {
		if p.accept == nil { // a condition's start may have started the service itself
			d.serve(p)
		}
	}
	testwait.Sleep(warmUp)

	f := figures{name: work.name + ", " + c.name}
	d.traffic.reset()
	d.watchHealth(&f, func() {
		var event sync.WaitGroup
		event.Go(d.runEvent)
		work.offer(d)
		event.Wait()
		testwait.Holds(drainMax, d.allDone)
	})

	d.report(&f)
	d.traffic.report(&f)
	if work.check != nil {
		work.check(d)
	}

	f.stored = d.awaitDeletions()
	f.repeats = d.repeated()
	f.warnings = warnings.logged()
	return f
}

func (d *day) runEvent() {
	if d.condition.event == nil {
		return
	}
	testwait.Sleep(2 * time.Second)
	d.restarting.Store(true)
	defer d.restarting.Store(false)
	d.condition.event(d)
}

// watchHealth polls the health of the processes while work runs.
func (d *day) watchHealth(f *figures, work func()) {
	ended := make(chan struct{})
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer close(ended)

	watcher.Go(func() {
		for tick := time.Tick(healthPoll); ; {
			select {
			case <-ended:
				return
			case <-tick:
			}
			if err := d.sickness(); err != nil {
				f.unhealthy += healthPoll
				if f.firstSickness == nil {
					f.firstSickness = err
				}
			}
		}
	})
	work()
}

// sickness returns the error of an unhealthy process, if there is one.
func (d *day) sickness() error {
	for i := range d.processes {
		p := d.processes[i].Load()
		if p == nil || d.restarting.Load() {
			continue
		}
		if err := p.server.Health(); err != nil {
			return err
		}
	}
	return nil
}

// offerSteadily offers units of one size for a span of time, at random moments. Each is a request of its own, so a slow
// one delays no other.
func (d *day) offerSteadily(perSecond float64, span time.Duration, size int) {
	random := rand.New(rand.NewPCG(1, 1))
	for end := time.Now().Add(span); time.Now().Before(end); {
		u := d.newUnit(size)
		d.background.Go(func() { d.request(u) })
		testwait.Sleep(time.Duration(random.ExpFloat64() / perSecond * float64(time.Second)))
	}
}

// request passes a unit to a process, as a load balancer does. It waits while no process takes requests.
func (d *day) request(u unit) {
	for turn := u.number(); d.Context().Err() == nil; turn++ {
		p := d.processes[turn%uint64(len(d.processes))].Load()
		if p != nil && p.take(d, u) {
			return
		}
		if len(d.running()) == 0 {
			testwait.Sleep(healthPoll)
		}
	}
}

// running returns the processes that take requests.
func (d *day) running() (all []*process) {
	for i := range d.processes {
		if p := d.processes[i].Load(); p != nil {
			all = append(all, p)
		}
	}
	return all
}

// run starts a loop of the service. The loop must not fail, unless the day is over.
func (d *day) run(loop func() error) {
	d.background.Go(func() { d.expectSuccess(loop()) })
}

// expectSuccess is require.NoError for any goroutine. It ignores errors once the day is over.
func (d *day) expectSuccess(err error) {
	d.Helper()
	if err != nil && d.Context().Err() == nil {
		d.Error(err)
	}
}

// must returns a function that takes the test, since a call with two results admits no further argument.
func must[T any](value T, err error) func(*day) T {
	return func(d *day) T {
		d.Helper()
		require.NoError(d, err)
		return value
	}
}
