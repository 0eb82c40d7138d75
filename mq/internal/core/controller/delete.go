package controller

import (
	"maps"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// A broker may be down while a topic is deleted, and must later be able to tell a deleted topic from lost metadata. So
// brokers delete a topic's data only when they see its tombstone, and the tombstone stays until all have done so.
//  1. planRequestedDeletions, or one of Kafka's tools, marks the topic by creating /admin/delete_topics/TOPIC. The
//     mark lets a later controller finish the work, so it is skipped if step 2 is a single write.
//  2. planDeletion creates the tombstone, and deletes the topic's znodes.
//  3. Each assigned broker deletes its data, and creates a confirmation below the tombstone.
//  4. planTombstone deletes the tombstone once all confirmations exist.
//
// To plan is to issue the next write to ZooKeeper. A plan function returns without one while earlier reads or writes
// are in flight (partitionWrites, pendingReads, writing). The text passed with a write only describes it.

// planRequestedDeletions begins the deletions that clients have requested among the named topics.
func (c *Controller) planRequestedDeletions(names []string) {
	for _, name := range names {
		r := c.deletions[name]
		t := c.topics[name]
		deletable := t != nil && t.exists && !t.deleting // exists: its znode is there and readable
		if r == nil || r.isSpent() || !deletable || !t.isIdle() {
			continue
		}
		r.tries++
		if r.tries == 1 && c.deletableAtOnce(t) { // after a failed attempt, the mark suffices to reply to the client
			c.planDeletion(t, r.checks...)
			continue
		}
		mark := []zklayout.Op{zklayout.Check(zklayout.TopicPath(name), t.version), zklayout.Create(zklayout.DeleteTopicPath(name), nil)}
		c.writeTopic(t, "mark topic "+name+" for deletion", slices.Concat(r.checks, mark)...)
	}
}

// deletableAtOnce reports whether step 1 can be skipped, because one multi deletes the whole topic and leaves nothing
// for a later controller. It cannot while a request to create the topic is pending: without the mark of step 1, that
// request would create the topic again.
func (c *Controller) deletableAtOnce(t *topic) bool {
	settled := t.partitionWrites == 0 && c.creations[t.name] == nil && !t.value.ID.IsZero()
	return settled && len(sortedParts(t)) <= c.cfg.ChunkMax
}

// planDeletion replaces a topic by its tombstone. A large topic takes several multis, of which the last deletes the
// topic's own znode. The multi begins with checks.
func (c *Controller) planDeletion(t *topic, checks ...zklayout.Op) {
	if t.partitionWrites > 0 {
		return
	}
	if !c.znodeExists(zklayout.TopicPath(t.name)) {
		c.writeTopic(t, "no topic "+t.name+" to delete", zklayout.Delete(zklayout.DeleteTopicPath(t.name), zklayout.AnyVersion))
		return
	}
	// With delete.topic.enable=false the request is dropped, unless the deletion has already begun.
	if c.cfg.KeepTopics && !c.znodeExists(zklayout.TombstonePath(t.value.ID)) {
		c.writeTopic(t, "keep topic "+t.name, zklayout.Delete(zklayout.DeleteTopicPath(t.name), zklayout.AnyVersion))
		return
	}
	if !t.exists {
		return // the znode is there but unreadable, so the tombstone could not list the brokers that hold data
	}
	if t.value.ID.IsZero() { // a tombstone is named by the topic's id, which planTopic assigns
		c.planTopic(t)
		return
	}

	id := t.value.ID
	ops := slices.Clone(checks)
	if !c.znodeExists(zklayout.TombstonePath(id)) {
		ops = append(ops, zklayout.Create(zklayout.TombstonePath(id), zklayout.EncodeTombstone(zklayout.Tombstone{Topic: t.name, ID: id, Replicas: t.value.Replicas})))
	}
	partitionOps, more := c.deletePartitionOps(t)
	ops = append(ops, partitionOps...)
	if more { // the topic's znode stays for now, and must not have changed
		ops = slices.Insert(ops, 0, zklayout.Check(zklayout.TopicPath(t.name), t.version))
	} else {
		ops = append(ops, deleteOps(c.existingPaths(zklayout.PartitionsPath(t.name), zklayout.TopicIDPath(t.name, id)))...)
		ops = append(ops, zklayout.Delete(zklayout.TopicPath(t.name), t.version))
		ops = append(ops, deleteOps(c.existingPaths(zklayout.TopicConfigPath(t.name), zklayout.DeleteTopicPath(t.name)))...)
	}
	c.writeTopic(t, "delete topic "+t.name, ops...)
}

// deletePartitionOps returns the operations that delete up to Config.ChunkMax partitions, and whether more remain.
func (c *Controller) deletePartitionOps(t *topic) (ops []zklayout.Op, more bool) {
	deleted := 0
	for _, n := range sortedParts(t) {
		if part := t.part(n); !part.stateExists && !part.parentExists {
			continue
		}
		if deleted == c.cfg.ChunkMax {
			return ops, true
		}
		ops = append(ops, deleteOps(c.existingPaths(zklayout.StatePath(t.name, n), zklayout.PartitionPath(t.name, n)))...)
		deleted++
	}
	return ops, false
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

func (c *Controller) existingPaths(paths ...string) []string {
	return slices.DeleteFunc(paths, func(p string) bool { return !c.znodeExists(p) })
}

func deleteOps(paths []string) []zklayout.Op {
	ops := make([]zklayout.Op, 0, len(paths))
	for _, p := range paths {
		ops = append(ops, zklayout.Delete(p, zklayout.AnyVersion))
	}
	return ops
}

// planTombstones works through the queued tombstones, as far as the limit on writes in flight allows.
func (c *Controller) planTombstones() {
	if len(c.inFlight) >= c.cfg.WritesMax {
		return
	}
	for _, id := range slices.SortedFunc(maps.Keys(c.tombstoneQueue), compareID) {
		if len(c.inFlight) >= c.cfg.WritesMax {
			return
		}
		delete(c.tombstoneQueue, id)
		c.planTombstone(id)
	}
}

// planTombstone removes a tombstone that every assigned broker has confirmed.
func (c *Controller) planTombstone(id zklayout.ID) {
	s := c.tombstones[id]
	if s == nil || !s.exists {
		return
	}
	if s.writing || s.pendingReads > 0 {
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
	s.writing = true
	c.writeFenced("topic "+s.value.Topic+" is gone everywhere", pendingWrite{tombstone: id},
		append(ops, zklayout.Delete(zklayout.TombstonePath(id), zklayout.AnyVersion))...)
}
