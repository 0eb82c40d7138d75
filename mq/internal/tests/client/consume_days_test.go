//go:build integration

package client_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

// Through days without a fault, every way to consume gets each record exactly once. Even seeds have one broker, and odd
// seeds three.
func TestOrdinaryDays(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-1", "0") {
		for _, w := range allWays() {
			inBubble(t, fmt.Sprint(seed, "/", w.name), func(t *testing.T) {
				s := startService(t, w, mq.ClusterConfig{Brokers: 1 + 2*int(seed%2)})
				d := &days{service: s, random: rand.New(rand.NewPCG(seed, 0))}
				d.run()
			})
		}
	}
}

// days does to a service what its owners do.
type days struct {
	*service
	random *rand.Rand
}

func (d *days) run() {
	events := []func(){d.deploy, d.deploy, d.grow, d.grow, d.shrink, d.addPartition, d.restartBrokers, d.switchOff}
	d.startWorker()
	for range 2 {
		for _, i := range d.random.Perm(len(events)) {
			d.work()
			events[i]()
		}
	}
	d.work()
	d.requireEachOnce()
}

// work sends records, and lets so little time pass that the next event often finds the workers busy.
func (d *days) work() {
	d.send(10 + d.random.IntN(60))
	testwait.Sleep(time.Duration(d.random.IntN(2000)) * time.Millisecond)
}

func (d *days) deploy() {
	d.t.Log("deploy")
	for range len(d.workers) {
		byContext := d.random.IntN(2) == 0
		if d.way.alone {
			d.stopWorker(0, byContext)
			d.startWorker()
			continue
		}
		d.startWorker()
		d.work()
		d.stopWorker(0, byContext)
	}
}

func (d *days) grow() {
	if !d.way.alone {
		d.t.Log("one worker more")
		d.startWorker()
	}
}

func (d *days) shrink() {
	if len(d.workers) > 1 {
		d.t.Log("one worker less")
		d.stopWorker(d.random.IntN(len(d.workers)), d.random.IntN(2) == 0)
	}
}

func (d *days) addPartition() {
	d.t.Log("one partition more")
	d.partitions++
	require.NoError(d.t, d.admin.CreatePartitions(d.t.Context(), input, d.partitions))
	if d.way.alone {
		d.deploy()
	}
}

// restartBrokers restarts one broker after the other. A single broker restarts together with its workers.
func (d *days) restartBrokers() {
	if d.config.Brokers == 1 {
		d.restartAfter(time.Second)
		return
	}
	for id := int32(1); id <= int32(d.config.Brokers); id++ {
		d.t.Log("restart of broker", id)
		d.Stop(id)
		d.work()
		d.Restart(id)
		testwait.Until(d.t, "the cluster is ready", func() bool { return d.Ready(d.t.Context()) == nil })
	}
}

func (d *days) switchOff() { d.restartAfter(time.Duration(1+d.random.IntN(14)) * day) }

// restartAfter stops everything. The workers come back some time after the brokers.
func (d *days) restartAfter(pause time.Duration) {
	d.t.Log("switched off for", pause)
	workers := len(d.workers)
	d.switchOffFor(pause)
	testwait.Sleep(time.Duration(d.random.IntN(30)) * time.Second)
	for range workers {
		d.startWorker()
	}
}
