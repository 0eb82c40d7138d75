package mqsim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/clocksim"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// cluster is brokers, clients, a network and a model of ZooKeeper.
type cluster struct {
	clocks      *clocksim.Clocks
	engine      *sim.Engine
	rng         *rand.Rand
	net         *sim.Net[msg]
	zk          *ensemble
	brokers     []*broker
	check       *checker
	clients     []*client // one a partition
	routeFaults map[route]routeFault

	partitions     int
	replicas       int
	minInsync      int
	relaxedFlush   bool // the topic relaxes flush
	jobQueue       bool // records come in bursts, and are deleted soon after their commit
	lagTicks       int
	compareTicks   int
	diagnosisTicks int
	sessionTimeout time.Duration
	syncDelay      time.Duration
	slowWrites     float64
	tokens         uint64
	pace           time.Duration // mean time between a client's requests
	partitionIDs   []int32

	faultsEnd time.Duration
	// A broker puts off this share of its reads of a new assignment, by this mean time.
	lateAssignments     float64
	lateAssignmentDelay time.Duration
}

// drawCluster makes a cluster as the seed says.
func drawCluster(e *sim.Engine) *cluster { return drawClusterOfAtLeast(e, 3) }

func drawClusterOfAtLeast(e *sim.Engine, brokers int) *cluster {
	r := e.Rand("cluster")
	c := &cluster{
		engine: e, rng: r, partitions: 1 + r.IntN(2), replicas: 3, minInsync: 1 + min(r.IntN(4), 1), relaxedFlush: sim.Chance(r, 0.35),
		lagTicks: 3 + r.IntN(20), sessionTimeout: time.Duration(sim.LogUniform(r, 3e8, 2e9)),
		syncDelay: time.Duration(sim.LogUniform(r, 2e5, 2e7)), pace: 45 * time.Millisecond,
		faultsEnd: faultPhase, lateAssignments: 0.4, lateAssignmentDelay: 100 * time.Millisecond,
	}
	if sim.Chance(r, 0.3) {
		c.slowWrites = sim.LogUniform(r, 0.01, 0.3)
	}
	lag, net := time.Duration(sim.LogUniform(r, 1e5, 1e8)), time.Duration(sim.LogUniform(r, 1e5, 5e6))
	c.build(max(brokers, 3+r.IntN(3)), lag, net, sim.DrawNetFaults(e.Rand("swarm")))
	if sim.Chance(r, 0.5) {
		c.zk.breakRate = sim.LogUniform(r, 0.01, 0.3)
	}
	c.compareTicks = 5 + e.Rand("comparison").IntN(35)
	c.diagnosisTicks = diagnosisTicks
	c.brokers[0].noFailover = sim.Chance(r, 0.2)
	return c
}

// build makes the parts; brokers are not started.
func (c *cluster) build(brokers int, lag, net time.Duration, faults sim.NetFaults) {
	c.zk = newEnsemble(c.engine, lag, net)
	c.check, c.routeFaults = newChecker(c), map[route]routeFault{}
	c.zk.onCommit = c.check.committedTxn
	c.net = sim.NewNet[msg](c.engine, brokers+1, faults, c)
	for i := range brokers {
		c.brokers = append(c.brokers, c.newBroker(int32(i+1)))
	}
	for n := range c.partitions {
		c.partitionIDs = append(c.partitionIDs, int32(n))
		c.clients = append(c.clients, &client{c: c, n: int32(n)})
	}
}

// hasFaults reports whether the time of faults still lasts.
func (c *cluster) hasFaults() bool { return c.engine.Now() < c.faultsEnd }

func (c *cluster) allPartitions() []int32 { return c.partitionIDs }

func (c *cluster) config(b *broker, n int32, replicas []int32) replicastate.Config {
	return replicastate.Config{
		Broker: b.id, Incarnation: b.incarnation, Replicas: replicas, MinInsync: c.minInsync, Durable: !c.relaxedFlush, LagTicks: c.lagTicks,
		CompareTicks: c.compareTicks, Live: b.liveIncarnation,
		Fitness: b.fitness(n), DiagnosisTicks: c.diagnosisTicks, FetchTicks: fetchTicks,
	}
}

func (b *broker) liveIncarnation(id int32) int64 {
	node, live := b.image[zklayout.BrokerPath(id)]
	if !live {
		return zklayout.NoIncarnation
	}
	registration, _ := zklayout.DecodeBroker(node.data)
	return registration.Incarnation
}

func (c *cluster) broker(id int32) *broker { return c.brokers[id-1] }

// controller returns the broker whose controller acts, as far as it knows.
func (c *cluster) controller() *broker {
	for _, b := range c.brokers {
		if b.up && b.ctl.Role().Active {
			return b
		}
	}
	return nil
}

func (c *cluster) token() uint64 { c.tokens++; return c.tokens }

// create asks for the topic until it is there.
func (c *cluster) create() {
	if c.zk.store.nodes[zklayout.TopicPath(topicName)] != nil {
		return
	}
	if b := c.controller(); b != nil && len(b.image) > 0 {
		b.ctl.CreateTopic(c.token(), controller.TopicSpec{Name: topicName, Partitions: c.partitions, Replicas: c.replicas})
		b.drain()
	}
	c.engine.After(100*time.Millisecond, c.create)
}

func (c *cluster) replied(b *broker, r controller.Reply) {
	c.engine.Tracef("controller %d replies %d: %d %s", b.id, r.Token, r.Code, r.Text)
	c.engine.Mark(fmt.Sprintf("reply.%d", r.Code))
}

// state is the truth about a partition's state.
func (c *cluster) state(n int32) (zklayout.PartitionState, bool) {
	return c.check.truth[n].state, c.check.truth[n].hasState
}

// msg is what brokers and clients send one another.
type msg struct {
	kind  kind
	n     int32
	id    uint64
	req   replicastate.FetchRequest
	resp  replicastate.FetchResponse
	recs  []rec
	gone  []bool // which of recs the leader has no more
	value int64
	all   bool // acks=all
	code  kerr.Code
	at    int64 // offset
	epoch int32
	hw    int64
	known bool
	start int64

	origin origin // of the leader's log
}

type kind uint8

const (
	fetchRequest kind = iota
	fetchResponse
	produceRequest
	produceResponse
	consumeRequest
	consumeResponse
)

func (c *cluster) clientNode() int { return len(c.brokers) }

// Deliver implements sim.Receiver.
func (c *cluster) Deliver(to, from int, m msg) {
	if to == c.clientNode() {
		c.clients[m.n].deliver(m)
		return
	}
	b := c.brokers[to]
	p := b.parts[m.n]
	if !b.up {
		return
	}
	if p == nil {
		if m.kind == produceRequest || m.kind == consumeRequest {
			m.kind++
			m.code = kerr.NotLeaderOrFollower
			c.net.Send(to, from, m)
		}
		return
	}
	switch m.kind {
	case fetchRequest:
		b.serve(p, from, m)
	case fetchResponse:
		b.onFetchResponse(p, m)
	case produceRequest:
		b.produce(p, from, m)
	case consumeRequest:
		b.consume(p, from, m)
	}
	b.drain()
}

// Reset implements sim.Receiver.
func (c *cluster) Reset(at, peer int) {
	if at == c.clientNode() || !c.brokers[at].up {
		return
	}
	for _, n := range c.partitionIDs {
		if p := c.brokers[at].parts[n]; p != nil && int(p.lastFetch.Leader)-1 == peer {
			p.fetchID = 0
		}
	}
}

// fetchTimeout is how long a follower waits for a response before it fetches again.
const fetchTimeout = 500 * time.Millisecond

// sendFetch sends the next fetch, unless one is under way.
func (b *broker) sendFetch(p *partition) {
	now := b.c.engine.Now()
	if p.fetchID != 0 && now-p.sentAt < fetchTimeout {
		return
	}
	req, ok := p.replica.NextFetch()
	if !ok || int(req.Leader) > len(b.c.brokers) {
		return
	}
	if b.c.routeFaults[route{b.id, req.Leader}].blocksFetches {
		p.silencedAt = now
		return
	}
	if b.c.net.IsCut(b.node(), int(req.Leader)-1) {
		p.silencedAt = now + fetchTimeout // the fetch is lost, and the next one follows only then
	}
	p.fetchID, p.sentAt, p.lastFetch = b.c.token(), now, req
	b.c.net.Send(b.node(), int(req.Leader)-1, msg{kind: fetchRequest, n: p.n, id: p.fetchID, req: req})
}

func (b *broker) serve(p *partition, from int, m msg) {
	role := p.replica.Role()
	compares := role.Kind == replicastate.Comparing && role.Epoch == m.req.LeaderEpoch
	if compares {
		p.reports = append(p.reports, m.req)
	}
	a := p.replica.Fetch(m.req)
	counts := compares && (a.Code == kerr.NotLeaderOrFollower || a.Code == kerr.None)
	if counts && !slices.Contains(p.reporters, m.req.Replica) {
		p.reporters = append(p.reporters, m.req.Replica)
	}
	a.StartEpoch = wire.EpochOf(p.log.origin().epoch)
	if m.req.LastEpoch < 0 && m.req.Offset > 0 {
		b.c.engine.Mark("fetch.unknown.epoch")
	}
	out := msg{kind: fetchResponse, n: p.n, id: m.id, resp: a, origin: p.log.origin()}
	if a.Code == kerr.None && a.DivergingEpoch < 0 {
		out.recs = p.log.read(m.req.Offset, 20)
		out.gone, out.resp.Erased = p.log.goneFrom(m.req.Offset, len(out.recs)), p.log.erased
	}
	b.c.net.Send(b.node(), from, out)
}

func (b *broker) onFetchResponse(p *partition, m msg) {
	if m.id == p.fetchID {
		p.fetchID = 0
	} else {
		b.c.engine.Mark("fetch.answer.stale")
	}
	if m.resp.Erased <= p.log.erased {
		m.resp.Erased = 0
	}
	if b.diskFault == zklayout.DiskFull && len(m.recs) > 0 {
		return
	}
	act := p.replica.HandleFetch(m.resp, len(m.recs) > 0)
	switch act.Kind {
	case replicastate.Append:
		b.write(p, func() {
			b.c.check.copied(b, p, m.recs)
			p.log.markCompactedAway(p.log.end(), m.gone)
			p.log.append(m.recs...)
			p.replica.EndAppend(p.log.end())
		})
	case replicastate.Truncate:
		b.c.engine.Mark("truncate")
		b.c.engine.Tracef("broker %d partition %d truncates from %d to %d", b.id, p.n, p.log.end(), act.Offset)
		b.write(p, func() {
			b.c.check.truncated(b, p, act.Offset)
			b.prepareTruncation(p, act, m.resp)
			p.log.truncate(act.Offset)
			p.replica.EndTruncate(act.Offset)
		})
	case replicastate.Reset:
		b.c.engine.Mark("reset")
		if m.resp.Code == kerr.None && m.resp.DivergingEpoch < 0 && p.log.end() > p.log.start {
			b.c.engine.Mark("missed.tombstone")
		}
		b.write(p, func() {
			b.c.check.truncated(b, p, 0)
			b.prepareTruncation(p, act, m.resp)
			p.log.reset(act.Offset, act.Erased)
			p.log.setOrigin(m.origin)
			p.replica.EndReset(act.Offset)
		})
	default:
		if hw, _ := p.replica.HighWatermark(); m.resp.Code == kerr.None && m.resp.LogStart > p.log.start && m.resp.LogStart <= hw {
			b.trim(p, m.resp.LogStart)
		}
		return
	}
	b.sendFetch(p)
}

func (b *broker) trim(p *partition, start int64) {
	b.c.engine.Mark("trim")
	if p.replica.Role().Kind == replicastate.Leader {
		b.c.check.leaderDeletes(p, start)
	}
	p.log.trim(start)
	p.replica.SetLogStart(start)
}

func (b *broker) produce(p *partition, from int, m msg) {
	out := msg{kind: produceResponse, n: m.n, id: m.id, value: m.value, all: m.all}
	reply := func(code kerr.Code) {
		out.code = code
		b.c.net.Send(b.node(), from, out)
	}
	if b.diskFault == zklayout.DiskFull {
		reply(kerr.KafkaStorageError)
		return
	}
	epoch, code := p.replica.BeginAppend(-1, m.all)
	switch code {
	case replicastate.Busy:
		if b.diskFault == "" { // else the client gives up
			b.after(2*time.Millisecond, func() { b.produce(p, from, m); b.drain() })
		}
	case kerr.None:
		b.write(p, func() {
			out.at = p.log.end()
			b.c.check.noteLeaderAppend(b, p, rec{epoch, m.value})
			p.log.append(rec{epoch, m.value})
			p.replica.EndAppend(p.log.end())
			token := b.c.token()
			p.waiting[token] = reply
			if m.all {
				p.replica.WaitAll(epoch, out.at+1, token)
			} else {
				p.replica.WaitSynced(epoch, out.at+1, token)
			}
		})
	default:
		reply(code)
	}
}

func (b *broker) consume(p *partition, from int, m msg) {
	out := msg{kind: consumeResponse, n: m.n, id: m.id, at: m.at, code: p.replica.CheckReader(m.epoch)}
	if out.code == kerr.None {
		out.hw, out.known = p.replica.HighWatermark()
		out.epoch, out.start = p.replica.Role().Epoch, p.log.start
		if m.at < p.log.start || m.at > p.log.end() {
			out.code = kerr.OffsetOutOfRange
		} else if m.at < out.hw {
			out.recs = p.log.read(m.at, int(min(out.hw-m.at, 50)))
		}
	}
	b.c.net.Send(b.node(), from, out)
}

// client produces to a partition and reads it.
type client struct {
	c      *cluster
	n      int32
	id     uint64 // of the newest read
	offset int64
	epoch  int32
	hw     int64
	sent   int
	done   int
	stop   bool
}

func (k *client) run() {
	if k.stop {
		return
	}
	k.read()
	k.produce(sim.Chance(k.c.rng, 0.75))
	pace := k.c.pace
	if k.c.jobQueue && k.c.hasFaults() {
		pace = time.Millisecond
		if sim.Chance(k.c.rng, 0.25) {
			pace = 700 * time.Millisecond
		}
	}
	k.c.engine.After(sim.Exp(k.c.rng, pace), k.run)
}

// leader is where the client believes the leader to be.
func (k *client) leader() int {
	if s, ok := k.c.state(k.n); ok && s.Leader > 0 && !sim.Chance(k.c.rng, 0.1) {
		k.epoch = max(k.epoch, s.LeaderEpoch)
		return int(s.Leader) - 1
	}
	return k.c.rng.IntN(len(k.c.brokers))
}

func (k *client) produce(all bool) {
	k.sent++
	id := k.c.token()
	k.c.net.Send(k.c.clientNode(), k.leader(), msg{kind: produceRequest, n: k.n, id: id, value: int64(id), all: all})
}

func (k *client) read() {
	k.id = k.c.token()
	leader := k.leader()
	k.c.net.Send(k.c.clientNode(), leader, msg{kind: consumeRequest, n: k.n, id: k.id, at: k.offset, epoch: k.epoch})
}

func (k *client) deliver(m msg) {
	switch m.kind {
	case produceResponse:
		k.c.engine.Mark(fmt.Sprintf("produce.%d", m.code))
		if m.code == kerr.None {
			k.done++
			if m.all {
				k.c.check.acked(k, m.at, m.value)
			}
		}
	case consumeResponse:
		if m.id == k.id {
			k.consumed(m)
		}
	}
}

func (k *client) consumed(m msg) {
	switch m.code {
	case kerr.None:
	case kerr.OffsetOutOfRange:
		if m.at < m.start {
			k.offset = m.start
			k.c.engine.Mark("consume.behind.start")
		} else {
			k.c.check.failf("partition %d: a reader at %d is beyond the log of the leader of epoch %d", k.n, m.at, m.epoch)
		}
		return
	default:
		return
	}
	k.epoch = max(k.epoch, m.epoch)
	if m.known {
		if m.hw < k.hw {
			k.c.check.failf("P13: partition %d: high watermark %d after %d", k.n, m.hw, k.hw)
		}
		k.hw = m.hw
	}
	k.c.check.read(k.n, m.at, m.recs)
	k.offset = m.at + int64(len(m.recs))
	k.c.engine.Count("consumed", uint64(len(m.recs)))
	if len(m.recs) > 0 && !k.stop {
		k.read()
	}
}

// pick returns a broker of those that pass, nil if none does.
func (c *cluster) pick(r *rand.Rand, pass func(*broker) bool) *broker {
	all := slices.DeleteFunc(slices.Clone(c.brokers), func(b *broker) bool { return !pass(b) })
	if len(all) == 0 {
		return nil
	}
	return all[r.IntN(len(all))]
}
