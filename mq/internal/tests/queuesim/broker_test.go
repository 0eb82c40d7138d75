package queuesim

import (
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/client/receive"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file does for a fleet what package queuehost does: it serves requests from partitions.

const fleetLockMillis = 9000

// hosted is a partition with its store and its present leader.
type hosted struct {
	*fleet
	part          share.Part
	priority      int
	log           topic
	jobs          []*fleetJob // by offset
	store         *sharepartition.Store
	leader, epoch int32
	core          *sharepartition.Partition
	saving        bool
	readySince    int64
}

func newHosted(f *fleet, index int32, priority int) *hosted {
	p := &hosted{fleet: f, part: share.Part{Index: index}, priority: priority, store: sharepartition.NewStore()}
	p.inheritSuspects(f.cfg.suspects)
	p.elect()
	return p
}

// inheritSuspects stores n jobs that were running in crashes long ago. A run is too short for that many crashes.
func (p *hosted) inheritSuspects(n int) {
	state := share.State{Next: int64(n), Recall: int64(n)}
	for range n {
		offset := p.addJob(time.Duration(p.rng.IntN(4000)) * time.Millisecond).key.Offset
		state.Runs = append(state.Runs, share.Run{First: offset, Last: offset, Crashes: share.Crashes(1 + p.rng.IntN(6)), Due: p.now() / 2})
	}
	p.call(share.Call{Op: share.Claim, End: int64(n), State: state})
}

// addJob appends a job that succeeds.
func (p *hosted) addJob(takes time.Duration) *fleetJob {
	j := &fleetJob{key: receive.Key{Part: p.part, Offset: int64(len(p.log))}, takes: takes, available: p.now()}
	p.log.add(p.now(), nil, nil)
	p.jobs = append(p.jobs, j)
	p.fleet.jobs = append(p.fleet.jobs, j)
	return j
}

func (p *hosted) call(c share.Call) share.State { return callStore(p.store, p.now(), p.epoch, c) }

// callStore makes a call for the leader of an epoch, and completes its write.
func callStore(store *sharepartition.Store, now int64, epoch int32, c share.Call) share.State {
	c.LeaderEpoch = epoch
	c.Owner = uint64(epoch)
	store.Serve(now, 1, &c)
	ready, _ := store.Ready()
	store.Written(ready.Writes[0].ID, 0, kerr.None)
	ready, _ = store.Ready()
	return ready.Replies[0].Value.(share.Response).State
}

// elect replaces the leader without warning.
func (p *hosted) elect() {
	p.epoch++
	p.leader = int32(p.rng.IntN(fleetBrokers))
	p.saving = false
	p.readySince = p.now()
	settings := &share.Settings{DeliveriesMax: share.Unlimited, LockDuration: fleetLockMillis, LocksMax: 1000, Renew: true}
	state := p.call(share.Call{Op: share.Claim, End: int64(len(p.log))})
	p.core = sharepartition.NewPartition(p.now(), group, settings, state)
	p.core.Recover(p.now(), state, int64(len(p.log)))
}

// step takes one half of a save.
func (p *hosted) step() {
	p.core.Tick(p.now())
	if p.saving {
		p.core.Saved(p.now())
		p.saving = false
	} else if p.core.Unsaved() {
		change, number := p.core.Change()
		p.call(share.Call{Op: share.Save, Number: number, State: change})
		p.saving = true
	}
}

func (p *hosted) hasReadyJob() bool {
	tally := p.core.Tally(p.now(), 0)
	return tally.Ready > 0 || tally.Next < int64(len(p.log))
}

func (p *hosted) waitsForCrashes(j *fleetJob) bool {
	_, attempt := p.core.StatusOf(p.now(), sharepartition.Target{Offset: j.key.Offset})
	return strings.Contains(attempt.LastError, "crashes")
}

// connection is a share session at a broker.
type connection struct {
	*worker
	session   *receive.Session
	holder    sharepartition.Holder
	latency   time.Duration
	ended     bool
	parts     []share.Part
	mode      share.Mode
	jobQueue  bool
	exchanges []*exchange
}

// exchange is a request whose response is not sent yet.
type exchange struct {
	req      *receive.Request
	resp     receive.Response
	fetching bool
	deadline int64
	saves    []pendingSave
}

// pendingSave is a change that a response waits for. fail alters the response if the leader ends first.
type pendingSave struct {
	p      *hosted
	epoch  int32
	change int64
	fail   func()
}

func newConnection(w *worker, s *receive.Session) *connection {
	c := &connection{worker: w, session: s, holder: sharepartition.Holder(w.rng.Uint32()), latency: sim.Exp(w.rng, 2*time.Millisecond)}
	w.connections = append(w.connections, c)
	return c
}

func (c *connection) String() string { return c.id }

func (c *connection) fail() {
	c.end()
	c.after(c.latency, func() { c.disconnected(c.session) })
}

// end ends the session at the broker. A session that has closed in an orderly way holds no lock by now.
func (c *connection) end() {
	c.ended = true
	c.connections = slices.DeleteFunc(c.connections, func(other *connection) bool { return other == c })
	for _, p := range c.partitions {
		p.core.Leave(c.now(), c.holder, c.session.Closed())
	}
}

func (c *connection) send(req *receive.Request) {
	verdicts := slices.Clone(req.Verdicts)
	c.engine.After(c.latency, func() {
		if !c.ended {
			c.begin(req, verdicts)
		}
	})
}

func (c *connection) leads(part share.Part) bool {
	return c.partitions[part.Index].leader == c.session.Broker
}

func (c *connection) begin(req *receive.Request, verdicts []receive.Verdict) {
	for _, earlier := range c.exchanges { // a request ends the session's long poll
		earlier.fetching = false
	}
	x := &exchange{req: req, fetching: req.Records > 0, deadline: c.now() + req.Wait/1000}
	x.resp = receive.Response{LockMillis: fleetLockMillis, HasNotice: true}
	c.exchanges = append(c.exchanges, x)
	if req.Mode != share.Plain {
		c.mode = req.Mode
		c.jobQueue = req.Worker.JobQueue
	}
	c.parts = slices.DeleteFunc(c.parts, func(part share.Part) bool { return slices.Contains(req.Forgotten, part) })
	c.parts = slices.Compact(slices.SortedFunc(slices.Values(append(c.parts, req.Partitions...)), share.Part.Compare))

	for _, p := range c.partitions {
		c.acknowledge(x, p, verdicts)
	}
	for _, r := range req.Reclaims {
		c.reclaim(x, r)
	}
	c.advance(x)
}

func (c *connection) acknowledge(x *exchange, p *hosted, verdicts []receive.Verdict) {
	var acks []share.Ack
	for _, v := range verdicts {
		if v.Part == p.part {
			acks = append(acks, share.Ack{First: v.Offset, Last: v.LastOffset, Verdicts: []int8{v.Kind}, Remark: v.Remark})
		}
	}
	if len(acks) == 0 {
		return
	}
	c.assert(sharepartition.CheckAcks(acks, !x.req.Fetch) == nil, "a broker would refuse %+v", acks)

	refuse := func(code kerr.Code) {
		x.resp.VerdictErrs = append(x.resp.VerdictErrs, receive.PartError{Part: p.part, Code: code})
	}
	if !c.leads(p.part) {
		refuse(kerr.NotLeaderOrFollower)
		return
	}
	change, code, _ := p.core.Acknowledge(c.now(), c.holder, acks)
	if code != kerr.None {
		refuse(code)
		return
	}
	x.saves = append(x.saves, pendingSave{p, p.epoch, change, func() { refuse(kerr.NotLeaderOrFollower) }})
}

func (c *connection) reclaim(x *exchange, r share.Reclaim) {
	p, at := c.partitions[r.Index], len(x.resp.Outcomes)
	x.resp.Outcomes = append(x.resp.Outcomes, share.ReclaimLater)
	if !c.leads(r.Part) {
		return
	}
	for from, needed := p.core.ReclaimReadOffset(r.Offset); needed; from, needed = p.core.ReclaimReadOffset(r.Offset) {
		p.core.ReadForReclaim(c.now(), r.Offset, p.log.page(c.rng, from))
	}

	change, granted := p.core.Reclaim(c.now(), c.holder, share.ClaimantOf(c.id), r)
	if !granted {
		x.resp.Outcomes[at] = share.ReclaimRefused
		return
	}
	c.engine.Mark("reclaimed")
	if c.stage == draining {
		c.engine.Mark("reclaimed in a drain")
	}
	x.resp.Outcomes[at] = p.epoch
	x.saves = append(x.saves, pendingSave{p, p.epoch, change, func() { x.resp.Outcomes[at] = share.ReclaimLater }})
}

// advance fetches for a request that is due, and sends its response once the changes are saved.
func (c *connection) advance(x *exchange) {
	if x.fetching {
		c.fetch(x)
		hasResults := len(x.resp.Leases)+len(x.resp.FetchErrs)+len(x.resp.VerdictErrs) > 0 || x.resp.Notice.Suspects
		awaitsRelease := slices.ContainsFunc(c.parts, func(part share.Part) bool { return c.partitions[part.Index].core.Requeuing() })
		x.fetching = !hasResults && (c.now() < x.deadline || awaitsRelease)
		x.resp.Waited = x.req.Wait - (x.deadline-c.now())*1000
	}
	x.saves = slices.DeleteFunc(x.saves, func(s pendingSave) bool {
		if s.p.epoch != s.epoch {
			s.fail()
		}
		return s.p.epoch != s.epoch || s.p.core.IsSaved(s.change)
	})
	if x.fetching || len(x.saves) > 0 {
		return
	}

	c.exchanges = slices.DeleteFunc(c.exchanges, func(other *exchange) bool { return other == x })
	c.after(c.latency, func() {
		if !c.ended {
			c.assert(c.session.Apply(c.clock(), x.req, &x.resp) == nil, "a session must end")
			c.sendRequests(c.session)
		}
	})
}

func (c *connection) fetch(x *exchange) {
	first := c.rng.IntN(len(c.parts) + 1)
	x.req.Prefers.Passes(func(prefers share.Preference) (got, retriesLeft bool) {
		x.resp.FetchErrs = nil
		for i := range c.parts {
			part := c.parts[(first+i)%len(c.parts)]
			if !c.leads(part) {
				x.resp.FetchErrs = append(x.resp.FetchErrs, receive.PartError{Part: part, Code: kerr.NotLeaderOrFollower})
			} else if !x.resp.Notice.Suspects {
				c.fetchFrom(x, c.partitions[part.Index], prefers)
			}
		}
		return len(x.resp.Leases) > 0 || x.resp.Notice.Suspects, x.resp.Notice.Retries
	})
}

func (c *connection) fetchFrom(x *exchange, p *hosted, prefers share.Preference) {
	f := sharepartition.Fetch{
		Holder: c.holder, Claimant: share.ClaimantOf(c.id), Mode: c.mode, Prefers: prefers, Now: c.now(),
		JobQueue: c.jobQueue, Uptime: c.clock() / 1000,
		Records: x.req.Records - len(x.resp.Leases), Bytes: 1 << 20, Strict: true,
	}
	for from, ok := p.core.NextReadOffset(&f); ok && from < int64(len(p.log)); from, ok = p.core.NextReadOffset(&f) {
		p.core.Acquire(c.now(), &f, p.log.page(c.rng, from))
		for _, d := range f.Got {
			j, lock := p.jobs[d.Offset], share.Lock{LeaderEpoch: p.epoch, Count: d.Count, Crashes: d.Crashes}
			delivery := receive.Delivery{Key: j.key, Lock: lock, Crashes: d.Crashes, Retry: d.Retry}
			x.resp.Leases = append(x.resp.Leases, &receive.Lease{Delivery: delivery, Handle: j})
		}
	}

	x.resp.Notice.Suspects = f.Suspects
	x.resp.Notice.Retries = x.resp.Notice.Retries || f.RetriesLeft
	x.resp.Notice.AcceptDelay = 20
	if f.Change > 0 {
		x.saves = append(x.saves, pendingSave{p, p.epoch, f.Change, func() {
			x.resp.Leases = slices.DeleteFunc(x.resp.Leases, func(l *receive.Lease) bool { return l.Part == p.part })
		}})
	}
}

// serve advances all partitions and requests.
func (f *fleet) serve() {
	for _, p := range f.partitions {
		p.step()
	}
	for _, c := range f.connections {
		for _, x := range slices.Clone(c.exchanges) {
			c.advance(x)
		}
	}
}
