package mqsim

import (
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
)

// The checker sees every step of every broker. For each partition it keeps the records that were ever committed, and
// compares each election, ISR change, append, truncation and read with them. A label such as StrongIsr or K13 in a
// failure names the invariant that was broken.

// checker holds what must be true, and fails at the step at which it is not.
type checker struct {
	c                 *cluster
	err               error
	truth             []*truth
	controllerByEpoch map[int32]int32 // controller epoch: broker
	controllerEpoch   int32           // of the controller, as ZooKeeper has committed it
}

// truth is what is known for sure about a partition.
type truth struct {
	committed             []rec // every record that was below some leader's high watermark, by offset
	deleted               int64 // leaders have deleted the committed records below this offset
	written               map[place]entry
	leaders               map[int32]leadership
	committedAtEpochEnd   map[int32]int64 // leader epoch: how many were committed when the next one began
	state                 zklayout.PartitionState
	hasState              bool
	replicas              []int32
	removing              []int32         // the replicas that a move in progress will remove
	deletedBeforeEpoch    map[int32]int32 // reassigned replicas: leaders below this epoch may count on a log that is gone
	lostData              map[int32]bool  // replicas that lost something since they joined the ISR, if they ever did
	lostBeforeRegistering map[int32]bool  // replicas that lost something in a life that has not registered since
	verifiedEnd           map[int32]int64 // replicas: below this offset its log is known to equal committed
	lastWatermark         map[int32]int64 // high watermark last seen at a replica
	acked                 map[int64]int64
	divergent             map[int32]bool // replicas that have not given up yet what a person's election has lost
	lostCommitted         bool           // a person's election has lost records, perhaps those for which others were compacted away
	uncleanRequested      bool           // a person has asked for an unclean election: the next leader's log becomes the truth
	damage
	deletions
}

type place struct {
	epoch  int32
	offset int64
}

type entry struct {
	value  int64
	before int32 // epoch of the record before, -1 if the leader held none
}

type leadership struct {
	broker      int32
	incarnation int64
	start       int64
}

func newChecker(c *cluster) *checker {
	k := &checker{c: c, controllerByEpoch: map[int32]int32{}}
	for range c.partitions {
		k.truth = append(k.truth, &truth{
			written: map[place]entry{}, leaders: map[int32]leadership{}, committedAtEpochEnd: map[int32]int64{}, lostData: map[int32]bool{}, lostBeforeRegistering: map[int32]bool{}, verifiedEnd: map[int32]int64{},
			lastWatermark: map[int32]int64{}, acked: map[int64]int64{}, divergent: map[int32]bool{}, deletedBeforeEpoch: map[int32]int32{},
			damage:      newDamage(),
			everDeleted: map[rec]bool{}, mayKeepDeleted: map[int32]bool{},
		})
	}
	return k
}

func (k *checker) failf(format string, args ...any) {
	if k.err == nil {
		k.err = fmt.Errorf(format, args...)
		k.c.engine.Tracef("FAILED: %v", k.err)
	}
}

func (k *checker) error() error { return k.err }

func (k *checker) noteControllerRole(b *broker, r controller.Role) {
	k.c.engine.Tracef("broker %d controls: %v, epoch %d", b.id, r.Active, r.Epoch)
	if !r.Active {
		return
	}
	k.c.engine.Mark("controller.elected")
	if was, ok := k.controllerByEpoch[r.Epoch]; ok && was != b.id {
		k.failf("controller epoch %d is broker %d's and broker %d's", r.Epoch, was, b.id)
	}
	k.controllerByEpoch[r.Epoch] = b.id
}

// committedTxn checks each partition state that ZooKeeper has committed: it is well-formed, its leader is in the ISR,
// and the members of the ISR have all committed records.
func (k *checker) committedTxn(t txn) {
	k.committedAssignment(t)
	for _, ch := range t.changes {
		if ch.path == zklayout.ControllerEpochPath && ch.node != nil {
			k.controllerEpoch, _ = zklayout.DecodeControllerEpoch(ch.node.data)
		}
		ref := zklayout.ParsePath(ch.path)
		if ref.Kind != zklayout.KindState || ch.node == nil {
			continue
		}
		s, err := zklayout.DecodeState(ch.node.data)
		if err != nil {
			k.failf("TypeOk: %v", err)
			return
		}
		k.c.engine.Tracef("state of %d is now %s, version %d", ref.Partition, ch.node.data, ch.node.version)
		k.newState(ref.Partition, s)
	}
}

func (k *checker) newState(n int32, s zklayout.PartitionState) {
	t := k.truth[n]
	old, had := t.state, t.hasState
	t.state, t.hasState = s, true
	k.markState(old, s, had)
	if s.LeaderEpoch > old.LeaderEpoch {
		t.committedAtEpochEnd[old.LeaderEpoch] = int64(len(t.committed))
	}
	switch {
	case len(s.ISR) == 0 || len(s.ISR) > len(k.c.brokers):
		k.failf("TypeOk: partition %d: ISR %v", n, s.ISR)
	case len(s.Eligible) > 0 && len(s.Untrusted) > 0:
		k.failf("TypeOk: partition %d: %v are eligible beside the untrusted %v", n, s.Eligible, s.Untrusted)
	case s.Leader >= 0 && !slices.Contains(s.ISR, s.Leader):
		k.failf("LeaderInIsr: partition %d: leader %d, ISR %v", n, s.Leader, s.ISR)
	case s.Leader >= 0 && t.removed(s.Leader):
		k.failf("partition %d: leader %d is not among the replicas %v", n, s.Leader, t.replicas)
	case s.Leader >= 0 && slices.Contains(s.Untrusted, s.Leader):
		k.failf("K13: partition %d: suspect leader %d", n, s.Leader)
	case had && (s.LeaderEpoch < old.LeaderEpoch || s.LeaderEpoch > old.LeaderEpoch+1):
		k.failf("TypeOk: partition %d: leader epoch %d after %d", n, s.LeaderEpoch, old.LeaderEpoch)
	case had && s.ControllerEpoch < old.ControllerEpoch:
		k.failf("K11: partition %d: controller epoch %d after %d", n, s.ControllerEpoch, old.ControllerEpoch)
	case had && s.ControllerEpoch != k.controllerEpoch && (s.ControllerEpoch != old.ControllerEpoch || (s.LeaderEpoch != old.LeaderEpoch && s.Leader >= 0 && !overrules(old, s))):
		// A broker that leaves or overrules keeps the epoch of the last election.
		k.failf("K11: partition %d: leader %d was elected in controller epoch %d, which is over: it is %d", n, s.Leader, s.ControllerEpoch, k.controllerEpoch)
	case had && s.LeaderEpoch == old.LeaderEpoch && (s.Leader != old.Leader || s.LeaderIncarnation != old.LeaderIncarnation):
		k.failf("TypeOk: partition %d: epoch %d has leaders %d and %d", n, s.LeaderEpoch, old.Leader, s.Leader)
	}
	if had && k.err == nil {
		k.noteMissedDeletions(n, old, s)
	}
	for _, b := range s.Eligible {
		if !slices.Contains(old.Complete(), b) {
			k.failf("R33: partition %d: broker %d becomes eligible from outside the ISR %v", n, b, old.ISR)
		}
	}
	for _, b := range s.ISR {
		if had && !slices.Contains(old.Complete(), b) && !t.removed(b) {
			k.admitted(b, n, old, s)
			if t.lostBeforeRegistering[b] {
				t.lostData[b] = true // let in by what its former life had fetched; it leaves before it registers
				k.c.engine.Mark("isr.joined.dead")
				continue
			}
			delete(t.lostData, b)
			// It is the best that a damaged replica has heard of, or wins by a known limit. elected judges it.
			mayLack := t.anyMayLack() || t.isOutrankedBy(k.c.broker(b).disk.logs[n])
			if s.Leader < 0 && mayLack && k.committedPrefix(b, n) < int64(len(t.committed)) {
				t.stranded[b] = true
			}
			if start := t.leaders[s.LeaderEpoch].start; !t.uncleanRequested && !t.mayLack(b) && k.countedEnd(b, n) < start {
				k.failf("KIP-320 rule 4: partition %d: broker %d joins at %d, below %d, the start of epoch %d", n, b, k.countedEnd(b, n), start, s.LeaderEpoch)
			}
		}
	}
	k.strongISR(n)
}

func (k *checker) markState(old, s zklayout.PartitionState, had bool) {
	e := k.c.engine
	if !had {
		return
	}
	switch {
	case s.Leader < 0 && old.Leader >= 0:
		e.Mark("state.offline")
	case s.Leader != old.Leader:
		e.Mark("state.election")
	}
	if len(s.Eligible) > 0 {
		e.Mark("state.eligible")
	}
	if slices.Contains(old.Eligible, s.Leader) {
		e.Mark("state.eligible.elected")
	}
	if len(s.Untrusted) > 0 {
		e.Mark("state.suspect")
	}
	if len(s.ISR) > len(old.ISR) {
		e.Mark("state.isr.grew")
	}
	if len(s.ISR) == 1 && len(old.ISR) > 1 {
		e.Mark("state.isr.alone")
	}
}

// countedEnd returns the offset up to which a replica's log counts for commits: its synced end or, with relaxed
// flushing, its end. The broker may be down.
func (k *checker) countedEnd(b, n int32) int64 {
	l := k.c.broker(b).disk.logs[n]
	switch {
	case l == nil:
		return 0
	case k.c.relaxedFlush:
		return l.end()
	}
	return l.synced
}

// strongISR: every member of the ISR, and every eligible replica, has every committed record.
func (k *checker) strongISR(n int32) {
	t := k.truth[n]
	if !t.hasState || t.uncleanRequested {
		return
	}
	for _, b := range t.state.Complete() {
		if t.lostData[b] || t.mayLack(b) || t.removed(b) {
			continue
		}
		if held := k.countedEnd(b, n); held < int64(len(t.committed)) {
			k.failf("StrongIsr: partition %d: broker %d is among the electable %v with %d of %d committed records", n, b, t.state.Complete(), held, len(t.committed))
			return
		}
		if l := k.c.broker(b).disk.logs[n]; l != nil && !t.mayStartAt(l.start) {
			k.failf("StrongIsr: partition %d: broker %d is electable and starts at %d, but only %d records were deleted", n, b, l.start, t.deleted)
		}
		k.checkLogMatches(b, n, int64(len(t.committed)))
	}
}

// mayStartAt reports whether leaders have deleted the committed records below an offset.
func (t *truth) mayStartAt(start int64) bool {
	start = min(start, int64(len(t.committed)))
	return start <= t.deleted || t.deletedBeforeLoss[t.committed[start-1]]
}

// checkLogMatches checks that a replica's log equals the committed records below end.
func (k *checker) checkLogMatches(b, n int32, end int64) {
	t, l := k.truth[n], k.c.broker(b).disk.logs[n]
	if l == nil || t.divergent[b] {
		return
	}
	end = min(end, l.end(), int64(len(t.committed)))
	for o := max(l.start, t.verifiedEnd[b]); o < end; o++ {
		if l.at(o) != t.committed[o] {
			k.failf("partition %d: broker %d has %v at %d, committed is %v", n, b, l.at(o), o, t.committed[o])
			return
		}
	}
	t.verifiedEnd[b] = max(t.verifiedEnd[b], end)
}

// observe looks at a replica's high watermark after each event of its broker.
func (k *checker) observe(b *broker, p *partition) {
	t := k.truth[p.n]
	hw, _ := p.replica.HighWatermark()
	was := t.lastWatermark[b.id]
	t.lastWatermark[b.id] = hw
	if t.divergent[b.id] && hw <= int64(len(t.committed)) && p.log.agrees(t.committed) {
		delete(t.divergent, b.id) // a truncation may take several fetches
	}
	k.observeDamage(b, p)
	k.observeDeletion(b, p)
	if hw <= was || t.divergent[b.id] {
		return
	}
	if p.replica.Role().Kind != replicastate.Leader || hw <= int64(len(t.committed)) {
		if hw > int64(len(t.committed)) && !t.uncleanRequested {
			k.failf("partition %d: broker %d, not leading, has high watermark %d of %d committed", p.n, b.id, hw, len(t.committed))
		}
		k.checkLogMatches(b.id, p.n, hw)
		return
	}
	if t.uncleanRequested {
		return
	}
	t.revived = false
	s, _ := p.replica.State()
	for o := int64(len(t.committed)); o < hw; o++ {
		if o < p.log.start {
			k.failf("partition %d: broker %d committed %d, below its log start", p.n, b.id, o)
			return
		}
		t.committed = append(t.committed, p.log.at(o))
	}
	k.checkLogMatches(b.id, p.n, hw)
	for _, m := range s.ISR { // the ISR as the leader knows it must have the records too
		if !t.lostData[m] && !t.mayLack(m) && s.LeaderEpoch >= t.deletedBeforeEpoch[m] && k.countedEnd(m, p.n) < hw {
			k.failf("WeakIsr: partition %d: broker %d leads with high watermark %d; %d of its ISR %v has %d", p.n, b.id, hw, m, s.ISR, k.countedEnd(m, p.n))
		}
	}
	if len(s.ISR) < min(k.c.minInsync, k.c.replicas) {
		k.failf("K13: partition %d: broker %d moves the high watermark with ISR %v", p.n, b.id, s.ISR)
	}
	k.strongISR(p.n)
}

// elected checks a new leader: it is the only one of its epoch, and has all that was committed.
func (k *checker) elected(b *broker, p *partition, role replicastate.Role) {
	k.c.engine.Mark("leader.elected")
	if p.log.start > 0 && p.log.start == p.log.end() {
		k.c.engine.Mark("elected.empty")
	}
	t := k.truth[p.n]
	now := leadership{b.id, b.incarnation, role.EpochStart}
	if was, ok := t.leaders[role.Epoch]; ok && was != now {
		k.failf("partition %d: epoch %d is led by %v and %v", p.n, role.Epoch, was, now)
	}
	t.leaders[role.Epoch] = now
	if role.Epoch >= t.state.LeaderEpoch {
		defer clear(t.handedOverBy)
	}
	k.regain(b, p)
	t.deleted = max(t.deleted, p.log.start)
	if t.uncleanRequested && role.Epoch >= t.state.LeaderEpoch {
		k.c.engine.Mark("human.loss")
		k.bestOfLive(b, p)
		k.checkLosersAreOverruled(b, p)
		k.acceptLoss(t, p)
		delete(t.lostData, b.id) // its log is the truth now
		p.lostWatermark = 0
		return
	}
	if t.uncleanRequested { // the epoch is over before it began, so the next leader's log becomes the truth
		return
	}
	if t.lostData[b.id] {
		k.failf("K13, K27: partition %d: broker %d leads though it lost what it had", p.n, b.id)
	}
	if role.Epoch >= t.state.LeaderEpoch && k.winsWithOtherHistory(b, p) {
		k.c.engine.Mark("other.history")
		k.checkLosersAreOverruled(b, p)
		k.acceptLoss(t, p)
		return
	}
	if k.electedAfterDamage(b, p, role) {
		return
	}
	whole := int64(len(t.committed))
	if role.Epoch < t.state.LeaderEpoch { // over before it began: others may have committed since
		k.c.engine.Mark("leader.elected.late")
		whole = min(whole, t.committedAtEpochEnd[role.Epoch])
	}
	if p.log.end() < whole {
		k.failf("P11: partition %d: broker %d leads epoch %d with %d of %d committed records", p.n, b.id, role.Epoch, p.log.end(), whole)
	}
	k.checkLogMatches(b.id, p.n, whole)
}

// acceptLoss takes the log of a leader for the truth, though it lacks committed records.
func (k *checker) acceptLoss(t *truth, p *partition) {
	t.uncleanRequested, t.lostCommitted = false, true
	keep := min(int64(len(t.committed)), p.log.end())
	history := slices.Concat(p.log.deleted, p.log.recs)
	for o := int64(0); o < keep; o++ {
		if history[o] != t.committed[o] {
			keep = o
		}
	}
	for o := keep; o < int64(len(t.committed)); o++ {
		t.givenUp[o] = t.committed[o]
		t.everGivenUp[t.committed[o]] = true
		if o < t.deleted {
			t.deletedBeforeLoss[t.committed[o]] = true
		}
	}
	hw, _ := p.replica.HighWatermark() // above keep if the leader brings back records that were given up
	t.committed = history[:max(keep, hw)]
	t.revived = hw > keep
	delete(t.divergent, p.replica.Role().Leader)
	k.c.engine.Tracef("partition %d: the records from %d on are given up, and %d are committed", p.n, keep, len(t.committed))
	t.deleted = max(min(t.deleted, keep), p.log.start)
	t.confirmedStart = min(t.confirmedStart, p.log.start)
	for o := range t.acked {
		if o >= keep {
			delete(t.acked, o)
		}
	}
	clear(t.verifiedEnd)
	for _, b := range k.c.brokers {
		t.lastWatermark[b.id] = min(t.lastWatermark[b.id], keep)
		if l := b.disk.logs[p.n]; l != nil && l.end() > keep && l != p.log {
			t.divergent[b.id] = true
		}
	}
	reader := k.c.clients[p.n]
	reader.id, reader.hw, reader.offset = 0, 0, min(reader.offset, keep) // what it has asked for is no response any more
}

// noteLeaderAppend notes a record that a leader is about to append.
func (k *checker) noteLeaderAppend(b *broker, p *partition, r rec) {
	t := k.truth[p.n]
	at := place{r.epoch, p.log.end()}
	e := entry{r.value, -1}
	if p.log.end() > p.log.start {
		e.before = p.log.at(p.log.end() - 1).epoch
	}
	if was, ok := t.written[at]; ok && was != e {
		k.failf("partition %d: broker %d writes %v at %v, where %v was written", p.n, b.id, e, at, was)
	}
	t.written[at] = e
}

// copied checks records that a follower is about to append: each is what the leader of its epoch wrote there, behind
// what it wrote it behind. So logs that agree at one record agree below it (KIP-320 rules 1 and 2).
func (k *checker) copied(b *broker, p *partition, recs []rec) {
	t := k.truth[p.n]
	o, before := p.log.end(), int32(-1)
	if o > p.log.start {
		before = p.log.at(o - 1).epoch
	}
	for _, r := range recs {
		e, ok := t.written[place{r.epoch, o}]
		if !ok || e.value != r.value || (e.before != before && before >= 0 && e.before >= 0) {
			k.failf("KIP-320 rule 1: partition %d: broker %d copies %v to %d behind epoch %d; its leader wrote %v", p.n, b.id, r, o, before, e)
			return
		}
		o, before = o+1, r.epoch
	}
}

// truncated notes that a log is about to be cut.
func (k *checker) truncated(b *broker, p *partition, end int64) {
	t := k.truth[p.n]
	t.verifiedEnd[b.id] = min(t.verifiedEnd[b.id], end)
	if hw, _ := p.replica.HighWatermark(); end < hw && !t.divergent[b.id] && !t.uncleanRequested && end > 0 {
		k.failf("K1: partition %d: broker %d cuts its log to %d, below its high watermark %d", p.n, b.id, end, hw)
	}
	if end < t.lastWatermark[b.id] {
		t.lastWatermark[b.id] = end
	}
	if slices.Contains(t.state.Complete(), b.id) && !t.lostData[b.id] && !t.mayLack(b.id) && end < int64(len(t.committed)) && !t.uncleanRequested && end > 0 {
		k.failf("partition %d: broker %d of the ISR cuts its log to %d, committed are %d", p.n, b.id, end, len(t.committed))
	}
}

// lost notes that a broker's disk may hold less than it did. counted says that the leader may have counted on the lost
// records.
func (k *checker) lost(b *broker, n int32, counted bool) {
	t := k.truth[n]
	t.lastWatermark[b.id] = 0
	t.verifiedEnd[b.id] = min(t.verifiedEnd[b.id], k.countedEnd(b.id, n))
	if k.countedEnd(b.id, n) < int64(len(t.committed)) && slices.Contains(t.state.Complete(), b.id) && !t.mayLack(b.id) {
		k.c.engine.Mark("lost.committed")
		counted = true
	}
	if counted {
		// Of the ISR or not: a leader that has not heard yet that it has left counts on it still.
		t.lostBeforeRegistering[b.id], t.lostData[b.id] = true, t.hasState
	}
}

// registered notes that a broker has left every ISR that it had to leave.
func (k *checker) registered(b *broker) {
	for _, t := range k.truth {
		delete(t.lostBeforeRegistering, b.id)
	}
}

// acked checks an acknowledgement with acks=all: the record is committed, there.
func (k *checker) acked(c *client, offset, value int64) {
	t := k.truth[c.n]
	if t.uncleanRequested {
		return
	}
	if was, ok := t.givenUp[offset]; ok && was.value == value { // it was committed, and the response came after its loss
		return
	}
	if offset >= int64(len(t.committed)) || t.committed[offset].value != value {
		k.failf("P11: partition %d: %d was acknowledged at %d, which is not committed", c.n, value, offset)
	}
	t.acked[offset] = value
}

// read checks what a reader was given.
func (k *checker) read(n int32, offset int64, recs []rec) {
	t := k.truth[n]
	for i, r := range recs {
		if o := offset + int64(i); !t.uncleanRequested && (o >= int64(len(t.committed)) || t.committed[o] != r) {
			k.failf("P13: partition %d: a reader was given %v at %d, which is not committed", n, r, o)
			return
		}
	}
}

// final checks a healed cluster: everything is everywhere, and writes are taken.
func (k *checker) final() error {
	for _, n := range k.c.partitionIDs {
		if err := k.finalPartition(n); err != nil {
			return errors.Join(k.err, err)
		}
	}
	return k.err
}

func (k *checker) finalPartition(n int32) error {
	t := k.truth[n]
	s := t.state
	if !t.hasState || s.Leader < 0 || len(s.ISR) != k.c.replicas {
		return fmt.Errorf("P17: partition %d is not whole after the heal: %+v", n, s)
	}
	if err := errors.Join(k.reassigned(n), k.repaired(n)); err != nil {
		return err
	}
	lead := k.c.broker(s.Leader)
	p := lead.parts[n]
	if p == nil || p.replica.Role().Kind != replicastate.Leader {
		return fmt.Errorf("P17: partition %d: broker %d does not lead", n, s.Leader)
	}
	for _, b := range s.ISR {
		q := k.c.broker(b).parts[n]
		hw, _ := q.replica.HighWatermark()
		if q.log.end() != p.log.end() || hw != p.log.end() {
			return fmt.Errorf("P17: partition %d: broker %d ends at %d, high watermark %d; the leader %d at %d", n, b, q.log.end(), hw, s.Leader, p.log.end())
		}
		if err := q.log.checkLastValues(t.committed); err != nil && !t.lostCommitted {
			return fmt.Errorf("partition %d: broker %d: %w", n, b, err)
		}
		for o := max(p.log.start, q.log.start); o < p.log.end(); o++ {
			if p.log.at(o) != q.log.at(o) {
				return fmt.Errorf("partition %d: brokers %d and %d differ at %d", n, s.Leader, b, o)
			}
		}
	}
	for o, v := range t.acked {
		if o >= p.log.start && (o >= p.log.end() || p.log.at(o).value != v) {
			return fmt.Errorf("P11: partition %d: acknowledged %d at %d is lost", n, v, o)
		}
	}
	if c := k.c.clients[n]; c.offset != p.log.end() {
		return fmt.Errorf("P17: partition %d: the reader is at %d of %d", n, c.offset, p.log.end())
	}
	return nil
}
