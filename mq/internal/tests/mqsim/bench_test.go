package mqsim

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/internal/testtools/script"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// bench is one partition on a few brokers whose every step a script takes: nothing happens by itself.
type bench struct {
	store   *store
	id      zklayout.ID
	brokers []*benchBroker
	min     int
	relaxed bool
	lag     int
	compare int              // ticks that a comparison of logs waits; 0: a broker that boots trusts its log
	names   map[int64]string // values: what the script calls them
	values  map[string]int64
	held    map[string]func() // what a script has held back
	waiting map[uint64]string
	tokens  uint64
	out     strings.Builder
}

// benchBroker is a broker of a bench.
type benchBroker struct {
	id          int32
	up          bool
	unclean     bool
	incarnation int64
	dir         zklayout.ID
	log         *modelLog
	hw          int64
	replica     *replicastate.Replica
	write       *replicastate.StateWrite
	read        bool
	held        map[string]replicastate.FetchResponse
	heldRecs    map[string][]rec
}

func (n *bench) printf(format string, args ...any) { fmt.Fprintf(&n.out, format+"\n", args...) }

// TestScripts tells the stories that broke other systems, one a file.
func TestScripts(t *testing.T) {
	script.Walk(t, "testdata", func(t *testing.T, file string) {
		var n *bench
		script.Run(t, file, func(t *testing.T, c *script.Cmd) string {
			if c.Name == "cluster" {
				n = newBench(c)
			} else {
				n.run(c)
			}
			out := n.out.String()
			n.out.Reset()
			return out
		})
	})
}

func newBench(c *script.Cmd) *bench {
	n := &bench{
		store: newStore(), id: zklayout.NewID(rand.New(rand.NewPCG(1, 1))), min: c.IntOr("min", 1), relaxed: c.Has("relaxed"), lag: c.IntOr("lag", 10),
		compare: c.IntOr("compare", 0),
		names:   map[int64]string{}, values: map[string]int64{}, held: map[string]func(){}, waiting: map[uint64]string{},
	}
	count := c.IntOr("brokers", 3)
	var replicas []int32
	for i := range count {
		b := &benchBroker{id: int32(i + 1), up: true, incarnation: -1, dir: zklayout.ID{byte(i + 1)}, log: &modelLog{}}
		n.brokers = append(n.brokers, b)
		replicas = append(replicas, b.id)
	}
	n.must(c, zklayout.Create(zklayout.TopicPath(topicName), zklayout.EncodeTopic(zklayout.Topic{ID: n.id, Replicas: [][]int32{replicas}})),
		zklayout.Create(zklayout.TopicIDPath(topicName, n.id), nil), zklayout.Create(zklayout.PartitionsPath(topicName), nil), zklayout.Create(zklayout.PartitionPath(topicName, 0), nil))
	for _, b := range n.brokers {
		n.boot(b)
		n.register(c, b)
	}
	n.control(c, n.brokers[0])
	for _, b := range n.brokers {
		n.show(b)
	}
	return n
}

func (n *bench) must(c *script.Cmd, ops ...zklayout.Op) {
	if !n.store.multi(ops, 0) {
		c.Fatalf("ZooKeeper refuses %v", ops)
	}
}

// broker returns the broker that is the command's i-th word.
func (n *bench) broker(c *script.Cmd, i int) *benchBroker {
	if words := c.Positional(); i < len(words) {
		if id, err := strconv.Atoi(words[i]); err == nil && id >= 1 && id <= len(n.brokers) {
			return n.brokers[id-1]
		}
	}
	c.Fatalf("no broker as word %d", i)
	return nil
}

func (n *bench) run(c *script.Cmd) {
	switch c.Name {
	case "print":
		n.print()
		return
	case "show":
		for i := range c.Positional() {
			n.show(n.broker(c, i))
		}
		return
	case "land":
		n.held[c.Positional()[0]]()
		return
	}
	b := n.broker(c, 0)
	switch c.Name {
	case "produce":
		n.produce(c, b)
	case "sync":
		b.log.synced = b.log.end()
		b.replica.Synced(b.log.synced)
	case "fetch":
		for range c.IntOr("times", 1) {
			n.fetch(c, b)
		}
	case "deliver":
		n.deliver(b, b.held[c.String("held")], b.heldRecs[c.String("held")], true)
	case "tick":
		for range c.Int("n") {
			b.replica.Tick()
		}
	case "write":
		n.write(c, b)
	case "read":
		if b.read {
			b.read = false
			n.show(b)
			b.replica.ReadDone(true)
		}
	case "crash":
		n.crash(c, b)
	case "vanish":
		n.must(c, zklayout.Delete(zklayout.BrokerPath(b.id), zklayout.AnyVersion))
	case "boot":
		n.boot(b)
	case "fence":
		n.fence(c, b)
	case "leave":
		n.leave(c, b)
	case "register":
		n.register(c, b)
	case "fail":
		b.replica.Fail()
	case "trim":
		b.log.trim(c.Int64("to"))
		b.replica.SetLogStart(b.log.start)
	case "lead": // an election as one on request is: the ISR stays
		z, s := n.state()
		s.Leader, s.LeaderIncarnation, s.LeaderEpoch = b.id, b.incarnation, s.LeaderEpoch+1
		n.must(c, zklayout.Set(zklayout.StatePath(topicName, 0), zklayout.EncodeState(s), z.version))
	case "controller":
		n.control(c, b)
	default:
		c.Fatalf("no such command")
	}
	n.drain(b)
}

func (n *bench) state() (*znode, zklayout.PartitionState) {
	z := n.store.nodes[zklayout.StatePath(topicName, 0)]
	if z == nil {
		return nil, zklayout.PartitionState{}
	}
	s, err := zklayout.DecodeState(z.data)
	if err != nil {
		panic(err)
	}
	return z, s
}

func (n *bench) show(b *benchBroker) {
	if z, s := n.state(); z != nil && b.up {
		b.replica.SetState(s, z.version)
		n.drain(b)
	}
}

// drain tells what a replica wants, and keeps it for the commands write and read.
func (n *bench) drain(b *benchBroker) {
	if !b.up {
		return
	}
	for rd, ok := b.replica.Ready(); ok; rd, ok = b.replica.Ready() {
		if rd.Role != nil {
			n.printf("%d: %s, epoch %d", b.id, rd.Role.Kind, rd.Role.Epoch)
			if rd.Role.Kind == replicastate.Leader {
				b.log.epochs.Assign(rd.Role.Epoch, rd.Role.EpochStart)
			}
		}
		if rd.HighWatermarkMoved {
			b.hw, _ = b.replica.HighWatermark()
			n.printf("%d: high watermark %d", b.id, b.hw)
		}
		for _, a := range rd.Acks {
			n.printf("%d: %s answered %d", b.id, n.waiting[a.Token], a.Code)
		}
		if rd.Write != nil {
			w := *rd.Write
			b.write = &w
			n.printf("%d: wants to write: %s, ISR %v, at version %d", b.id, w.Reason, w.State.ISR, w.Version)
		}
		if rd.Read {
			b.read = true
			n.printf("%d: wants to read", b.id)
		}
	}
}

func (n *bench) produce(c *script.Cmd, b *benchBroker) {
	name := c.Positional()[1]
	all := !c.Has("one")
	epoch, code := b.replica.BeginAppend(-1, all)
	if code != kerr.None {
		n.printf("%d: %s answered %d", b.id, name, code)
		return
	}
	if n.values[name] == 0 {
		n.values[name] = int64(len(n.values) + 1)
		n.names[n.values[name]] = name
	}
	b.log.append(rec{epoch, n.values[name]})
	b.replica.EndAppend(b.log.end())
	n.printf("%d: %s at %d", b.id, name, b.log.end()-1)
	n.tokens++
	n.waiting[n.tokens] = name
	if all {
		b.replica.WaitAll(epoch, b.log.end(), n.tokens)
	} else {
		b.replica.WaitSynced(epoch, b.log.end(), n.tokens)
	}
	n.drain(b)
	if !c.Has("unsynced") {
		b.log.synced = b.log.end()
		b.replica.Synced(b.log.synced)
	}
}

// fetch does a follower's whole fetch; with hold= the response is kept for deliver, with lost it is lost.
func (n *bench) fetch(c *script.Cmd, b *benchBroker) {
	req, ok := b.replica.NextFetch()
	if !ok {
		n.printf("%d: does not fetch", b.id)
		return
	}
	if _, ok := c.Lookup("incarnation"); ok {
		req.Incarnation = c.Int64("incarnation")
	}
	lead := n.brokers[req.Leader-1]
	if !lead.up {
		n.printf("%d: broker %d is down", b.id, lead.id)
		return
	}
	n.printf("%d: fetches from %d in epoch %d: offset %d, last epoch %d", b.id, lead.id, req.LeaderEpoch, req.Offset, req.LastEpoch)
	a := lead.replica.Fetch(req)
	a.StartEpoch = wire.EpochOf(lead.log.origin().epoch)
	n.drain(lead)
	var recs []rec
	if a.Code == kerr.None && a.DivergingEpoch < 0 {
		recs = lead.log.read(req.Offset, c.IntOr("max", 100))
	}
	switch name, held := c.Lookup("hold"); {
	case held:
		b.held[name], b.heldRecs[name] = a, recs
	case !c.Has("lost"):
		n.deliver(b, a, recs, !c.Has("unsynced"))
	}
}

func (n *bench) deliver(b *benchBroker, a replicastate.FetchResponse, recs []rec, sync bool) {
	act := b.replica.HandleFetch(a, len(recs) > 0)
	if act.SetAside {
		n.printf("%d: sets aside from %d", b.id, act.AsideFrom)
	}
	switch act.Kind {
	case replicastate.Append:
		n.printf("%d: appends %d at %d", b.id, len(recs), act.Offset)
		b.log.append(recs...)
		b.replica.EndAppend(b.log.end())
		if sync {
			b.log.synced = b.log.end()
			b.replica.Synced(b.log.synced)
		}
	case replicastate.Truncate:
		n.printf("%d: truncates to %d", b.id, act.Offset)
		b.log.truncate(act.Offset)
		b.replica.EndTruncate(act.Offset)
	case replicastate.Reset:
		n.printf("%d: starts anew at %d", b.id, act.Offset)
		b.log.reset(act.Offset, act.Erased)
		b.log.setOrigin(origin{epoch: a.StartEpoch.Epoch()})
		b.replica.EndReset(act.Offset)
	case replicastate.Stale:
		n.printf("%d: refused with %d", b.id, a.Code)
	default:
		n.printf("%d: nothing new", b.id)
	}
}

// write carries out what a leader wants to write: as it is; with answer=lost; with lost; or with hold=NAME, to land
// later.
func (n *bench) write(c *script.Cmd, b *benchBroker) {
	w := b.write
	if w == nil {
		c.Fatalf("broker %d wants to write nothing", b.id)
	}
	b.write = nil
	do := func() zklayout.Outcome {
		if n.store.multi(replicastate.StateOps(topicName, n.id, 0, w.State, w.Version, w.Joins), 0) {
			n.printf("ZooKeeper: ISR %v, version %d", w.State.ISR, w.Version+1)
			return zklayout.Committed
		}
		n.printf("ZooKeeper: refused")
		return zklayout.Refused
	}
	name, held := c.Lookup("hold")
	switch {
	case held && c.Has("inflight"):
		n.held[name] = func() { b.replica.WriteDone(w.ID, do()); n.drain(b) }
	case held:
		n.held[name] = func() { do() }
		b.replica.WriteDone(w.ID, zklayout.Unknown)
	case c.Has("lost"):
		b.replica.WriteDone(w.ID, zklayout.Unknown)
	case c.Has("unanswered"):
		do()
		b.replica.WriteDone(w.ID, zklayout.Unknown)
	default:
		b.replica.WriteDone(w.ID, do())
	}
}

func (n *bench) crash(c *script.Cmd, b *benchBroker) {
	b.up, b.write, b.read, b.unclean = false, nil, false, true
	keep := int64(c.IntOr("keep", int(b.log.end())))
	if c.Has("power") {
		keep = b.log.synced
	}
	b.log.loseFrom(keep)
	b.hw = int64(c.IntOr("saved", int(b.hw)))
	if c.Has("wipe") {
		b.log, b.hw, b.dir[1] = &modelLog{}, 0, b.dir[1]+1
	}
}

// boot starts the process: it knows its disk, and what ZooKeeper shows, but is not registered.
func (n *bench) boot(b *benchBroker) {
	b.up, b.incarnation = true, -1
	b.held, b.heldRecs = map[string]replicastate.FetchResponse{}, map[string][]rec{}
	var replicas []int32
	for _, o := range n.brokers {
		replicas = append(replicas, o.id)
	}
	b.replica = replicastate.New(replicastate.Config{Broker: b.id, Incarnation: -1, Replicas: replicas, MinInsync: n.min, Durable: !n.relaxed, LagTicks: n.lag, CompareTicks: n.compare},
		replicastate.Log{Start: b.log.start, End: b.log.end(), Synced: b.log.synced, HighWatermark: b.hw, Reopened: n.compare > 0 && b.unclean}, &b.log.epochs)
	n.show(b)
}

func (n *bench) former(b *benchBroker) (zklayout.Incarnation, int32) {
	z := n.store.nodes[zklayout.IncarnationPath(b.id)]
	if z == nil {
		return zklayout.Incarnation{}, -1
	}
	v, err := zklayout.DecodeIncarnation(z.data)
	if err != nil {
		panic(err)
	}
	return v, z.version
}

func (n *bench) fence(c *script.Cmd, b *benchBroker) {
	former, version := n.former(b)
	n.must(c, replicastate.FenceOps(b.id, former, version)...)
}

// leave leaves the ISR if the broker's data is not what it was.
func (n *bench) leave(c *script.Cmd, b *benchBroker) {
	former, _ := n.former(b)
	if !(n.relaxed && b.unclean) && slices.Contains(former.Directories, zklayout.Directory{ID: b.dir}) {
		return
	}
	z, s := n.state()
	if next, changed := replicastate.Leave(s, b.id); z != nil && changed {
		n.must(c, replicastate.StateOps(topicName, n.id, 0, next, z.version, nil)...)
		n.printf("%d: leaves: %s", b.id, zklayout.EncodeState(next))
	}
}

// register does what is left of rejoining: fence and leave, unless they were done step by step.
func (n *bench) register(c *script.Cmd, b *benchBroker) {
	if n.store.nodes[zklayout.BrokerPath(b.id)] != nil {
		c.Fatalf("broker %d is registered still", b.id)
	}
	if !c.Has("fenced") {
		n.fence(c, b)
		n.leave(c, b)
	}
	_, version := n.former(b)
	reg := zklayout.Broker{}
	features := zklayout.Features{Release: release.Current}
	n.must(c, replicastate.RegisterOps(b.id, &reg, zklayout.Incarnation{Directories: []zklayout.Directory{{ID: b.dir}}, Features: features}, version)...)
	b.incarnation, b.unclean = reg.Incarnation, false
	b.replica.Register(b.incarnation)
}

// control lets a new controller on this broker do all that there is to do.
func (n *bench) control(c *script.Cmd, b *benchBroker) {
	ctl := controller.New(controller.Config{Broker: b.id, Rand: rand.New(rand.NewPCG(1, 1)), UncleanElection: c.Has("unclean")})
	for _, p := range slices.Sorted(maps.Keys(n.store.nodes)) {
		z := n.store.nodes[p]
		ctl.Put(controller.Node{Path: p, Data: z.data, Version: z.version, Mzxid: z.mzxid, Owner: z.owner})
	}
	session := int64(n.tokens + 1000)
	n.tokens++
	if n.store.nodes[zklayout.ControllerPath] != nil {
		n.must(c, zklayout.Delete(zklayout.ControllerPath, zklayout.AnyVersion))
		ctl.Remove(zklayout.ControllerPath, 0)
	}
	ctl.Start(session, 0)
	for rd, ok := ctl.Ready(); ok; rd, ok = ctl.Ready() {
		for _, w := range rd.Writes {
			outcome := zklayout.Refused
			if n.store.multi(w.Ops, session) {
				outcome = zklayout.Committed
			}
			if w.Reason != "stand for controller" {
				n.printf("controller: %s", w.Reason)
			}
			ctl.Done(w.ID, outcome)
		}
		for _, p := range rd.Reads {
			c.Fatalf("the controller reads %s, but nothing happens beside it", p)
		}
	}
}

func (n *bench) print() {
	if z, s := n.state(); z != nil {
		n.printf("state: leader %d, epoch %d, ISR %v, suspect %v, version %d", s.Leader, s.LeaderEpoch, s.ISR, s.Untrusted, z.version)
		if len(s.Eligible) > 0 {
			n.printf("eligible: %v", s.Eligible)
		}
	}
	for _, b := range n.brokers {
		var recs []string
		for i, r := range b.log.recs {
			mark := ""
			if b.log.start+int64(i) >= b.log.synced {
				mark = "?"
			}
			recs = append(recs, fmt.Sprintf("%s/%d%s", n.names[r.value], r.epoch, mark))
		}
		role, hw, known := "down", b.hw, false
		if b.up {
			role = b.replica.Role().Kind.String()
			hw, known = b.replica.HighWatermark()
		}
		note := ""
		if role == "leader" && !known {
			note = " (not known yet)"
		}
		n.printf("%d: %s, from %d: [%s], high watermark %d%s", b.id, role, b.log.start, strings.Join(recs, " "), hw, note)
	}
}
