package mqsim

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
)

// In some seeds the topic is a job queue: its producers are mostly idle, and its logs mostly empty (R39).

func (c *cluster) queueFaults() []sim.Fault {
	return []sim.Fault{
		{Name: "stale.leader", Mean: 5 * time.Second, Do: c.strandTail, Always: true},
		{Name: "unclean", Mean: 3 * time.Second, Do: c.electWithoutTheBest},
		{Name: "forget.epoch", Mean: 3 * time.Second, Do: c.forgetEpochs},
	}
}

// strandTail ends a leader with a long tail that only it has. It stays away until all brokers restart.
func (c *cluster) strandTail(r *rand.Rand) bool {
	b := c.pick(r, func(b *broker) bool {
		return b.up && b.parts[0] != nil && b.parts[0].replica.Role().Kind == replicastate.Leader
	})
	if b == nil || !c.allUp() || c.engine.Now() > c.faultsEnd-6*time.Second {
		return false
	}
	for range 40 {
		id := c.token()
		b.produce(b.parts[0], c.clientNode(), msg{kind: produceRequest, id: id, value: int64(id), all: true})
		b.drain()
	}
	b.crash(false)
	c.engine.After(4*time.Second, func() { c.restartAll(r) })
	return true
}

// restartAll stops the brokers that run, and starts all of them at about the same time.
func (c *cluster) restartAll(r *rand.Rand) {
	for _, b := range c.brokers {
		if b.up {
			b.stop()
		}
		c.restartLater(b, r, 100*time.Millisecond)
	}
}

// finishJobsLater lets the leaders delete all committed records, again and again. Now and then the workers pause.
func (c *cluster) finishJobsLater(r *rand.Rand) {
	pause := 100 * time.Millisecond
	if sim.Chance(r, 0.02) {
		pause = 4 * time.Second
	}
	c.engine.After(sim.Exp(r, pause), func() {
		if !c.hasFaults() {
			return
		}
		for _, n := range c.partitionIDs {
			s, ok := c.state(n)
			if !ok || s.Leader < 0 || !c.broker(s.Leader).up || c.broker(s.Leader).parts[n] == nil {
				continue
			}
			p := c.broker(s.Leader).parts[n]
			if hw, known := p.replica.HighWatermark(); known && hw > p.log.start && p.log.synced >= hw {
				c.broker(s.Leader).trim(p, hw)
			}
		}
		c.finishJobsLater(r)
	})
}

func (c *cluster) allUp() bool {
	return !slices.ContainsFunc(c.brokers, func(b *broker) bool { return !b.up })
}

// electWithoutTheBest lets one replica fall behind, and has it elected while the other brokers are down.
func (c *cluster) electWithoutTheBest(r *rand.Rand) bool {
	stale := c.pick(r, func(b *broker) bool { return b.up && b.parts[0] != nil })
	if stale == nil || !c.allUp() || c.engine.Now() > c.faultsEnd-15*time.Second {
		return false
	}
	stale.stop()
	c.engine.After(2*time.Second, func() {
		for _, b := range c.brokers {
			if b.up {
				b.stop()
			}
			c.engine.After(5*time.Second, func() { c.restartLater(b, r, 2*time.Second) })
		}
		stale.start()
	})
	c.engine.After(3*time.Second, func() {
		s, _ := c.state(0)
		if s.Leader >= 0 || c.controller() != stale || slices.Contains(s.Complete(), stale.id) {
			return
		}
		c.engine.Mark("unclean.best.away")
		c.check.truth[0].uncleanRequested = true
		stale.ctl.ElectLeader(c.token(), topicName, 0, controller.Unclean)
		stale.drain()
	})
	return true
}

// forgetEpochs restarts a broker without the start epochs of its logs, as after a release that kept none. An unknown
// epoch cannot be compared with that of a stale log, so the fault spares the partitions that have such a log.
func (c *cluster) forgetEpochs(r *rand.Rand) bool {
	b := c.pick(r, isUp)
	if b == nil {
		return false
	}
	b.stop()
	for _, n := range c.partitionIDs {
		if l := b.disk.logs[n]; l != nil && c.oneHistory(n) {
			l.epochs.Cache = l.epochs.Cache.TruncateStart(l.start).TruncateEnd(l.end())
		}
	}
	c.restartLater(b, r, 200*time.Millisecond)
	return true
}

// oneHistory reports whether all logs of a partition, and their backups, agree with its committed records.
func (c *cluster) oneHistory(n int32) bool {
	t := c.check.truth[n]
	stale := func(d *disk) bool { return d != nil && d.logs[n] != nil && !d.logs[n].agrees(t.committed) }
	return len(t.divergent) == 0 && !slices.ContainsFunc(c.brokers, func(b *broker) bool { return stale(b.disk) || stale(b.backup) })
}
