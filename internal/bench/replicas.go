package bench

import (
	"context"
	"errors"
	"fmt"
	"net/rpc"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/bench/replica"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
)

// replicaRows measure a service of three processes, each of which embeds a server and handles jobs.
func replicaRows() []Row {
	var (
		ours     = serviceKind{"vivarium", Ours, startOurReplicas()}
		unsynced = serviceKind{"JetStream not synced", Peer, startJetStreamReplicas()}
		synced   = serviceKind{"JetStream synced", Peer, startJetStreamReplicas("-sync")}
		retrying = serviceKind{"JetStream not synced", Peer, startJetStreamReplicas("-patience", "250ms")}
	)
	row := func(name, title, unit string, work serviceWork, kinds ...serviceKind) Row {
		r := Row{Name: "replicas/" + name, Title: title, Unit: unit, Lower: unit != "jobs/s", Durs: idleDurs}
		for _, kind := range kinds {
			r.Subjects = append(r.Subjects, kind.subject(work))
		}
		return r
	}
	manyQueues := func(queues string, longer int) Row {
		r := row("queues-"+queues, "jobs on three replicas from 64 senders, in "+queues+" queues", "jobs/s", (*service).rateOf64Senders,
			serviceKind{ours.name, Ours, startOurReplicas("-queues", queues)},
			serviceKind{unsynced.name, Peer, startJetStreamReplicas("-queues", queues)},
			serviceKind{synced.name, Peer, startJetStreamReplicas("-queues", queues, "-sync")})
		r.Longer = longer
		return r
	}
	return []Row{
		row("senders-1", "jobs on three replicas from one sender", "jobs/s", (*service).rateOfOneSender, ours, unsynced, synced),
		row("senders-64", "jobs on three replicas from 64 senders", "jobs/s", (*service).rateOf64Senders, ours, unsynced, synced),
		manyQueues("10", 1),
		manyQueues("100", hundredQueuesLonger),
		row("send-p99", "the Send of one of 64 senders, p99", "ms", (*service).sendP99, ours, unsynced, synced),
		row("kill", "the slowest Send through a kill of the leader", "ms", (*service).pauseAfterKill, ours, retrying),
		row("idle", "an idle replica: processor time", "ms/s", (*service).idleProcessorTime, ours, unsynced),
	}
}

type serviceKind struct {
	name  string
	role  Role
	start func(ctx context.Context, env *Env, ps *processes) error
}

type serviceWork func(s *service, ctx context.Context, env *Env) (float64, error)

// service is three processes of package replica.
type service struct {
	*processes
	replicas []*rpc.Client
	leader   int // of the queue's log
	sent     int
}

func (k serviceKind) subject(work serviceWork) Subject {
	return Subject{Name: k.name, Role: k.role, Start: func(ctx context.Context, env *Env) (*Bench, error) {
		ps, err := newProcesses(env)
		if err != nil {
			return nil, err
		}
		s := &service{processes: ps}
		if err := k.start(ctx, env, ps); err != nil {
			return nil, errors.Join(err, s.Close())
		}
		context.AfterFunc(ctx, ps.kill) // ends the calls that wait
		if err := s.connect(ctx); err != nil {
			return nil, errors.Join(err, s.Close())
		}
		return &Bench{Close: s.Close, Run: func(ctx context.Context) (float64, error) { return work(s, ctx, env) }}, nil
	}}
}

func startOurReplicas(flags ...string) func(context.Context, *Env, *processes) error {
	return func(ctx context.Context, env *Env, ps *processes) error {
		program, err := env.build(ctx, "ourreplica")
		if err != nil {
			return err
		}
		if err := env.buildCommand(ctx); err != nil {
			return err
		}
		secret := filepath.Join(ps.dir, "secret")
		if out, err := exec.CommandContext(ctx, env.Command, "secret", secret).CombinedOutput(); err != nil {
			return fmt.Errorf("making a secret: %w: %s", err, out)
		}
		return startNodes(ps, program, slices.Concat([]string{"-secret-file", secret}, flags)...)
	}
}

// startJetStreamReplicas starts servers that use TLS among them, as ours do.
func startJetStreamReplicas(flags ...string) func(context.Context, *Env, *processes) error {
	return func(ctx context.Context, env *Env, ps *processes) error {
		authority := testcert.New(ps.dir)
		tls := []string{"-ca", authority.File, "-cert", authority.Issue("server", "127.0.0.1")}
		return startNATSReplicas(ctx, env, ps, slices.Concat(tls, flags)...)
	}
}

func startNATSReplicas(ctx context.Context, env *Env, ps *processes, flags ...string) error {
	program, err := env.build(ctx, "natsreplica")
	if err != nil {
		return err
	}
	addrs, err := freePorts(3)
	if err != nil {
		return err
	}
	routes := "nats://" + strings.Join(addrs, ",nats://")
	for id := 1; id <= 3; id++ {
		own := []string{"-id", fmt.Sprint(id), "-routes", routes, "-data", filepath.Join(ps.dir, fmt.Sprint("nats-", id))}
		if _, err := ps.start(program, slices.Concat(own, flags)...); err != nil {
			return err
		}
	}
	return nil
}

// connect connects to the replicas, sends the first jobs, and finds the leader.
func (s *service) connect(ctx context.Context) error {
	if err := s.dial(ctx); err != nil {
		return err
	}
	for _, r := range s.replicas { // a queue's first job creates files and waits for a receiver
		var sent int
		if err := r.Call("Service.SendToEach", struct{}{}, &sent); err != nil {
			return err
		}
		s.sent += sent
	}
	if _, err := s.sendFromAll(ctx, 3, 100*time.Millisecond); err != nil {
		return err
	}
	return await(ctx, s.findLeader)
}

func (s *service) dial(ctx context.Context) error {
	for _, p := range s.all {
		address, err := p.awaitOutput(ctx, `(?m)^ready rpc=(\S+)\s`)
		if err != nil {
			return err
		}
		client, err := rpc.Dial("tcp", address)
		if err != nil {
			return err
		}
		s.replicas = append(s.replicas, client)
	}
	return nil
}

func (s *service) findLeader() error {
	for i, r := range s.replicas {
		var leads bool
		if err := r.Call("Service.Leads", struct{}{}, &leads); err != nil {
			return err
		}
		if leads {
			s.leader = i
			return nil
		}
	}
	return errors.New("no replica leads")
}

func (s *service) Close() error {
	for _, r := range s.replicas {
		_ = r.Close() // its process may have been killed
	}
	return s.processes.Close()
}

func (s *service) sendFrom(i int, load replica.Load) (took latencies, _ error) {
	err := s.replicas[i].Call("Service.Send", load, &took)
	return took, err
}

// sendFromAll spreads the senders over the replicas, and returns when all jobs are handled.
func (s *service) sendFromAll(ctx context.Context, senders int, dur time.Duration) (latencies, error) {
	var g errgroup.Group
	took := make([]latencies, len(s.replicas))
	for i := range s.replicas {
		g.Go(func() (err error) {
			took[i], err = s.sendFrom(i, replica.Load{Senders: (senders + i) / len(s.replicas), Dur: dur})
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	all := slices.Concat(took...)
	return all, s.awaitHandled(ctx, len(all))
}

// awaitHandled waits until the handlers have had the jobs that were sent earlier, and so many more.
func (s *service) awaitHandled(ctx context.Context, more int) error {
	s.sent += more
	return await(ctx, func() error {
		left := int64(s.sent)
		for _, r := range s.replicas {
			var handled int64
			if err := r.Call("Service.Handled", struct{}{}, &handled); err != nil {
				return err
			}
			left -= handled
		}
		if left > 0 {
			return fmt.Errorf("%d jobs are not handled", left)
		}
		return nil
	})
}

// rateOfOneSender sends from each replica in turn, since only one of them has the leader in its process.
func (s *service) rateOfOneSender(ctx context.Context, env *Env) (float64, error) {
	seconds := env.stopwatch()
	jobs := 0
	for i := range s.replicas {
		took, err := s.sendFrom(i, replica.Load{Senders: 1, Dur: env.Dur})
		if err != nil {
			return 0, err
		}
		jobs += len(took)
	}
	err := s.awaitHandled(ctx, jobs)
	return float64(jobs) / seconds(), err
}

func (s *service) rateOf64Senders(ctx context.Context, env *Env) (float64, error) {
	seconds := env.stopwatch()
	took, err := s.sendFromAll(ctx, 64, 2*env.Dur)
	return float64(len(took)) / seconds(), err
}

func (s *service) sendP99(ctx context.Context, env *Env) (float64, error) {
	took, err := s.sendFromAll(ctx, 64, 2*env.Dur)
	return took.millis(p99), err
}

func (s *service) pauseAfterKill(_ context.Context, env *Env) (float64, error) {
	dur := max(env.Dur, 300*time.Millisecond)
	kill := time.AfterFunc(dur/2, func() { _ = s.all[s.leader].cmd.Process.Kill() })
	took, err := s.sendFrom((s.leader+1)%len(s.replicas), replica.Load{Senders: 1, Dur: dur})
	if kill.Stop() {
		return 0, errors.Join(errors.New("the load ended before the kill"), err)
	}
	return took.millis(slowest), err
}

func (s *service) idleProcessorTime(ctx context.Context, env *Env) (float64, error) {
	if err := retry.Sleep(ctx, 10*env.Dur); err != nil {
		return 0, err
	}
	idle := max(10*env.Dur, time.Second) // a shorter time may have no wake-up
	before, beforeErr := totalProcessorTime(s.all)
	sleepErr := retry.Sleep(ctx, idle)
	after, afterErr := totalProcessorTime(s.all)
	perReplica := (after - before) / time.Duration(len(s.all))
	return micros(perReplica) / 1e3 / idle.Seconds(), errors.Join(beforeErr, sleepErr, afterErr)
}
