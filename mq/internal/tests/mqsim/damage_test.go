package mqsim

import (
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
)

// The faults of this file leave a directory with its id and without its records: an older copy takes its place, or a
// synced tail is lost. One broker is damaged at a time.

// damage is what the checker knows about such faults in one partition.
type damage struct {
	damaged map[int32]bool // replicas that have not caught up or led since their fault
	givenUp map[int64]rec  // records that were committed, and that a leader lacked
	// everGivenUp has those records too that a later loss at the same offset has displaced from givenUp.
	everGivenUp map[rec]bool
	// stranded has the sound replicas that are electable without all committed records, because another's damage has
	// misled a comparison of logs.
	stranded map[int32]bool
	// revived says that a leader has brought back records that were given up, and that none was committed since.
	revived bool
	// deletedBeforeLoss has the records that a leader had deleted when a loss was accepted. They may be committed
	// again.
	deletedBeforeLoss map[rec]bool
	everLostTail      bool // a tail has been cut in this run
	// handedOverBy has, for each replica to which a comparison has yielded, the replicas of that comparison.
	handedOverBy map[int32][]int32
}

func newDamage() damage {
	return damage{
		damaged: map[int32]bool{}, stranded: map[int32]bool{}, handedOverBy: map[int32][]int32{},
		givenUp: map[int64]rec{}, everGivenUp: map[rec]bool{}, deletedBeforeLoss: map[rec]bool{},
	}
}

// mayLack reports whether a replica is excused from having every committed record.
func (d *damage) mayLack(b int32) bool { return d.damaged[b] || d.stranded[b] }

func (d *damage) anyMayLack() bool { return len(d.damaged)+len(d.stranded) > 0 }

// noteWhole ends the excuse of a replica that has every committed record.
func (d *damage) noteWhole(b int32) {
	delete(d.damaged, b)
	delete(d.stranded, b)
}

// clone copies a directory as a snapshot of its volume would: what is not synced is missing.
func (d *disk) clone() *disk {
	c := &disk{dir: d.dir, logs: map[int32]*modelLog{}, hw: maps.Clone(d.hw), repairs: maps.Clone(d.repairs)}
	for n, l := range d.logs {
		copied := &modelLog{start: l.start, recs: slices.Clone(l.recs), compaction: l.compaction}
		copied.compactedAway = maps.Clone(l.compactedAway)
		copied.setOrigin(l.origin())
		copied.loseFrom(l.synced)
		c.logs[n] = copied
	}
	return c
}

// backUpLater copies a broker's directory now and then, while there are faults.
func (c *cluster) backUpLater(r *rand.Rand) {
	c.engine.After(sim.Exp(r, time.Second), func() {
		b := c.brokers[r.IntN(len(c.brokers))]
		if c.hasFaults() {
			b.backup = b.disk.clone()
			c.backUpLater(r)
		}
	})
}

// restore replaces the directory of a broker that is down with its backup.
func (b *broker) restore(*rand.Rand) {
	if b.backup != nil && b.backup.dir == b.disk.dir {
		b.disk = b.backup.clone()
		for _, t := range b.c.check.truth {
			t.mayKeepDeleted[b.id] = true
		}
	}
}

// cutTail takes synced records from the logs of a broker that is down.
func (b *broker) cutTail(r *rand.Rand) {
	for _, n := range b.c.partitionIDs {
		if l := b.disk.logs[n]; l != nil {
			l.loseFrom(max(l.start, l.end()-1-r.Int64N(40)))
			l.compaction.truncateCompaction(l.end())
			b.c.check.truth[n].everLostTail = true
		}
	}
}

// mayDamage reports whether a broker's damage leaves a minority damaged, and another replica with all that is
// committed.
func (c *cluster) mayDamage(b *broker) bool {
	for n, t := range c.check.truth {
		whole := func(m int32) bool {
			return m != b.id && !t.lostData[m] && !t.divergent[m] && c.check.committedPrefix(m, int32(n)) == int64(len(t.committed))
		}
		if !t.hasState || t.uncleanRequested || t.anyMayLack() || len(t.divergent) > 0 || !slices.ContainsFunc(t.replicas, whole) {
			return false
		}
	}
	return true
}

// damageDisk damages a broker that is down, if the fault model allows it.
func (c *cluster) damageDisk(b *broker, r *rand.Rand, how func(*broker, *rand.Rand)) {
	if b.up || !c.mayDamage(b) {
		return
	}
	how(b, r)
	for n, t := range c.check.truth {
		c.engine.Tracef("broker %d partition %d is damaged: %v", b.id, n, b.disk.logs[int32(n)])
		t.damaged[b.id], t.lastWatermark[b.id], t.verifiedEnd[b.id] = true, 0, 0
		if c.check.committedPrefix(b.id, int32(n)) < int64(len(t.committed)) {
			c.engine.Mark("damage.lost.committed")
		}
		l := b.disk.logs[int32(n)]
		if l == nil || !t.lostCommitted {
			continue
		}
		// A replica starts with the greater of its saved high watermark and its log start.
		hw := max(b.disk.hw[int32(n)], l.start)
		hasGivenUp := hw > int64(len(t.committed)) // the backup is from before an accepted loss
		if hasGivenUp || !l.agrees(t.committed) {
			t.divergent[b.id] = true
		}
	}
}

func (c *cluster) damageFaults() []sim.Fault {
	return []sim.Fault{
		c.damageFault("restore", (*broker).restore), c.damageFault("cut", (*broker).cutTail),
		c.outageFault("outage.restore", (*broker).restore), c.outageFault("outage.cut", (*broker).cutTail),
	}
}

// damageFault damages one broker while the others run.
func (c *cluster) damageFault(name string, how func(*broker, *rand.Rand)) sim.Fault {
	return sim.Fault{Name: name, Mean: 6 * time.Second, Do: func(r *rand.Rand) bool {
		b := c.pick(r, isUp)
		if b == nil || !c.mayDamage(b) {
			return false
		}
		b.crash(false)
		c.damageDisk(b, r, how)
		c.restartLater(b, r, time.Duration(sim.LogUniform(r, 1e6, 2e9)))
		return true
	}}
}

// outageFault ends all brokers, at once or gracefully one after the other, and damages the last.
func (c *cluster) outageFault(name string, how func(*broker, *rand.Rand)) sim.Fault {
	return sim.Fault{Name: name, Mean: 10 * time.Second, Do: func(r *rand.Rand) bool {
		if c.engine.Now() > c.faultsEnd-2*time.Second || slices.ContainsFunc(c.brokers, func(b *broker) bool { return b.generation == 0 }) {
			return false // it would outlast the faults, or start a broker twice
		}
		order, gap := r.Perm(len(c.brokers)), time.Duration(0)
		if sim.Chance(r, 0.5) {
			gap = 200 * time.Millisecond
		}
		for i, at := range order {
			c.engine.After(time.Duration(i)*gap, func() {
				if b := c.brokers[at]; b.up && gap == 0 {
					b.crash(sim.Chance(r, 0.5))
				} else if b.up {
					b.stop()
				}
			})
		}
		c.engine.After(time.Duration(len(order))*gap+time.Millisecond, func() {
			last, away := c.brokers[order[len(order)-1]], time.Duration(sim.LogUniform(r, 2e8, 8e9))
			c.damageDisk(last, r, how)
			c.restartLater(last, r, 200*time.Millisecond)
			for _, b := range c.brokers {
				c.engine.After(sim.Exp(r, away), func() { // often later than a comparison waits
					if !b.up && c.hasFaults() {
						b.start()
					}
				})
			}
		})
		return true
	}}
}

// lowerWatermark saves a high watermark that has become lower.
func (b *broker) lowerWatermark(p *partition) {
	b.disk.hw[p.n] = min(b.disk.hw[p.n], p.replica.Checkpoint())
}

// assignmentCheck is the check of a write that chooses the ISR. Without all members assigned it is one that fails.
func (b *broker) assignmentCheck(n int32, isr []int32) zklayout.Op {
	node := b.image[zklayout.TopicPath(topicName)]
	t, _ := zklayout.DecodeTopic(node.data)
	if check, ok := replicastate.AssignmentCheck(topicName, t.Replicas[n], node.version, isr); ok {
		return check
	}
	return zklayout.Check("/absent", zklayout.AnyVersion)
}

// prepareTruncation does what precedes a follower's Truncate or Reset.
func (b *broker) prepareTruncation(p *partition, act replicastate.Action, resp replicastate.FetchResponse) {
	b.lowerWatermark(p)
	t := b.c.check.truth[p.n]
	b.checkSetAside(p, act, resp)
	// An eligible replica may have deleted what a restored leader still has, and then copies that leader's log anew.
	if act.Kind == replicastate.Reset && t.lostCommitted && t.eligibleButOverruled(b.id) {
		t.stranded[b.id] = true
	}
}

// eligibleButOverruled reports whether a replica can be elected although a comparison went against it. It need not have
// the committed records, since it compares before it leads. electedAfterDamage judges that election.
func (t *truth) eligibleButOverruled(b int32) bool {
	return slices.Contains(t.state.Eligible, b) && slices.Contains(t.state.Overruled, b)
}

// checkSetAside checks that no record which was ever committed is deleted for a leader that lacks it.
func (b *broker) checkSetAside(p *partition, act replicastate.Action, resp replicastate.FetchResponse) {
	t := b.c.check.truth[p.n]
	from := max(p.log.start, act.Offset, resp.LogStart)
	if act.Kind == replicastate.Reset && resp.StartEpoch.Epoch() >= 0 && p.log.end() >= resp.LogStart {
		from = p.log.start // the start epoch shows whether the leader has had the records below its start
	}
	for o := from; o < p.log.end(); o++ {
		r := p.log.at(o)
		mustBeKept := t.givenUp[o] == r || (t.everGivenUp[r] && !t.everDeleted[r])
		if !mustBeKept || t.damaged[b.id] {
			continue
		}
		regained := o < int64(len(t.committed)) && t.committed[o] == r
		if regained { // the leader has it, and a replica that empties its log copies it again
			continue
		}
		if !act.SetAside || o < act.AsideFrom {
			b.c.check.failf("R17: partition %d: broker %d deletes %v at %d, which was committed", p.n, b.id, r, o)
		}
		b.c.engine.Mark("set.aside.committed")
		return
	}
}

// committedPrefix returns up to where a replica has the committed records, or has deleted them.
func (k *checker) committedPrefix(b, n int32) int64 {
	committed, l := k.truth[n].committed, k.c.broker(b).disk.logs[n]
	if l == nil || l.deletedOthers(committed) {
		return 0
	}
	o := min(l.start, int64(len(committed)))
	for o < min(l.end(), int64(len(committed))) && o >= l.start && l.at(o) == committed[o] {
		o++
	}
	return o
}

// lostWatermarkOf returns a starting replica's saved high watermark if its log ends below it. That must not happen
// without a loss.
func (k *checker) lostWatermarkOf(b *broker, n int32) int64 {
	t, hw := k.truth[n], b.disk.hw[n]
	if hw <= b.disk.logs[n].end() {
		return 0
	}
	k.c.engine.Mark("damage.evidence")
	if !t.everLostTail && !k.c.relaxedFlush {
		k.failf("partition %d: broker %d has saved the high watermark %d beyond its log, and lost nothing", n, b.id, hw)
	}
	return hw
}

// observeDamage notes that a damaged replica is whole again.
func (k *checker) observeDamage(b *broker, p *partition) {
	t := k.truth[p.n]
	role := p.replica.Role()
	follows := role.Kind == replicastate.Follower && p.replica.Verified()
	leads := role.Kind == replicastate.Leader && role.Epoch >= t.state.LeaderEpoch
	if follows {
		p.lostWatermark = 0
	}
	if t.mayLack(b.id) && (follows || leads) && slices.Contains(t.state.ISR, b.id) && k.isWhole(b.id, p.n) {
		t.noteWhole(b.id)
	}
}

// isWhole reports whether a replica has all committed records, and has synced them if the topic demands that.
func (k *checker) isWhole(b, n int32) bool {
	committed := int64(len(k.truth[n].committed))
	return k.countedEnd(b, n) >= committed && k.committedPrefix(b, n) == committed
}

// electedAfterDamage checks a damaged replica that leads without all committed records; false if the leader is another.
// It must have no evidence, and one of the limits in replication/DESIGN.md must apply. Every replica that has more must
// know that it was overruled.
func (k *checker) electedAfterDamage(b *broker, p *partition, role replicastate.Role) bool {
	t := k.truth[p.n]
	kept, s := k.committedPrefix(b.id, p.n), stateOf(p)
	if p.lostWatermark > p.log.end() {
		k.failf("R17: partition %d: broker %d leads with %d records, and knows of %d", p.n, b.id, p.log.end(), p.lostWatermark)
	}
	if !t.anyMayLack() || kept == int64(len(t.committed)) {
		if role.Epoch >= t.state.LeaderEpoch && k.isWhole(b.id, p.n) {
			t.noteWhole(b.id)
		}
		return false
	}
	for _, other := range t.replicas {
		if k.committedPrefix(other, p.n) > kept && !slices.Contains(s.Overruled, other) && role.Epoch >= t.state.LeaderEpoch {
			k.failf("R17: partition %d: broker %d leads with %d committed records; broker %d has %d", p.n, b.id, kept, other, k.committedPrefix(other, p.n))
		}
	}
	if role.Epoch >= t.state.LeaderEpoch {
		switch {
		case min(k.c.minInsync, k.c.replicas) == 1:
			k.c.engine.Mark("limit.commits.alone")
		case s.Unclean && len(s.ISR) == 1:
			k.c.engine.Mark("limit.alone.by.election")
		case k.twoStaleAndALateThird(b, p):
			k.c.engine.Mark("limit.two.stale")
		case k.passesOverEmptyLog(b, p):
			k.c.engine.Mark("limit.empty.overruled")
		default:
			k.failf("R48: partition %d: broker %d leads with %d of %d committed records, after a comparison with %v",
				p.n, b.id, kept, len(t.committed), k.comparedWith(b, p))
		}
		k.c.engine.Mark("damage.loss")
		k.acceptLoss(t, p)
		clear(t.damaged)
		clear(t.stranded)
	}
	return true
}

// twoStaleAndALateThird reports whether a new leader lacks committed records by a known limit: one replica was
// restored, and the comparison had at least two logs, none of which has more of those records than the leader's. Each
// replica that has more was too late, and is overruled.
func (k *checker) twoStaleAndALateThird(b *broker, p *partition) bool {
	return k.beatsOnly(b, p, func(int32) bool { return false })
}

// passesOverEmptyLog reports whether a new leader lacks committed records by another known limit: a replica of the
// comparison had more, but had deleted all its records and was overruled, and so ranked last (R39).
func (k *checker) passesOverEmptyLog(b *broker, p *partition) bool {
	return k.beatsOnly(b, p, func(id int32) bool {
		l := k.c.broker(id).disk.logs[p.n]
		return l.start == l.end() && !slices.Contains(stateOf(p).Complete(), id)
	})
}

// beatsOnly reports whether a new leader lacks committed records after a restore and a comparison with another replica,
// and whether each replica that has more of them is overruled, and was either absent or one that the leader mayBeat.
func (k *checker) beatsOnly(b *broker, p *partition, mayBeat func(id int32) bool) bool {
	t, others := k.truth[p.n], k.comparedWith(b, p)
	kept := p.log.sharedPrefix(t.committed)
	if !t.anyMayLack() || kept == int64(len(t.committed)) || len(others) == 0 {
		return false
	}
	for _, id := range t.replicas {
		if k.committedPrefix(id, p.n) <= kept {
			continue
		}
		if !slices.Contains(stateOf(p).Overruled, id) || (slices.Contains(others, id) && !mayBeat(id)) {
			return false
		}
	}
	return true
}

// sharedPrefix returns how many of the first committed records a log has, or has deleted.
func (l *modelLog) sharedPrefix(committed []rec) int64 {
	history, n := slices.Concat(l.deleted, l.recs), 0
	for n < min(len(history), len(committed)) && history[n] == committed[n] {
		n++
	}
	return int64(n)
}

// comparedWith returns the other replicas of the comparison that a new leader has won: its own, or else the one that
// has yielded to it.
func (k *checker) comparedWith(b *broker, p *partition) []int32 {
	if len(p.reporters) > 0 {
		return p.reporters
	}
	return slices.DeleteFunc(slices.Clone(k.truth[p.n].handedOverBy[b.id]), func(id int32) bool { return id == b.id })
}

// yields notes that a comparison is about to hand the partition to the ISR of s.
func (k *checker) yields(b *broker, p *partition, s zklayout.PartitionState) {
	for _, winner := range s.ISR {
		k.truth[p.n].handedOverBy[winner] = append(slices.Clone(p.reporters), b.id)
	}
}

// overrules reports whether s is the write with which an elected replica ends its comparison as the winner.
func overrules(old, s zklayout.PartitionState) bool {
	return s.Leader == old.Leader && s.LeaderIncarnation == old.LeaderIncarnation && (s.Pending == old.Pending || s.Pending == "") &&
		!slices.Equal(s.Overruled, old.Overruled)
}

// regain notes that records which were given up are committed again: nothing took their place, and a replica that has
// them below its high watermark has won a later comparison.
func (k *checker) regain(b *broker, p *partition) {
	t := k.truth[p.n]
	trimmedGivenUp := p.log.start > int64(len(t.committed)) // as it began to lead, which has raised its high watermark
	hasGivenUp := t.divergent[b.id] || trimmedGivenUp
	if !hasGivenUp || t.uncleanRequested || !p.log.agrees(t.committed) {
		return
	}
	delete(t.divergent, b.id)
	commitsAlone := len(stateOf(p).Complete()) == 1 && min(k.c.minInsync, k.c.replicas) == 1
	for hw, _ := p.replica.HighWatermark(); int64(len(t.committed)) < hw; {
		next := int64(len(t.committed))
		was, ok := t.givenUp[next]
		ok = ok && (next < p.log.start || p.log.at(next) == was)
		raisedAsLeader := t.lastWatermark[b.id] <= next
		if !ok && commitsAlone && raisedAsLeader {
			// The leader has committed its own tail, and observe checks that commit.
			return
		}
		if !ok {
			k.failf("partition %d: broker %d leads with high watermark %d, beyond all that was ever committed", p.n, b.id, hw)
			return
		}
		k.c.engine.Mark("regained")
		t.committed = append(t.committed, was)
		t.revived = true
	}
}

// noteReturnedRecords is called when a replica has begun to lead. It may have brought back records that were given up.
// The eligible replicas that it has overruled lack those, as if they had been restored.
func (k *checker) noteReturnedRecords(n int32) {
	t := k.truth[n]
	for _, b := range t.state.Eligible {
		if t.lostCommitted && t.eligibleButOverruled(b) && k.committedPrefix(b, n) < int64(len(t.committed)) {
			t.stranded[b] = true
		}
	}
}

func stateOf(p *partition) zklayout.PartitionState {
	s, _ := p.replica.State()
	return s
}

// checkLosersAreOverruled checks that each replica with committed records which a new leader lacks will set them aside.
func (k *checker) checkLosersAreOverruled(b *broker, p *partition) {
	for _, id := range k.truth[p.n].replicas {
		if k.committedPrefix(id, p.n) > k.committedPrefix(b.id, p.n) && !slices.Contains(stateOf(p).Overruled, id) {
			k.failf("R17: partition %d: broker %d leads without committed records, and has not overruled %d", p.n, b.id, id)
		}
	}
}

// winsWithOtherHistory reports whether a new leader has won a comparison with records of a later epoch, committed or
// not, in place of the committed ones. That is a known limit if a leader has brought back records that an accepted loss
// gave up, and none was committed since (replication/DESIGN.md).
func (k *checker) winsWithOtherHistory(b *broker, p *partition) bool {
	knowsOfLoss := p.lostWatermark > p.log.end()
	return !knowsOfLoss && k.truth[p.n].isOutrankedBy(p.log)
}

// isOutrankedBy reports whether a log has records of a later epoch in place of those that a leader has brought back.
func (t *truth) isOutrankedBy(l *modelLog) bool {
	if !t.revived || l == nil {
		return false
	}
	isEmpty := l.start == l.end() // such a log must not win (R39)
	return !isEmpty && !l.agrees(t.committed) && l.lastEpoch() > t.committed[len(t.committed)-1].epoch
}

// firstReportTime is the time that a broker gets to report once it can fetch, and a leader to act on that report.
const firstReportTime = 500 * time.Millisecond

// bestOfLive checks the leader that an unclean election has made. No replica has a better log, unless that log has
// failed, or its broker is down, has lost its session, or could not fetch in time for the leader's bounded wait.
func (k *checker) bestOfLive(b *broker, p *partition) {
	own := p.replica.Position()
	for _, id := range k.truth[p.n].replicas {
		if k.committedPrefix(id, p.n) <= k.committedPrefix(b.id, p.n) {
			continue
		}
		host := k.c.broker(id)
		other := host.parts[p.n]
		hasSession := k.c.zk.store.nodes[zklayout.BrokerPath(id)] != nil
		if other == nil || other.failed || !host.up || !hasSession {
			continue
		}
		silentUntil := max(host.readyAt, other.silencedAt, k.c.net.Paused(host.node()))
		wasSilenced := host.reopening || k.c.engine.Now()-silentUntil < firstReportTime
		if wasSilenced {
			continue
		}
		if at := other.replica.Position(); at.Epoch > own.Epoch || (at.Epoch == own.Epoch && at.End > own.End) {
			k.failf("R17: partition %d: an unclean election took broker %d at %v, and not %d at %v", p.n, b.id, own, id, at)
		}
	}
}

// abandoned checks a comparison that gives a partition up. The operator would hide a needless one.
func (k *checker) abandoned(p *partition, s zklayout.PartitionState) {
	t := k.truth[p.n]
	if best := s.ISR[0]; !t.lostCommitted && k.committedPrefix(best, p.n) == int64(len(t.committed)) {
		k.failf("R17: partition %d is given up, although broker %d has all committed records", p.n, best)
	}
}
