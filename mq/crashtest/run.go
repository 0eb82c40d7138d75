package crashtest

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/inject"
	"github.com/vivarium-go/vivarium/internal/testtools/stacks"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

// patience is the initial Patience of a round's cluster. It covers several session timeouts.
const patience = 3 * time.Minute

// Config says how much Run tries. The zero value is ready to use.
type Config struct {
	// Seeds is how many rounds run. Their seeds are 1, 2, … 0: 20.
	Seeds int
	// Faults is how many faults each call of Disturb makes. 0: 6.
	Faults int
	// Timeout bounds the virtual time of a round, so that one which hangs fails. 0: an hour, and five minutes a fault.
	Timeout time.Duration
	// Cluster configures each round's cluster as for mqtest.Start, except that it has one ZooKeeper server and no log
	// by default. It must name nothing that rounds would share: no network, ensemble, directory or backup.
	Cluster mq.ClusterConfig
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
func Run(t *testing.T, cfg Config, round func(t *testing.T, r *Round)) {
	t.Helper()
	if err := cfg.check(); err != nil {
		t.Fatalf("crashtest: %v", err)
	}
	if stacks.Current().Bubble != "" {
		t.Fatal("crashtest: Run starts a bubble for each seed: call it outside synctest.Test")
	}

	for i := range cmp.Or(cfg.Seeds, 20) {
		seed := uint64(i + 1)
		passed := t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			defer tolerateLeftGoroutines(t)
			synctest.Test(t, func(t *testing.T) {
				inject.WatchCrashTest(t.Name())
				runRound(t, cfg, seed, round)
			})
		})
		if !passed {
			return
		}
	}
}

// runRound runs one seed inside its bubble.
func runRound(t *testing.T, cfg Config, seed uint64, round func(*testing.T, *Round)) {
	story := newStory(seed)
	t.Cleanup(func() { fmt.Fprint(t.Output(), story.report(t.Name())) })

	cfg.Cluster.Servers = cmp.Or(cfg.Cluster.Servers, 1)
	cfg.Cluster.Seed = cmp.Or(cfg.Cluster.Seed, seed)
	cfg.Cluster.Logger = cmp.Or(cfg.Cluster.Logger, slog.New(slog.DiscardHandler))
	cluster := mqtest.Start(t, cfg.Cluster)
	cluster.Patience = patience

	r := &Round{Cluster: cluster, Seed: seed, t: t, story: story, faultCount: cmp.Or(cfg.Faults, 6)}
	running := startTask(func() {
		defer r.stopServices()
		round(t, r)
		if r.disturbances == 0 {
			t.Error("crashtest: the round has not called Disturb, so no fault was tried")
		}
	})

	timeout := cmp.Or(cfg.Timeout, time.Hour+time.Duration(r.faultCount)*5*time.Minute)
	if !running.wait(timeout) {
		t.Errorf("crashtest: the round has not ended within Config.Timeout, %v of virtual time:\n%s", timeout, running.stack())
	}
}
