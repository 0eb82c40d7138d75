package mqsim

import (
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

const topicName = "t"

// broker is a simulated broker. It feeds events to the real state machines, one controller and a replica for each
// partition, and carries out their output on the simulated disk, network and ZooKeeper.
type broker struct {
	c          *cluster
	id         int32
	disk       *disk
	up         bool
	generation int // grows with each start and crash: events from before that do nothing

	conn               *zkConn
	session            int64
	lastZxid           int64
	zkUnreachableUntil time.Duration // no connection to ZooKeeper before
	image              map[string]nodeView
	buffering          bool
	buffered           []string
	rejoining          int // the newest attempt to register

	registered  bool
	incarnation int64
	untrusted   bool // a fresh start with other data than before
	reopening   bool // it has not registered since its start
	startedAt   time.Duration
	readyAt     time.Duration // when it first registered after its start
	backup      *disk         // an older copy of its directory
	ctl         *controller.Controller
	topicID     zklayout.ID
	parts       map[int32]*partition
	stopping    bool
	opened      int // replicas so far

	noFailover  bool // its settings turn fast failover off
	machineDown bool // its machine is down too, and refuses nothing
	peerWatcher
	diskFault zklayout.DiskFault
	watchdog
}

// partition is a replica with its log.
type partition struct {
	n             int32
	replica       *replicastate.Replica
	log           *modelLog
	syncing       bool
	failed        bool
	updatingState bool // a step of a repair is under way
	// lostWatermark is the saved high watermark, if the log ended below it at the start and has not caught up since.
	lostWatermark int64
	syncTarget    int64 // what the sync under way covers
	fetchID       uint64
	sentAt        time.Duration
	silencedAt    time.Duration // until when a fault of the network has kept it from fetching
	lastFetch     replicastate.FetchRequest
	reports       []replicastate.FetchRequest // the fetches that it has got in comparisons since it last led
	reporters     []int32                     // the replicas whose fetches count in its present comparison
	waiting       map[uint64]func(code kerr.Code)
}

func (c *cluster) newBroker(id int32) *broker {
	return &broker{c: c, id: id, disk: newDisk(c.rng)}
}

func (b *broker) node() int { return int(b.id) - 1 }

// guard returns a function that calls fn, unless the broker has crashed or restarted since.
func (b *broker) guard(fn func()) func() {
	life := b.generation
	return func() {
		if b.generation == life {
			fn()
		}
	}
}

func (b *broker) after(d time.Duration, fn func()) { b.c.engine.After(d, b.guard(fn)) }

func (b *broker) start() {
	b.generation++
	b.up, b.stopping, b.registered, b.incarnation = true, false, false, zklayout.NoIncarnation
	b.session, b.lastZxid, b.conn = 0, 0, nil
	b.image, b.parts, b.buffered = map[string]nodeView{}, map[int32]*partition{}, nil
	b.reopening, b.startedAt = true, b.c.engine.Now()
	b.untrusted = !b.disk.clean && b.c.relaxedFlush
	b.disk.clean = false
	b.ctl = controller.New(controller.Config{Broker: b.id, Rand: b.c.rng, ChunkMax: 2, WritesMax: 4})
	b.peerWatcher = peerWatcher{watches: map[controller.Peer]*watch{}, accused: map[controller.Peer]bool{}}
	b.watchdog = watchdog{silentTicks: map[int32]int{}}
	b.c.net.Up(b.node())
	b.c.clocks.Start(b.node())
	b.connect()
	b.tick(0)
}

// crash ends the process. lose says what the disk keeps of records that are not synced.
func (b *broker) crash(lose bool) {
	b.generation++
	b.rejoining++
	b.up, b.registered, b.blockedWrites = false, false, nil
	b.c.net.Down(b.node())
	b.machineDown = lose && sim.Chance(b.c.rng, 0.7)
	for _, other := range b.c.brokers {
		other.hangUp(b.id)
	}
	if b.conn != nil {
		b.conn.sever()
	}
	b.conn = nil
	for _, n := range b.c.allPartitions() {
		l := b.disk.logs[n]
		if l == nil {
			continue
		}
		keep := l.end()
		if lose && l.synced < keep {
			b.c.engine.Mark("crash.lost.tail")
			keep = l.synced + b.c.rng.Int64N(keep-l.synced+1)
		}
		counted := b.c.relaxedFlush && keep < l.end()
		l.loseFrom(keep)
		b.c.check.lost(b, n, counted)
	}
}

// wipe replaces the disk of a broker that is down.
func (b *broker) wipe() {
	b.disk = newDisk(b.c.rng)
	for _, n := range b.c.allPartitions() {
		b.c.check.lost(b, n, true)
	}
}

// stop ends the process cleanly.
func (b *broker) stop() {
	clean := b.registered
	if b.conn != nil {
		b.conn.close()
	}
	b.crash(false)
	b.disk.clean = clean
}

func (b *broker) connect() {
	if !b.up || b.conn != nil {
		return
	}
	if now := b.c.engine.Now(); now < b.zkUnreachableUntil {
		b.after(b.zkUnreachableUntil-now+sim.Exp(b.c.rng, 20*time.Millisecond), b.connect)
		return
	}
	conn := b.c.zk.connect(b.session, b.c.sessionTimeout, b.lastZxid)
	if conn == nil {
		b.expired()
		b.connect()
		return
	}
	if b.session != 0 {
		b.c.engine.Mark("zk.reconnect")
	}
	b.conn, b.session, b.buffering, b.buffered = conn, conn.session.id, true, nil
	life := b.generation
	conn.onEvent = func(path string, _ int64) {
		if b.generation == life {
			b.event(path)
		}
	}
	conn.onBreak = func() {
		if b.generation == life && b.conn == conn {
			b.conn = nil
			b.after(sim.Exp(b.c.rng, 100*time.Millisecond), b.connect)
		}
	}
	b.scan(conn)
}

// expired handles the end of the ZooKeeper session. The broker loses its registration, but keeps running.
func (b *broker) expired() {
	b.c.engine.Mark("broker.session.expired")
	b.session, b.registered = 0, false
	b.rejoining++
	b.ctl.Stop()
	b.drain()
}

// scan sets the watch, and then reads all znodes into the broker's image, its cached copy of the tree. Events wait
// until the scan has ended.
func (b *broker) scan(conn *zkConn) {
	conn.request(false, func() { conn.watching = true }, func() {})
	var all []nodeView
	steps := [][]string{
		{"/controller", "/controller_epoch", "/brokers/ids/", "/brokers/incarnations/"},
		{"/brokers/topics/"},
		{"/brokers/suspicions/", "/brokers/reports/", "/brokers/tombstones/", "/admin/delete_topics/", "/config/topics/"},
	}
	var step func(i int)
	step = func(i int) {
		if i < len(steps) {
			conn.read(false, func(nodes []nodeView, ok bool) {
				if ok {
					all = append(all, nodes...)
					step(i + 1)
				}
			}, steps[i]...)
			return
		}
		b.scanned(all)
	}
	step(0)
}

func (b *broker) scanned(all []nodeView) {
	there := map[string]bool{}
	for _, n := range all {
		there[n.path] = !n.gone
		if !n.gone {
			b.applyZnode(n)
		}
	}
	for _, path := range sortedKeys(b.image) {
		if !there[path] {
			b.c.engine.Mark("scan.deletion")
			b.applyZnode(nodeView{path: path, gone: true})
		}
	}
	b.buffering = false
	events := b.buffered
	b.buffered = nil
	for _, path := range events {
		b.event(path)
	}
	if !b.registered {
		b.rejoin()
	}
	b.drain()
}

func (b *broker) event(path string) {
	if b.buffering {
		b.buffered = append(b.buffered, path)
		return
	}
	conn := b.conn
	if path == zklayout.TopicPath(topicName) && !b.topicID.IsZero() && sim.Chance(b.c.rng, b.c.lateAssignments) {
		b.after(sim.Exp(b.c.rng, b.c.lateAssignmentDelay), func() { // a new assignment is read later than the states that changed with it
			if b.conn == conn {
				b.event(path)
			}
		})
		return
	}
	b.conn.read(false, func(nodes []nodeView, ok bool) {
		if ok {
			b.applyZnode(nodes[0])
			b.drain()
		}
	}, path)
}

// applyZnode applies a znode to the broker's image and to its state machines.
func (b *broker) applyZnode(n nodeView) {
	old, had := b.image[n.path]
	if n.gone {
		if had {
			delete(b.image, n.path)
		}
		b.ctl.Remove(n.path, 0)
	} else {
		if had && n.mzxid < old.mzxid {
			return
		}
		b.lastZxid = max(b.lastZxid, n.mzxid)
		b.image[n.path] = n
		b.ctl.Put(controller.Node{Path: n.path, Data: n.data, Version: n.version, Mzxid: n.mzxid, Owner: n.owner})
	}
	switch ref := zklayout.ParsePath(n.path); ref.Kind {
	case zklayout.KindTopic:
		if !n.gone {
			b.openReplicas(n)
		}
	case zklayout.KindState:
		if p := b.parts[ref.Partition]; p != nil {
			b.applyState(p, n)
		}
	case zklayout.KindReport:
		b.diagnose()
	case zklayout.KindBroker:
		b.diagnose()
		if n.gone { // a scan that began earlier may show the registration once more, and it is then a new one to the controller
			maps.DeleteFunc(b.accused, func(p controller.Peer, _ bool) bool { return p.Broker == ref.Broker })
		}
		if n.gone && ref.Broker == b.id && !b.registered && !b.buffering && b.conn != nil {
			b.rejoin()
		}
	}
}

func (b *broker) applyState(p *partition, n nodeView) {
	if n.gone {
		p.replica.StateGone()
		return
	}
	s, err := zklayout.DecodeState(n.data)
	if err != nil {
		b.c.check.failf("state: %v", err)
		return
	}
	p.replica.SetState(s, n.version)
}

// openReplicas opens the partitions assigned to this broker, and releases the others.
func (b *broker) openReplicas(n nodeView) {
	t, err := zklayout.DecodeTopic(n.data)
	if err != nil {
		b.c.check.failf("topic: %v", err)
		return
	}
	b.topicID = t.ID
	for i, replicas := range t.Replicas {
		n := int32(i)
		if !slices.Contains(replicas, b.id) {
			b.release(n)
			continue
		}
		if p := b.parts[n]; p != nil {
			p.replica.Configure(b.c.config(b, n, replicas))
			continue
		}
		b.opened++
		if b.disk.logs[n] == nil {
			b.disk.logs[n] = &modelLog{}
		}
		l := b.disk.logs[n]
		p := &partition{n: n, log: l, waiting: map[uint64]func(kerr.Code){}}
		found := replicastate.Log{Start: l.start, End: l.end(), Synced: l.synced, HighWatermark: b.disk.hw[n], Reopened: b.reopening || l.end() > 0}
		found.Reopened = found.Reopened || b.disk.repairs[n].copying
		p.replica = replicastate.New(b.c.config(b, n, replicas), found, &l.epochs)
		p.replica.SetDamaged(b.disk.repairs[n].damaged)
		p.lostWatermark = b.c.check.lostWatermarkOf(b, n)
		b.parts[n] = p
		if s, ok := b.image[zklayout.StatePath(topicName, n)]; ok {
			b.applyState(p, s)
		}
	}
}

// rejoin registers, in the steps of replica's rejoin.go; whatever goes wrong starts it over.
func (b *broker) rejoin() {
	b.rejoining++
	try, conn := b.rejoining, b.conn
	again := func() {
		b.after(20*time.Millisecond, func() {
			if b.rejoining == try && b.conn != nil && !b.registered && !b.buffering {
				b.rejoin()
			}
		})
	}
	me, inc := zklayout.BrokerPath(b.id), zklayout.IncarnationPath(b.id)
	step := func(fn func()) func() {
		return b.guard(func() {
			if b.rejoining == try && !b.registered {
				fn()
			}
		})
	}
	conn.read(true, func(nodes []nodeView, ok bool) {
		step(func() {
			switch {
			case !ok:
				again()
			case !nodes[0].gone && nodes[0].owner == b.session:
				reg, _ := zklayout.DecodeBroker(nodes[0].data)
				b.c.engine.Mark("register.found.done")
				b.register(reg.Incarnation)
			case !nodes[0].gone:
				b.c.engine.Mark("register.waits.for.former")
				again()
			default:
				b.fence(conn, nodes[1], step, again)
			}
		})()
	}, me, inc)
}

func (b *broker) fence(conn *zkConn, n nodeView, step func(func()) func(), again func()) {
	version, former := int32(-1), zklayout.Incarnation{}
	if !n.gone {
		version = n.version
		former, _ = zklayout.DecodeIncarnation(n.data)
	}
	untrusted := b.untrusted || (!n.gone && !slices.Contains(former.Directories, zklayout.Directory{ID: b.disk.dir}))
	conn.multi(replicastate.FenceOps(b.id, former, version), func(o zklayout.Outcome) {
		step(func() {
			if o != zklayout.Committed {
				again()
				return
			}
			finish := func() { b.finishRejoin(conn, version+1, step, again) }
			if untrusted && !b.topicID.IsZero() {
				b.leave(conn, b.c.allPartitions(), step, again, finish)
			} else {
				finish()
			}
		})()
	})
}

// leave leaves the ISR of every partition whose data is not to be trusted.
func (b *broker) leave(conn *zkConn, left []int32, step func(func()) func(), again, finish func()) {
	if len(left) == 0 {
		finish()
		return
	}
	n := left[0]
	conn.read(true, func(nodes []nodeView, ok bool) {
		step(func() {
			if !ok {
				again()
				return
			}
			var s zklayout.PartitionState
			if !nodes[0].gone {
				s, _ = zklayout.DecodeState(nodes[0].data)
			}
			next, changed := replicastate.Leave(s, b.id)
			if nodes[0].gone || !changed {
				b.leave(conn, left[1:], step, again, finish)
				return
			}
			b.c.engine.Mark("rejoin.left.isr")
			conn.multi(replicastate.StateOps(topicName, b.topicID, n, next, nodes[0].version, nil), func(o zklayout.Outcome) {
				step(func() {
					if o == zklayout.Unknown {
						again()
					} else {
						b.leave(conn, left, step, again, finish)
					}
				})()
			})
		})()
	}, zklayout.StatePath(topicName, n))
}

func (b *broker) finishRejoin(conn *zkConn, version int32, step func(func()) func(), again func()) {
	reg := zklayout.Broker{Endpoints: []zklayout.Endpoint{{Listener: "PLAINTEXT", Host: "h", Port: 1, Protocol: "PLAINTEXT"}}}
	now := zklayout.Incarnation{Directories: []zklayout.Directory{{ID: b.disk.dir}}, Release: release.Current, Failover: !b.noFailover}
	conn.multi(replicastate.RegisterOps(b.id, &reg, now, version), func(o zklayout.Outcome) {
		step(func() {
			if o == zklayout.Committed {
				b.register(reg.Incarnation)
			} else {
				again()
			}
		})()
	})
}

func (b *broker) register(incarnation int64) {
	if b.reopening {
		b.readyAt = b.c.engine.Now()
	}
	b.registered, b.incarnation, b.untrusted, b.reopening = true, incarnation, false, false
	b.c.check.registered(b)
	b.c.engine.Tracef("broker %d registered, incarnation %d", b.id, incarnation)
	for _, n := range b.c.allPartitions() {
		if p := b.parts[n]; p != nil {
			p.replica.Register(incarnation)
		}
	}
	b.ctl.Start(b.session, 0)
	b.drain()
}

// drain carries out the output of the state machines.
func (b *broker) drain() {
	for again := true; again; {
		again = false
		if rd, ok := b.ctl.Ready(); ok {
			again = true
			b.control(rd)
		}
		for _, n := range b.c.allPartitions() {
			p := b.parts[n]
			if p == nil {
				continue
			}
			if rd, ok := p.replica.Ready(); ok {
				again = true
				b.replicate(p, rd)
			}
			b.c.check.observe(b, p)
		}
	}
}

func (b *broker) control(rd controller.Ready) {
	if rd.Role != nil {
		b.c.check.noteControllerRole(b, *rd.Role)
	}
	if rd.Watch {
		b.rewatch()
	}
	for _, w := range rd.Writes {
		b.c.engine.Tracef("controller %d: %s", b.id, w.Reason)
		accused := b.c.check.accusations(b, w.Ops)
		b.multi(w.Ops, func(o zklayout.Outcome) {
			for _, p := range accused {
				b.accused[p] = o == zklayout.Committed
			}
			b.ctl.Done(w.ID, o)
		})
	}
	for _, path := range rd.Reads {
		b.readSynced(path, func(n nodeView, ok bool) {
			if ok {
				b.applyZnode(n)
			}
			b.ctl.ReadDone(path, ok)
		})
	}
	for _, r := range rd.Replies {
		b.c.replied(b, r)
	}
	for _, n := range rd.Notes {
		b.c.engine.Tracef("controller %d notes: %s", b.id, n)
		b.c.engine.Mark("controller.note")
	}
}

// multi carries a write out on whatever connection there is.
func (b *broker) multi(ops []zklayout.Op, done func(zklayout.Outcome)) {
	fin := func(o zklayout.Outcome) {
		b.c.engine.Mark("write." + o.String())
		done(o)
		b.drain()
	}
	if b.conn == nil {
		b.after(time.Millisecond, func() { fin(zklayout.Unknown) })
		return
	}
	life := b.generation
	b.conn.multi(ops, func(o zklayout.Outcome) {
		if b.generation == life {
			fin(o)
		}
	})
}

func (b *broker) readSynced(path string, done func(nodeView, bool)) {
	life := b.generation
	fail := func() { b.after(30*time.Millisecond, func() { done(nodeView{}, false); b.drain() }) }
	if b.conn == nil {
		fail()
		return
	}
	b.conn.read(true, func(nodes []nodeView, ok bool) {
		switch {
		case b.generation != life:
		case !ok:
			fail()
		default:
			done(nodes[0], true)
			b.drain()
		}
	}, path)
}

// replicate carries out what a replica wants.
func (b *broker) replicate(p *partition, rd replicastate.Ready) {
	if rd.Role != nil {
		b.c.engine.Tracef("broker %d partition %d: %s of epoch %d, leader %d, start %d, %v", b.id, p.n, rd.Role.Kind, rd.Role.Epoch, rd.Role.Leader, rd.Role.EpochStart, p.log)
		if rd.Role.Kind == replicastate.Leader {
			p.log.epochs.Assign(rd.Role.Epoch, rd.Role.EpochStart)
			if rd.Role.LogStart > 0 {
				b.c.engine.Mark("leader.trims")
				b.c.check.trimsAtElection(b, p, rd.Role.LogStart)
				p.log.trim(rd.Role.LogStart)
			}
			b.lowerWatermark(p)
			p.log.compaction.truncateCompaction(p.log.end())
			b.c.check.elected(b, p, *rd.Role)
			b.c.check.noteReturnedRecords(p.n)
			b.c.check.keepsDeletions(b, p)
			p.reports = nil
		}
		p.reporters = nil
	}
	for _, a := range rd.Acks {
		done := p.waiting[a.Token]
		delete(p.waiting, a.Token)
		done(a.Code)
	}
	if rd.Write != nil {
		w := *rd.Write
		b.c.engine.Mark("isr." + string(w.Reason))
		if w.Reason == replicastate.Yield {
			b.c.check.yields(b, p, w.State)
		}
		if w.Reason == replicastate.Abandon {
			b.c.check.abandoned(p, w.State)
		}
		b.c.engine.Tracef("broker %d partition %d: %s to %v at version %d", b.id, p.n, w.Reason, w.State.ISR, w.Version)
		if w.Reason == replicastate.Shrink {
			b.c.check.shrinking(b, p)
		}
		ops := replicastate.StateOps(topicName, b.topicID, p.n, w.State, w.Version, w.Joins)
		if w.Reason.ChoosesISR() {
			ops = append(ops, b.assignmentCheck(p.n, w.State.ISR))
		}
		b.multi(ops, func(o zklayout.Outcome) {
			b.c.engine.Mark("isr." + string(w.Reason) + "." + o.String())
			p.replica.WriteDone(w.ID, o)
		})
	}
	if rd.Read {
		b.readSynced(zklayout.StatePath(topicName, p.n), func(n nodeView, ok bool) {
			if ok {
				b.applyZnode(n)
			}
			p.replica.ReadDone(ok)
		})
	}
}

// tick drives fetching, and every fourth time the replicas' own ticks.
func (b *broker) tick(n int) {
	if until := b.c.net.Paused(b.node()); until > b.c.engine.Now() {
		b.after(until-b.c.engine.Now(), func() { b.tick(n) })
		return
	}
	for _, i := range b.c.allPartitions() {
		p := b.parts[i]
		if p == nil {
			continue
		}
		if n%4 == 0 {
			p.replica.Tick()
			b.repair(p)
		}
		if n%32 == 0 {
			b.disk.hw[i] = p.replica.Checkpoint()
		}
		b.sendFetch(p)
		b.sync(p)
	}
	b.drain()
	if n%4 == 0 {
		b.tickWatchdog()
		b.drain()
	}
	b.after(25*time.Millisecond, func() { b.tick(n + 1) })
}

// sync syncs the log in the background, at once on a durable topic.
func (b *broker) sync(p *partition) {
	if p.syncing || p.failed || b.diskFault == zklayout.DiskStalled || p.log.synced == p.log.end() || (b.c.relaxedFlush && !sim.Chance(b.c.rng, 0.05)) {
		return
	}
	p.syncing, p.syncTarget = true, p.log.end()
	b.after(sim.Exp(b.c.rng, b.c.syncDelay), func() {
		p.syncing = false
		if p.failed {
			return
		}
		p.log.synced = max(p.log.synced, min(p.syncTarget, p.log.end()))
		p.replica.Synced(p.log.synced)
		if !b.c.relaxedFlush {
			b.sync(p)
		}
		b.sendFetch(p)
		b.drain()
	})
}

// write changes the log, now or, as a slow disk does, later.
func (b *broker) write(p *partition, fn func()) {
	late := func() {
		if !p.failed {
			fn()
		}
		b.sync(p)
		b.sendFetch(p)
		b.drain()
	}
	if b.diskFault == zklayout.DiskStalled {
		b.blockedWrites = append(b.blockedWrites, late)
		return
	}
	if sim.Chance(b.c.rng, b.c.slowWrites) {
		b.c.engine.Mark("slow.write")
		b.after(sim.Exp(b.c.rng, 20*time.Millisecond), late)
		return
	}
	fn()
	b.sync(p)
}

func sortedKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}
