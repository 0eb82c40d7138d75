package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// This file measures what an embedded message queue (a bus) costs while it has nothing to do. Each bus handles one job,
// and then idles. Ours runs in a child process, cmd/idlebus. NATS runs in the benchmark's own process.

// An idle bus is left alone for settleDurs times Env.Dur, and then measured for idleDurs times as long.
const (
	settleDurs = 15
	idleDurs   = 30
)

// usageCounter reads one counter of a process's use of resources.
type usageCounter func(pid int) (float64, error)

func processorMicros(pid int) (float64, error) {
	used, err := processorTimeOf(pid)
	return used.Seconds() * 1e6, err
}

// contextSwitches sums the voluntary context switches of a process's threads.
func contextSwitches(pid int) (total float64, err error) {
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
	if err != nil {
		return 0, err
	}
	for _, thread := range threads {
		status, err := os.ReadFile(thread)
		if err != nil {
			return 0, err
		}
		_, rest, _ := strings.Cut(string(status), "\nvoluntary_ctxt_switches:")
		var switches float64
		if _, err := fmt.Sscan(rest, &switches); err != nil {
			return 0, err
		}
		total += switches
	}
	return total, nil
}

func idleSubjects(count usageCounter) []Subject {
	return []Subject{
		{Name: "vivarium", Role: Ours, Start: count.startOurs},
		{Name: "NATS", Role: Peer, Start: count.startNATS},
	}
}

func (count usageCounter) startOurs(ctx context.Context, env *Env) (*Bench, error) {
	program, err := env.build(ctx, "idlebus")
	if err != nil {
		return nil, err
	}

	ps, err := newProcesses(env)
	if err != nil {
		return nil, err
	}
	bus, err := ps.start(program, filepath.Join(ps.dir, "data"))
	if err != nil {
		return nil, errors.Join(err, ps.Close())
	}
	if _, err := bus.awaitOutput(ctx, "(handled)"); err != nil { // idlebus prints this for its job
		return nil, errors.Join(err, ps.Close())
	}
	return count.whileIdle(env, bus.cmd.Process.Pid, ps.Close), nil
}

func (count usageCounter) startNATS(ctx context.Context, env *Env) (*Bench, error) {
	closeBus, err := openBus(openJetStream).handleFirstJob(ctx, env)
	if err != nil {
		return nil, err
	}
	return count.whileIdle(env, os.Getpid(), closeBus), nil
}

// whileIdle measures by how much a process's counter grows in a second.
func (count usageCounter) whileIdle(env *Env, pid int, closeBus func() error) *Bench {
	return &Bench{Close: closeBus, Run: func(ctx context.Context) (float64, error) {
		before, err := count.readAfter(ctx, pid, settleDurs*env.Dur)
		if err != nil {
			return 0, err
		}
		idle := max(idleDurs*env.Dur, time.Second) // a shorter time may have no wake-up
		after, err := count.readAfter(ctx, pid, idle)
		return (after - before) / idle.Seconds(), err
	}}
}

// readAfter sleeps, and then reads the counter.
func (count usageCounter) readAfter(ctx context.Context, pid int, d time.Duration) (float64, error) {
	if err := retry.Sleep(ctx, d); err != nil {
		return 0, err
	}
	return count(pid)
}
