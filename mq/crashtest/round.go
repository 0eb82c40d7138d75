package crashtest

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// Round is the run of one seed. Only the round's goroutine may call its own methods; the load may call the Cluster's.
type Round struct {
	// Cluster has the fixtures and checks of mqtest. Its Patience starts at three minutes, or 90 s in real time.
	*mqtest.Cluster
	// Seed is the round's seed, from which a test can draw its own random choices.
	Seed uint64

	t            *testing.T
	story        *story  // the event log that a failing test prints
	timing       *timing // the durations for virtual or for real time
	services     []*service
	faultCount   int    // for each call of Disturb
	disturbances uint64 // the calls of Disturb so far
}

// Service starts some instances of a service. run is its main function: it connects through p, works until ctx ends,
// and returns. ctx ends at a deploy, after a crash, and with the round.
//
// Within a second after a process has crashed or returned, a new one takes its place, as under a supervisor. So run may
// return any error that it cannot handle. The test fails if run panics, or does not return at the end of the round.
func (r *Round) Service(name string, instances int, run func(ctx context.Context, p *Process) error) {
	r.t.Helper()
	switch {
	case name == "" || run == nil:
		r.t.Fatal("crashtest: Service needs a name and a function")
	case instances < 1:
		r.t.Fatalf("crashtest: service %s has %d instances, want 1 or more", name, instances)
	case slices.ContainsFunc(r.services, func(s *service) bool { return s.name == name }):
		r.t.Fatalf("crashtest: there is a service %s already", name)
	}

	s := &service{name: name, run: run, t: r.t, cluster: r.Cluster, addrs: r.Addrs(), story: r.story, timing: r.timing}
	s.start(instances)
	r.services = append(r.services, s)
}

// Disturb injects the seed's faults, one after another, which takes a few minutes of virtual time. Meanwhile it calls
// load with n = 0, 1, 2, …, in bursts and once or twice a second on average. Each call should give the services one
// input, and return. The calls come from one goroutine, and request faults do not affect them.
//
// Disturb returns 75 s after the last fault, when dead processes have lost their sessions. The services keep running.
//
// With Config.RealTime all this takes about 40 s, and the load is five times as dense.
func (r *Round) Disturb(load func(n int)) {
	r.t.Helper()
	if len(r.services) == 0 || load == nil {
		r.t.Fatal("crashtest: Disturb needs a load, and an earlier call of Service")
	}

	// Consecutive seeds take consecutive parts of the sequence of fault kinds (see kindAt), to cover all kinds soon.
	position := int(r.Seed-1+r.disturbances) * r.faultCount
	r.disturbances++
	random := rand.New(rand.NewPCG(r.Seed, r.disturbances))
	plan := drawPlan(random, r.timing, position, r.faultCount, len(r.services))

	r.sleep(r.timing.settle) // lets the services' groups form
	feed := startFeeder(random, 3*r.timing.pause, load)
	defer feed.task.wait(r.patience()) // a load that outlived the test could report a failure too late
	defer feed.stop()
	r.sleep(r.timing.warmUp) // the undisturbed load shows which requests the services make

	for _, step := range plan {
		f := fault{step: step, cluster: r.Cluster, service: r.services[step.serviceIndex], story: r.story, timing: r.timing, burstFed: feed.fed}
		f.run()
		r.sleep(step.pause)
	}

	feed.stop()
	if !feed.task.wait(r.patience()) {
		r.t.Fatalf("crashtest: a call of the load has not returned for %v:\n%s", r.patience(), feed.task.stack())
	}
	for _, s := range r.services {
		if !s.hasDialed() {
			r.t.Fatalf("crashtest: no fault hit %s: it never connected by Process.Connect or Process.DialContext", s.name)
		}
	}

	r.story.add("the faults and the load end, after %d inputs", feed.calls)
	r.sleep(r.timing.recovery)
}

// sleep lets time pass. It ends the round if the load or a service has failed the test.
func (r *Round) sleep(d time.Duration) {
	time.Sleep(d)
	if r.t.Failed() {
		r.t.FailNow()
	}
}

func (r *Round) patience() time.Duration { return cmp.Or(r.Patience, r.timing.patience) }

func (r *Round) stopServices() {
	for _, s := range r.services {
		s.stop()
	}
	for _, s := range r.services {
		s.wait(r.patience())
	}
}
