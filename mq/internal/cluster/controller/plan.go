package controller

import (
	"fmt"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// Planning compares one topic or partition with its desired state, and emits at most one multi to close the gap. The
// topic or partition is then busy, and is not planned again until the shell reports the outcome. Done queues it again,
// so a change that needs several multis advances one multi at a time.
//
// A znode's version starts over when a topic is deleted and created again. Writes of partition states therefore also
// check the topic's mark, a znode that is named after the topic's id.

// plan emits the next write that a partition needs, or that the topic needs if partition is whole.
func (c *Controller) plan(t *topic, partition int32) {
	c.failUnwritableMoves(t)
	if t.busy && partition != whole {
		t.postponed = append(t.postponed, partition)
	}
	if t.busy || t.reads > 0 || t.refusals >= refusalsMax {
		return
	}
	switch {
	case t.deleting || (t.exists && c.has(zklayout.TombstonePath(t.value.ID))):
		c.planDeletion(t) // once there is a tombstone there is no way back: data may be gone
	case !t.exists:
		c.forgetTopic(t)
	case partition != whole:
		c.planPartition(t, partition)
	default:
		c.planTopic(t)
	}
}

// forgetTopic drops a topic of which no znode is left.
func (c *Controller) forgetTopic(t *topic) {
	for _, p := range t.parts {
		if p.exists {
			return
		}
	}
	if t.writes == 0 && !c.has(zklayout.TopicPath(t.name)) && c.creations[t.name] == nil {
		delete(c.topics, t.name)
	}
}

// planTopic gives a topic its id and its mark, and partitions their first states.
func (c *Controller) planTopic(t *topic) {
	if mark := zklayout.TopicMarkPath(t.name, t.marked); t.value.ID.IsZero() && c.has(mark) {
		// Kafka's tools before 2.8 leave out the id when they add partitions. Under a new id the topic would be empty.
		v := t.value
		v.ID, t.busy = t.marked, true
		c.emit("restore the id of topic "+t.name, pending{topic: t.name},
			zklayout.Check(mark, zklayout.AnyVersion), zklayout.Set(zklayout.TopicPath(t.name), zklayout.EncodeTopic(v), t.version))
		return
	}
	if c.growths[t.name] != nil && c.planGrowth(t) {
		return
	}

	if t.value.ID.IsZero() || !c.has(zklayout.TopicMarkPath(t.name, t.value.ID)) {
		var ops []zklayout.Op
		v := t.value
		if v.ID.IsZero() {
			v.ID = zklayout.NewID(c.cfg.Rand)
			ops = append(ops, zklayout.Set(zklayout.TopicPath(t.name), zklayout.EncodeTopic(v), t.version))
		} else {
			ops = append(ops, zklayout.Check(zklayout.TopicPath(t.name), t.version))
		}
		t.busy = true
		c.emit("name topic "+t.name, pending{topic: t.name}, append(ops, zklayout.Create(zklayout.TopicMarkPath(t.name, v.ID), nil))...)
		return
	}

	var ops []zklayout.Op
	n := 0
	for p := t.firstWithoutState(); p < len(t.value.Replicas) && n < c.cfg.ChunkMax; p++ {
		if t.part(int32(p)).present {
			continue
		}
		replicas := t.value.Replicas[p]
		if first, ok := c.firstState(replicas); ok {
			ops = c.createState(ops, t.name, int32(p), first, n == 0)
			n++
		}
	}
	if n > 0 {
		t.busy = true
		ops = slices.Insert(ops, 0, zklayout.Check(zklayout.TopicMarkPath(t.name, t.value.ID), zklayout.AnyVersion))
		c.emit(fmt.Sprintf("%d partitions of topic %s", n, t.name), pending{topic: t.name}, ops...)
		return
	}

	c.planMoves(t)
}

// firstState returns the state of a new partition, or false if no replica is live. The ISR consists of the live
// replicas, and includes suspected brokers only if there are no others.
func (c *Controller) firstState(replicas []int32) (zklayout.PartitionState, bool) {
	s := zklayout.PartitionState{ControllerEpoch: c.role.Epoch}
	for _, b := range replicas {
		if _, ok := c.brokers[b]; ok {
			s.ISR = append(s.ISR, b)
		}
	}
	if len(s.ISR) == 0 {
		return s, false
	}
	if trusted := slices.DeleteFunc(slices.Clone(s.ISR), c.suspected); len(trusted) > 0 {
		s.ISR = trusted
	}
	s.ISR = c.fitFirst(s.ISR)
	s.Leader, s.LeaderIncarnation = s.ISR[0], c.brokers[s.ISR[0]]
	return s, true
}

// createState appends the operations that create a partition's znodes. If parent is set, it also creates the topic's
// partitions znode where that is missing.
func (c *Controller) createState(ops []zklayout.Op, topic string, p int32, s zklayout.PartitionState, parent bool) []zklayout.Op {
	if parent && !c.has(zklayout.PartitionsPath(topic)) {
		ops = append(ops, zklayout.Create(zklayout.PartitionsPath(topic), nil))
	}
	if !c.topic(topic).part(p).dir {
		ops = append(ops, zklayout.Create(zklayout.PartitionPath(topic, p), nil))
	}
	return append(ops, zklayout.Create(zklayout.StatePath(topic, p), zklayout.EncodeState(s)))
}

// planPartition writes a partition's state if it differs from the desired state.
func (c *Controller) planPartition(t *topic, n int32) {
	p := t.parts[n]
	idle := p != nil && p.exists && !p.busy
	if !idle || int(n) >= len(t.value.Replicas) || !c.has(zklayout.TopicMarkPath(t.name, t.value.ID)) {
		return
	}
	next, reason := c.desiredState(t, n)
	if reason == "" {
		if t.assignment(n).moving() || c.moves[t.name][n] != nil {
			c.enqueue(t.name, whole)
		}
		return
	}
	next.ControllerEpoch = c.role.Epoch
	p.busy = true
	t.writes++
	c.emit(fmt.Sprintf("%s-%d: %s", t.name, n, reason), pending{topic: t.name, parts: []int32{n}},
		zklayout.Check(zklayout.TopicMarkPath(t.name, t.value.ID), zklayout.AnyVersion),
		zklayout.Set(zklayout.StatePath(t.name, n), zklayout.EncodeState(next), p.version))
}

// desiredState returns a partition's desired state and the reason for the change. An empty reason means no change.
func (c *Controller) desiredState(t *topic, n int32) (zklayout.PartitionState, string) {
	s, replicas := t.parts[n].state, t.value.Replicas[n]
	led := c.leads(s)
	how, requested := c.elections[TopicPartition{t.name, n}]
	if requested && how.how == Preferred {
		requested = len(replicas) > 0 && c.canLead(replicas[0], t, n)
	}
	if requested {
		if next, reason := c.electOnRequest(s, replicas, led, how.how); reason != "" {
			return next, reason
		}
	}

	if led && slices.Contains(replicas, s.Leader) && len(without(s.ISR, replicas)) > 0 { // the leader had not heard of a reassignment
		next, _ := c.restate(s, replicas)
		return next, "replicas that are not assigned leave the ISR"
	}
	unclean := t.unclean || (!t.uncleanSet && c.mayElectUncleanly())
	if unclean && s.Pending == zklayout.PendingRecords {
		if next, ok := c.electUncleanly(s, replicas); ok {
			return next, fmt.Sprintf("broker %d leads by unclean election", next.Leader)
		}
	}
	if led && c.stays(s.Leader) {
		if next, reason := c.handOver(t, n); reason != "" {
			return next, reason
		}
		return c.withoutDead(s)
	}

	if leader, ok := c.eligible(s, replicas); ok {
		return c.elect(s, leader), fmt.Sprintf("broker %d leads", leader)
	}
	switch {
	case led:
		return s, "" // the leader is about to stop or suspected, and nobody can take over
	case unclean:
		if next, ok := c.electUncleanly(s, replicas); ok {
			return next, fmt.Sprintf("broker %d leads by unclean election", next.Leader)
		}
	}

	if s.Leader == zklayout.NoLeader {
		return s, ""
	}
	next := s.Clone()
	next.Leader, next.LeaderIncarnation = zklayout.NoLeader, zklayout.NoIncarnation
	next.LeaderEpoch++
	return next, "offline"
}

// leads reports whether a state's leader still has the registration under which it was elected, and is a trusted member
// of the ISR.
func (c *Controller) leads(s zklayout.PartitionState) bool {
	incarnation, ok := c.brokers[s.Leader]
	sameRegistration := ok && incarnation == s.LeaderIncarnation
	return sameRegistration && slices.Contains(s.ISR, s.Leader) && !slices.Contains(s.Suspect, s.Leader)
}

func (c *Controller) isLeaving(broker int32) bool { _, ok := c.leaving[broker]; return ok }

// stays reports whether a broker may remain in an ISR: it is live, not shutting down and not suspected.
func (c *Controller) stays(broker int32) bool {
	_, live := c.brokers[broker]
	return live && !c.isLeaving(broker) && !c.suspected(broker)
}

// cleanlyElectable reports whether a replica can become the leader without the loss of acknowledged records.
func (c *Controller) cleanlyElectable(s zklayout.PartitionState, broker int32) bool {
	return c.serves(s, broker) && slices.Contains(s.ISR, broker) && !slices.Contains(s.Suspect, broker)
}

// serves reports whether a replica is there to be elected.
func (c *Controller) serves(s zklayout.PartitionState, broker int32) bool {
	return c.stays(broker) && !slices.Contains(s.Offline, broker)
}

// withoutDead removes dead, stopping and suspected brokers from the ISR of a partition that has a leader (R11).
func (c *Controller) withoutDead(s zklayout.PartitionState) (zklayout.PartitionState, string) {
	if !slices.ContainsFunc(s.ISR, func(b int32) bool { return !c.stays(b) }) {
		return s, ""
	}
	next := s.Clone()
	next.ISR = slices.DeleteFunc(next.ISR, func(b int32) bool { return !c.stays(b) })
	next.Suspect = slices.DeleteFunc(next.Suspect, func(b int32) bool { return !c.stays(b) })
	return next, "dead members leave the ISR"
}

// eligible returns the first assigned replica that can be elected cleanly. It picks a broker that is sick or refuses
// connections only if there is no other.
func (c *Controller) eligible(s zklayout.PartitionState, replicas []int32) (int32, bool) {
	replicas = c.fitFirst(replicas)
	for _, refuses := range [...]bool{false, true} {
		for _, b := range replicas {
			if c.cleanlyElectable(s, b) && c.refuses(b) == refuses {
				return b, true
			}
		}
	}
	return 0, false
}

// electUncleanly elects a live replica even if it lacks records. It prefers a broker with the Comparisons feature,
// which will find the best log among the live replicas and hand the partition over. Failing that, it prefers a replica
// that is not suspect. Only the leader stays in the ISR, because the other logs may diverge below the high watermark.
func (c *Controller) electUncleanly(s zklayout.PartitionState, replicas []int32) (zklayout.PartitionState, bool) {
	live := slices.DeleteFunc(slices.Clone(c.fitFirst(replicas)), func(b int32) bool { return !c.serves(s, b) })
	if len(live) == 0 || slices.ContainsFunc(s.ISR, c.suspected) { // a suspected broker may be alive: no records are given up
		return s, false
	}
	i := slices.IndexFunc(live, func(b int32) bool { return c.features[b].Comparisons })
	if i < 0 {
		i = max(0, slices.IndexFunc(live, func(b int32) bool { return !slices.Contains(s.Suspect, b) }))
	}
	s.Pending = zklayout.PendingUnclean
	next := c.elect(s, live[i])
	next.ISR, next.Overruled, next.LogStart = []int32{next.Leader}, without(replicas, live[i:i+1]), 0
	return next, true
}

// elect makes a live broker the leader of a new epoch, with the live and trusted part of the ISR.
func (c *Controller) elect(s zklayout.PartitionState, leader int32) zklayout.PartitionState {
	next := s.Clone()
	next.Leader, next.LeaderIncarnation = leader, c.brokers[leader]
	next.LeaderEpoch++
	next.ISR = slices.DeleteFunc(next.ISR, func(b int32) bool {
		return b != leader && (!c.stays(b) || slices.Contains(s.Suspect, b))
	})
	next.Suspect = nil
	if !c.features[leader].Comparisons { // an earlier release would never clear Pending
		next.Pending = ""
	}
	return next
}

// electOnRequest serves ElectLeaders.
func (c *Controller) electOnRequest(s zklayout.PartitionState, replicas []int32, led bool, how Election) (zklayout.PartitionState, string) {
	switch {
	case len(replicas) == 0:
	case how == Preferred:
		if b := replicas[0]; s.Leader != b && c.cleanlyElectable(s, b) {
			return c.elect(s, b), fmt.Sprintf("preferred broker %d leads", b)
		}
	default:
		if _, clean := c.eligible(s, replicas); (led || clean) && s.Pending != zklayout.PendingRecords {
			return s, ""
		}
		if next, ok := c.electUncleanly(s, replicas); ok {
			return next, fmt.Sprintf("broker %d leads by unclean election, on request", next.Leader)
		}
	}
	return s, ""
}

// planDeletion replaces a topic by its tombstone. A large topic takes several multis, of which the last deletes the
// topic's own znode.
func (c *Controller) planDeletion(t *topic) {
	if t.writes > 0 {
		return
	}
	if !c.has(zklayout.TopicPath(t.name)) {
		t.busy = true
		c.emit("no topic "+t.name+" to delete", pending{topic: t.name}, zklayout.Delete(zklayout.DeleteTopicPath(t.name), zklayout.AnyVersion))
		return
	}
	if c.cfg.KeepTopics && !c.has(zklayout.TombstonePath(t.value.ID)) {
		t.busy = true
		c.emit("keep topic "+t.name, pending{topic: t.name}, zklayout.Delete(zklayout.DeleteTopicPath(t.name), zklayout.AnyVersion))
		return
	}
	if !t.exists {
		return // without a readable assignment, the tombstone could not list the brokers that hold data
	}
	if t.value.ID.IsZero() {
		c.planTopic(t)
		return
	}

	id := t.value.ID
	var ops []zklayout.Op
	if !c.has(zklayout.TombstonePath(id)) {
		ops = append(ops, zklayout.Create(zklayout.TombstonePath(id), zklayout.EncodeTombstone(zklayout.Tombstone{Topic: t.name, ID: id, Replicas: t.value.Replicas})))
	}
	left := 0
	for _, p := range sortedParts(t) {
		part := t.part(p)
		if !part.present && !part.dir {
			continue
		}
		left++
		if left > c.cfg.ChunkMax {
			break
		}
		ops = append(ops, deletes(c.present(zklayout.StatePath(t.name, p), zklayout.PartitionPath(t.name, p)))...)
	}

	ops = slices.Insert(ops, 0, zklayout.Check(zklayout.TopicPath(t.name), t.version))
	if left <= c.cfg.ChunkMax {
		ops = append(ops[1:], deletes(c.present(zklayout.PartitionsPath(t.name), zklayout.TopicMarkPath(t.name, id)))...)
		ops = append(ops, zklayout.Delete(zklayout.TopicPath(t.name), t.version))
		ops = append(ops, deletes(c.present(zklayout.TopicConfigPath(t.name), zklayout.DeleteTopicPath(t.name)))...)
	}
	t.busy = true
	c.emit("delete topic "+t.name, pending{topic: t.name}, ops...)
}

// sortedParts returns the numbers of every partition that has a znode or should have.
func sortedParts(t *topic) []int32 {
	all := make([]int32, 0, len(t.parts))
	for p := range t.value.Replicas {
		all = append(all, int32(p))
	}
	for p := range t.parts {
		if int(p) >= len(t.value.Replicas) {
			all = append(all, p)
		}
	}
	slices.Sort(all)
	return all
}

func (c *Controller) present(paths ...string) []string {
	return slices.DeleteFunc(paths, func(p string) bool { return !c.has(p) })
}

func deletes(paths []string) []zklayout.Op {
	ops := make([]zklayout.Op, 0, len(paths))
	for _, p := range paths {
		ops = append(ops, zklayout.Delete(p, zklayout.AnyVersion))
	}
	return ops
}

// planTombstone removes a tombstone that every assigned broker has confirmed.
func (c *Controller) planTombstone(id zklayout.ID) {
	s := c.tombstones[id]
	if s == nil || !s.exists {
		return
	}
	if s.busy || s.reads > 0 {
		return
	}
	if t := c.topics[s.value.Topic]; t != nil && t.exists && t.value.ID == id {
		return // the topic's znodes are still being deleted
	}
	for _, b := range s.value.Brokers() {
		if !s.confirmed[b] {
			return
		}
	}
	var ops []zklayout.Op
	for b := range s.confirmed {
		ops = append(ops, zklayout.Delete(zklayout.TombstoneConfirmPath(id, b), zklayout.AnyVersion))
	}
	slices.SortFunc(ops, func(a, b zklayout.Op) int { return strings.Compare(a.Path, b.Path) })
	s.busy = true
	c.emit("topic "+s.value.Topic+" is gone everywhere", pending{tombstone: id},
		append(ops, zklayout.Delete(zklayout.TombstonePath(id), zklayout.AnyVersion))...)
}
