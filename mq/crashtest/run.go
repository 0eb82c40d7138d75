package crashtest

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/inject"
	"github.com/vivarium-go/vivarium/internal/testtools/stacks"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

// Config says how much Run tries. The zero value is ready to use.
type Config struct {
	// Seeds is how many rounds run. Their seeds are 1, 2, … 0: 20.
	Seeds int
	// Faults is how many faults each call of Disturb injects. 0: 6.
	Faults int
	// Timeout bounds a round, so that a round that hangs fails. 0: an hour of virtual time, plus five minutes per
	// fault; in real time four minutes, plus 30 s per fault.
	Timeout time.Duration
	// Cluster configures each round's cluster as for mqtest.Start, except that it has one ZooKeeper server and no log
	// by default. It must name nothing that rounds would share: no network, ensemble, directory or backup.
	Cluster mq.ClusterConfig
	// RealTime runs the rounds outside of synctest bubbles, for code that cannot live in one: a mutex that is held
	// across a request, sarama, franz-go before 1.21, a real database. Faults are shorter, a dead or cut-off process
	// loses its partitions within a second, and seeds run side by side.
	RealTime bool
	// Parallel is how many seeds run at once in real time. Set it to 1 if rounds share state, such as a table. 0: 10.
	Parallel int
}

func (c *Config) check() error {
	_, sharesNetwork := c.Cluster.Network.(*zk.MemoryNetwork)
	switch {
	case c.Seeds < 0:
		return fmt.Errorf("Config.Seeds is %d, want 0 or more", c.Seeds)
	case c.Faults < 0:
		return fmt.Errorf("Config.Faults is %d, want 0 or more", c.Faults)
	case c.Timeout < 0:
		return fmt.Errorf("Config.Timeout is %v, want 0 or more", c.Timeout)
	case c.Parallel < 0:
		return fmt.Errorf("Config.Parallel is %d, want 0 or more", c.Parallel)
	case c.Parallel > 1 && !c.RealTime:
		return errors.New("Config.Parallel needs RealTime")
	case sharesNetwork, c.Cluster.Ensemble != nil, len(c.Cluster.Zookeeper.Servers) > 0:
		return errors.New("Config.Cluster has a Network, an Ensemble or Zookeeper.Servers, but each round needs its own")
	case c.Cluster.DataDir != "", c.Cluster.Broker.DataDir != "", c.Cluster.Backup != nil:
		return errors.New("Config.Cluster has a DataDir or a Backup, but each round starts empty and in memory")
	}
	return nil
}

// Run calls round once for each seed, in a subtest named like "seed=7", and stops at the first that fails. round starts
// services, calls Disturb, and checks the outcome. It must create all state that the services use, such as a fake
// database. Run starts the bubbles itself, so call it outside synctest.Test.
//
// If virtual time stands still for about a minute, the round can never finish. Run then ends the test binary, once no
// other test is running.
func Run(t *testing.T, cfg Config, round func(t *testing.T, r *Round)) {
	t.Helper()
	if err := cfg.check(); err != nil {
		t.Fatalf("crashtest: %v", err)
	}
	if stacks.Current().Bubble != "" {
		t.Fatal("crashtest: Run chooses the time of its rounds itself: call it outside synctest.Test")
	}

	cfg.Seeds = cmp.Or(cfg.Seeds, 20)
	if cfg.RealTime {
		runSideBySide(t, cfg, round)
		return
	}

	for i := range cfg.Seeds {
		seed := uint64(i + 1)
		passed := t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			defer tolerateLeftGoroutines(t)
			synctest.Test(t, func(t *testing.T) {
				inject.WatchCrashTest(t.Name())
				runRound(t, cfg, virtualTime, seed, round)
			})
		})
		if !passed {
			return
		}
	}
}

// runSideBySide runs the seeds in real time, and starts none after a failure. It does not use t.Parallel, which would
// let Run return first, and would allow only one of these mostly idle rounds for each processor.
func runSideBySide(t *testing.T, cfg Config, round func(*testing.T, *Round)) {
	var lastSeed atomic.Uint64
	var failed atomic.Bool
	var workers sync.WaitGroup
	for range min(cmp.Or(cfg.Parallel, 10), cfg.Seeds) {
		workers.Go(func() {
			for !failed.Load() {
				seed := lastSeed.Add(1)
				if seed > uint64(cfg.Seeds) {
					return
				}
				passed := t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { runRound(t, cfg, realTime, seed, round) })
				if !passed {
					failed.Store(true)
				}
			}
		})
	}
	workers.Wait()
}

// runRound runs one seed on a new cluster. timing has the durations for virtual or real time. The story is the round's
// event log, which a failing test prints.
func runRound(t *testing.T, cfg Config, timing *timing, seed uint64, round func(*testing.T, *Round)) {
	story := newStory(seed, timing)
	t.Cleanup(func() { fmt.Fprint(t.Output(), story.report(t.Name())) })

	cfg.Cluster.Servers = cmp.Or(cfg.Cluster.Servers, 1)
	cfg.Cluster.Seed = cmp.Or(cfg.Cluster.Seed, seed)
	cfg.Cluster.Logger = cmp.Or(cfg.Cluster.Logger, slog.New(slog.DiscardHandler))
	cluster := mqtest.Start(t, cfg.Cluster)
	cluster.Patience = timing.patience

	r := &Round{Cluster: cluster, Seed: seed, t: t, story: story, timing: timing, faultCount: cmp.Or(cfg.Faults, 6)}
	// The round has its own goroutine, so that this one can report where it hangs.
	running := startTask(func() {
		defer r.stopServices()
		round(t, r)
		if r.disturbances == 0 {
			t.Error("crashtest: the round has not called Disturb, so no fault was tried")
		}
	})

	timeout := cmp.Or(cfg.Timeout, timing.roundMax+time.Duration(r.faultCount)*timing.faultMax)
	if !running.wait(timeout) {
		t.Errorf("crashtest: the round has not ended within Config.Timeout, %v of %v:\n%s", timeout, timing, running.stack())
		running.wait(timing.patience) // a round that is only slow notices the failure, and stops its services
	}
}
