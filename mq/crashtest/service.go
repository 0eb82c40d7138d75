package crashtest

import (
	"context"
	"fmt"
	"net/url"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// service keeps the instances of one service under test running. A Process is one run of an instance: a goroutine that
// calls run, with a host of its own on the simulated network. When a fault has crashed it, the instance's supervisor
// starts the next one.
type service struct {
	name    string
	run     func(context.Context, *Process) error
	t       *testing.T
	cluster *mqtest.Cluster
	addrs   []string
	story   *story // the event log that a failing test prints
	timing  *timing

	stop        context.CancelFunc // ends the supervisors, and the contexts of their processes
	supervisors sync.WaitGroup

	// All processes of the service share the traps, with which faults catch calls of Process.Alive and Process.Call.
	crashTrap, failTrap *callTrap
	// sends says, by class, whether the service has sent a request since a fault last began to wait for one.
	sends map[*requestClass]*atomic.Bool

	mu struct {
		sync.Mutex
		processes []*Process // including the dead ones
	}
}

func (s *service) start(instances int) {
	ctx, stop := context.WithCancel(context.Background())
	s.stop = stop
	s.crashTrap = newCallTrap()
	s.failTrap = newCallTrap()
	s.observeRequests()

	// A test in real time should not wait for sessions to time out, so the evictor removes dead processes from their
	// consumer groups.
	if s.timing.real {
		e := evictor{cluster: s.cluster, client: s.cluster.Connect(), service: s}
		s.supervisors.Go(func() { e.run(ctx) })
	}
	for i := range instances {
		s.supervisors.Go(func() { s.supervise(ctx, fmt.Sprintf("%s-%d", s.name, i+1)) })
	}
}

// supervise runs one process of an instance after another, until ctx ends.
func (s *service) supervise(ctx context.Context, instance string) {
	for generation := 1; ctx.Err() == nil; generation++ {
		p := s.startProcess(ctx, instance, generation)
		select {
		case <-p.dead:
			_ = retry.Sleep(ctx, s.timing.restart)
		case <-ctx.Done():
		}
	}
}

func (s *service) startProcess(ctx context.Context, instance string, generation int) *Process {
	ctx, cancel := context.WithCancel(ctx)
	p := &Process{
		Name:      instance,
		Addrs:     slices.Clone(s.addrs),
		cluster:   s.cluster,
		host:      fmt.Sprintf("%s.%d", url.QueryEscape(instance), generation),
		realTime:  s.timing.real,
		crashTrap: s.crashTrap,
		failTrap:  s.failTrap,
		cancel:    cancel,
		dead:      make(chan struct{}),
	}
	registered := make(chan struct{})
	defer close(registered)
	p.task = startTask(func() {
		<-registered // a fault may catch the process at its first call
		s.runProcess(ctx, p)
	})

	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.processes = append(s.mu.processes, p)
	return p
}

// runProcess calls the service's main function. It ignores an error or a panic that follows a simulated crash.
func (s *service) runProcess(ctx context.Context, p *Process) {
	defer p.kill()
	defer func() {
		if reason := recover(); reason != nil && !p.killed.Load() {
			s.t.Errorf("crashtest: %s panics: %v\n%s", p.Name, reason, debug.Stack())
		}
	}()

	err := s.run(ctx, p)
	if !p.killed.Load() && ctx.Err() == nil {
		s.story.addExit(p.Name, err)
	}
}

func (s *service) processes() []*Process {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.mu.processes)
}

func (s *service) living() []*Process {
	return slices.DeleteFunc(s.processes(), func(p *Process) bool { return p.killed.Load() })
}

// processOn returns the service's process on a host, or nil.
func (s *service) processOn(host string) *Process {
	for _, p := range s.processes() {
		if p.host == host {
			return p
		}
	}
	return nil
}

func (s *service) hasDialed() bool {
	return slices.ContainsFunc(s.processes(), func(p *Process) bool { return p.dialed.Load() })
}

// wait is called after stop. It fails the test if a living process does not return, and ignores crashed processes.
func (s *service) wait(patience time.Duration) {
	s.supervisors.Wait()
	for _, p := range s.living() {
		if !p.task.wait(patience) {
			s.t.Errorf("crashtest: %s has not returned %v after its context ended:\n%s", p.Name, patience, p.task.stack())
			p.kill()
		}
	}
}
