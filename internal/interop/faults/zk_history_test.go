package faults

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

const (
	histTime    = 20 * time.Second // virtual
	histClients = 4
)

// histRun makes one history: clients do what they do while servers are killed, cut
// off, and lose their disks, and sessions expire.
type histRun struct {
	t      *testing.T
	e      *zktest.Ensemble
	seed   uint64
	log    *histLog
	faults map[string]int
}

// TestHistory checks histories of our servers under faults by their zxids, and
// asks porcupine for a second opinion.
func TestHistory(t *testing.T) {
	seeds := sim.Seeds(t, "1-200", "1-40")
	faults, sum := map[string]int{}, map[string]int{}
	for _, seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := &histRun{seed: seed, faults: faults}
			synctest.Test(t, func(t *testing.T) {
				r.t = t
				r.run()
			})
			if t.Failed() {
				return
			}
			for _, wrong := range checkHistory(r.log.ops, true) {
				t.Error(wrong)
			}
			require.Equal(t, porcupine.Ok, linearizable(r.log.ops, time.Minute), "porcupine, of %d operations", len(r.log.ops))
			for what, n := range r.log.counts() {
				sum[what] += n
			}
		})
	}
	t.Logf("%d histories of %v, faults: %v", len(seeds), sum, faults)
	for _, kind := range []string{"kill", "isolate", "disk", "expire", "reset", "link"} {
		require.Positive(t, faults[kind], "no %s", kind)
	}
	for _, kind := range append(histKinds[:], "unknown", "refused multis") {
		require.Positive(t, sum[kind], "no %s", kind)
	}
}

func (r *histRun) run() {
	r.e = zktest.Start(r.t, zk.EnsembleConfig{Seed: r.seed, Server: zk.Config{SnapCount: 200}})
	r.log = newHistLog(r.t, r.e.Connect())
	rng := rand.New(rand.NewPCG(r.seed, 0))
	r.slow(rng)
	var wg sync.WaitGroup
	stop := make(chan struct{})
	for i := range histClients {
		rng := rand.New(rand.NewPCG(r.seed, uint64(i+1)))
		wg.Go(func() {
			r.log.lives(stop, rng, func() zk.ClientConfig {
				cfg := r.e.ClientConfig()
				cfg.Network, cfg.SessionTimeout, cfg.Seed = r.e.Memory.Host(histHost(i)), 2*time.Second, rng.Uint64()
				return cfg
			}, func() { <-time.After(time.Duration(1+rng.IntN(250)) * time.Millisecond) })
		})
	}
	r.nemesis(rng)
	close(stop)
	wg.Wait()
	r.e.Heal()
	for _, id := range r.e.IDs() {
		r.log.settle(r.e.ConnectTo(id), 20*time.Second)
	}
}

// slow gives messages a time on their way, without which all of virtual time is one instant.
func (r *histRun) slow(rng *rand.Rand) {
	ids := r.e.IDs()
	for i, a := range ids {
		for _, b := range ids[:i] {
			r.e.Memory.Delay(zktest.Host(a), zktest.Host(b), time.Duration(rng.IntN(3000))*time.Microsecond)
		}
		for c := range histClients {
			r.e.Memory.Delay(histHost(c), zktest.Host(a), time.Duration(rng.IntN(3000))*time.Microsecond)
		}
	}
}

func histHost(client int) string { return fmt.Sprintf("history-%d", client) }

var errHistDisk = errors.New("disk error of a test")

func (r *histRun) nemesis(rng *rand.Rand) {
	for begun := time.Now(); time.Since(begun) < histTime; {
		<-time.After(time.Duration(200+rng.IntN(1000)) * time.Millisecond)
		id := r.e.IDs()[rng.IntN(3)]
		if leader := r.e.Leader(); leader != 0 && rng.IntN(2) == 0 {
			id = leader
		}
		away := time.Duration(50+rng.IntN(1500)) * time.Millisecond
		kind := []string{"kill", "kill", "isolate", "disk", "expire", "reset", "reset", "reset", "cut", "link", "link"}[rng.IntN(11)]
		r.faults[kind]++
		switch kind {
		case "kill":
			r.e.Kill(id)
			<-time.After(away)
			r.e.Restart(id)
		case "isolate":
			r.e.Isolate(id)
			<-time.After(away)
			r.e.Heal()
			r.slow(rng)
		case "cut": // from clients, too
			r.e.Memory.Isolate(zktest.Host(id))
			<-time.After(away)
			r.e.Heal()
			r.slow(rng)
		case "disk":
			r.e.FailDisk(id, errHistDisk)
			<-time.After(away)
			r.e.FailDisk(id, nil)
			if r.e.Server(id).Err() != nil {
				r.e.Restart(id)
			}
		case "expire":
			host := histHost(rng.IntN(histClients))
			r.e.Memory.Isolate(host)
			<-time.After(3 * time.Second)
			r.e.Heal()
			r.slow(rng)
		case "link":
			other := r.e.IDs()[rng.IntN(3)]
			r.e.Memory.CutAfter(zktest.Host(id), zktest.Host(other), int64(rng.IntN(2000)))
		case "reset":
			r.e.Memory.CutAfter(histHost(rng.IntN(histClients)), zktest.Host(id), int64(rng.IntN(1000)))
		}
	}
}
