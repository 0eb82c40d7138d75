package controller

import (
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// Controller holds one broker's view of the cluster's znodes, and plans changes to them. Create it with New.
type Controller struct {
	cfg Config
	znodes

	candidate    bool
	session      int64
	now          int64
	role         Role
	reportedRole Role // the role that Ready last returned

	lastWrite uint64
	pending   map[uint64]*pending
	electing  bool
	blocked   int // reads of /controller and /controller_epoch under way

	// queue holds the partitions and topics that need planning, oldest first.
	queue  []TopicPartition
	queued map[TopicPartition]bool

	requests
	failover
	healthState
	out Ready
}

// pending is a write under way.
type pending struct {
	ops       []zklayout.Op
	topic     string  // "" for a write that concerns no topic
	parts     []int32 // nil: the topic as a whole
	tombstone zklayout.ID
	failover  bool   // a write of planFailover
	accused   []Peer // the suspicions that it records
	// session is the ZooKeeper session in which the write was issued. It owns the write's ephemeral znodes.
	session int64
}

// New returns a controller that knows no znode and does not act.
func New(cfg Config) *Controller {
	if cfg.WritesMax <= 0 {
		cfg.WritesMax = 256
	}
	if cfg.ChunkMax <= 0 {
		cfg.ChunkMax = 200
	}
	return &Controller{
		cfg: cfg, znodes: newZnodes(), requests: newRequests(), failover: newFailover(),
		healthState: healthState{reports: make(map[int32]zklayout.Report), own: zklayout.Report{Incarnation: zklayout.NoIncarnation}},
		pending:     make(map[uint64]*pending), queued: make(map[TopicPartition]bool),
	}
}

// Start makes this broker a candidate in the given session: it stands for election whenever there is no controller.
// Call Start after the broker has registered and all znodes have been passed to Put, and again for each new session.
// nowMillis is the Unix time that is stored in /controller.
func (c *Controller) Start(session, nowMillis int64) {
	c.candidate, c.session, c.now = true, session, nowMillis
	c.updateRole()
}

// Stop ends this broker's time as controller or candidate, because its session has expired or it is shutting down.
// Pending requests fail with NotController. The shell may still call Done for writes in flight.
func (c *Controller) Stop() {
	c.candidate = false
	c.updateRole()
}

// Role reports whether this controller acts, and in which epoch.
func (c *Controller) Role() Role { return c.role }

// updateRole derives this broker's role from /controller. A change of role fails all pending requests.
func (c *Controller) updateRole() {
	c.failoverDirty = true
	e := c.entry
	holdsEntry := c.hasEntry && e.Broker == c.cfg.Broker && c.entryOwner == c.session
	active := c.candidate && holdsEntry && e.Epoch >= 0
	next := Role{Active: active}
	if active {
		next.Epoch = e.Epoch
	}
	if next == c.role {
		return
	}
	c.role = next
	c.failRequests()
	c.queue, c.queued = nil, make(map[TopicPartition]bool)
	c.leaving = make(map[int32]int64)
	if active {
		c.enqueueAll()
	}
}

// Put records a znode that the shell has read. It ignores paths that do not concern the controller.
func (c *Controller) Put(n Node) { c.show(n, false) }

// Remove records that a znode did not exist at zxid. A zxid of 0 means now.
func (c *Controller) Remove(path string, zxid int64) {
	m, ok := c.seen[path]
	switch {
	case !ok || (zxid != 0 && m.mzxid > zxid):
	case m.local && c.reads[path] == 0:
		c.wantRead(path) // we have just written this path, so the deletion may be that of an earlier znode
	default:
		c.drop(path)
	}
}

// emit adds a write to the output. ops are guarded by this controller's epoch.
func (c *Controller) emit(reason string, p pending, ops ...zklayout.Op) {
	p.ops = slices.Insert(ops, 0, zklayout.Check(zklayout.ControllerEpochPath, c.entry.EpochVersion))
	c.send(reason, p)
}

func (c *Controller) send(reason string, p pending) {
	c.lastWrite++
	p.session = c.session
	c.pending[c.lastWrite] = &p
	c.out.Writes = append(c.out.Writes, Write{ID: c.lastWrite, Ops: p.ops, Reason: reason})
}

// Done reports the outcome of a write. The shell must report every write, and an abandoned one as Unknown.
func (c *Controller) Done(id uint64, outcome zklayout.Outcome) {
	p, ok := c.pending[id]
	if !ok {
		return
	}
	delete(c.pending, id)
	if p.failover {
		c.failoverDone(p, outcome)
		return
	}

	c.release(p, outcome)
	if outcome == zklayout.Committed {
		c.apply(p)
	} else {
		for _, op := range p.ops {
			c.wantRead(op.Path)
		}
		c.wantRead(zklayout.ControllerPath)
	}

	if p.topic == "" {
		return
	}
	for _, part := range p.parts {
		c.enqueue(p.topic, part)
	}
	if p.parts == nil || outcome != zklayout.Committed || c.topic(p.topic).deleting {
		c.enqueue(p.topic, whole)
	}
}

// release clears the busy marks that a finished write had set, and counts the topic's refused writes.
func (c *Controller) release(p *pending, outcome zklayout.Outcome) {
	if p.topic == "" {
		if p.tombstone.IsZero() {
			c.electing = false
		} else if s := c.tombstones[p.tombstone]; s != nil {
			s.busy = false
		}
		return
	}

	t := c.topic(p.topic)
	c.touch(p.topic)
	if p.parts == nil {
		t.busy = false
		for _, n := range t.postponed {
			c.enqueue(p.topic, n)
		}
		t.postponed = nil
	}
	for _, n := range p.parts {
		if part := t.parts[n]; part != nil {
			part.busy = false
		}
		t.writes--
	}

	switch outcome {
	case zklayout.Committed:
		t.refusals = 0
	case zklayout.Refused:
		t.refusals++
		if t.refusals == refusalsMax {
			c.out.Notes = append(c.out.Notes, "topic "+p.topic+": writes refused though nothing changes; given up until it does")
		}
	}
}

// apply notes what a committed write did to the znodes.
func (c *Controller) apply(p *pending) {
	for _, op := range p.ops {
		n := Node{Path: op.Path, Data: op.Data, Mzxid: c.seen[op.Path].mzxid}
		switch op.Type {
		case zklayout.OpCreate:
			if op.Ephemeral {
				n.Owner = p.session
			}
			c.show(n, true)
		case zklayout.OpSet:
			if n.Version = op.Version + 1; n.Version >= c.seen[op.Path].version { // else the watch has shown a later write already
				c.show(n, true)
			}
		case zklayout.OpDelete:
			c.drop(op.Path)
		}
	}
}

// wantRead asks the shell to read a path again. Planning that depends on the path waits for the read.
func (c *Controller) wantRead(path string) {
	ref := zklayout.ParsePath(path)
	if c.reads[path] > 0 || ref.Kind == zklayout.KindOther {
		return
	}
	c.reads[path] = 1
	c.out.Reads = append(c.out.Reads, path)
	c.hold(ref, 1)
}

// hold adds n to the count of pending reads of the topic, tombstone or controller znode that ref names.
func (c *Controller) hold(ref zklayout.Ref, n int) {
	switch {
	case ref.Topic != "":
		t := c.topic(ref.Topic)
		c.touch(ref.Topic)
		t.reads += n
		if t.reads == 0 {
			c.enqueueTopic(t)
		}
	case !ref.ID.IsZero():
		s := c.tombstone(ref.ID)
		s.reads += n
		if s.reads == 0 {
			c.tombstoneQueue[ref.ID] = true
			c.forgetTombstone(ref.ID)
		}
	case ref.Kind == zklayout.KindController || ref.Kind == zklayout.KindControllerEpoch:
		c.blocked += n
		c.failoverDirty = true
	case ref.Kind == zklayout.KindSuspicion || ref.Kind == zklayout.KindReport:
		c.failoverDirty = true
	}
}

// ReadDone reports that the shell has read a path of Ready.Reads and called Put or Remove. If ok is false, the read
// failed and the next Ready asks for it again; the shell must pace such retries.
func (c *Controller) ReadDone(path string, ok bool) {
	switch {
	case c.reads[path] == 0:
	case !ok:
		c.out.Reads = append(c.out.Reads, path)
	default:
		delete(c.reads, path)
		c.hold(zklayout.ParsePath(path), -1)
	}
}

// Ready returns the work that the shell has to carry out, or false if there is none.
func (c *Controller) Ready() (Ready, bool) {
	vacant := !c.hasEntry && c.blocked == 0
	if c.candidate && vacant && !c.electing {
		c.stand()
	}
	if c.failoverDirty {
		c.planFailover()
	}
	if c.role.Active && c.blocked == 0 {
		c.work()
	}
	c.respond()
	rd := c.out
	c.out = Ready{}
	if c.reportedRole != c.role {
		c.reportedRole = c.role
		rd.Role = &Role{Active: c.role.Active, Epoch: c.role.Epoch}
	}
	return rd, rd.Role != nil || rd.Watch || len(rd.Suspected)+len(rd.Writes)+len(rd.Reads)+len(rd.Replies)+len(rd.Notes) > 0
}

// stand tries to become the controller. One multi creates /controller and raises the epoch (KAFKA-6082). /controller
// also records its epoch, so reading that znode alone shows who won, even after an unknown outcome.
func (c *Controller) stand() {
	e := zklayout.ControllerEntry{Broker: c.cfg.Broker, Timestamp: c.now, Epoch: c.epoch + 1, EpochVersion: c.epochVersion + 1}
	bump := zklayout.Set(zklayout.ControllerEpochPath, zklayout.EncodeControllerEpoch(e.Epoch), c.epochVersion)
	if !c.hasEpoch {
		e.Epoch, e.EpochVersion = 1, 0
		bump = zklayout.Create(zklayout.ControllerEpochPath, zklayout.EncodeControllerEpoch(e.Epoch))
	}
	c.electing = true
	c.send("stand for controller", pending{ops: []zklayout.Op{
		zklayout.CreateEphemeral(zklayout.ControllerPath, zklayout.EncodeController(e)), bump,
	}})
}

// work plans the queued topics and partitions until Config.WritesMax writes are in flight.
func (c *Controller) work() {
	if len(c.tombstoneQueue) > 0 {
		c.planTombstones()
	}
	if !c.none() {
		c.planCreations()
	}
	for len(c.queue) > 0 && len(c.pending) < c.cfg.WritesMax {
		tp := c.queue[0]
		c.queue = c.queue[1:]
		delete(c.queued, tp)
		if t := c.topics[tp.Topic]; t != nil {
			c.plan(t, tp.Partition)
		}
	}
}

func (c *Controller) planTombstones() {
	if len(c.pending) >= c.cfg.WritesMax {
		return
	}
	for _, id := range slices.SortedFunc(maps.Keys(c.tombstoneQueue), compareID) {
		if len(c.pending) >= c.cfg.WritesMax {
			return
		}
		delete(c.tombstoneQueue, id)
		c.planTombstone(id)
	}
}
