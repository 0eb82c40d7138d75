package replicahost

import (
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// This file finds the replica that serves a request. The image, the broker's copy of the metadata, may name this broker
// as leader a moment before the replica leads, so a request waits briefly for that. It fails at once if the replica
// rejects requests: it is suspended, or its disk hangs and it does not lead.

// Find implements backend.Logs.
func (h *Host) Find(topic string, index int32) (backend.Partition, kerr.Code) {
	p := h.unlessDeleted(h.replicas.byName(topic, index))
	if p != nil && p.leads.Load() {
		return p, kerr.None
	}

	img := h.imageAfterFailover()
	mp := img.Partition(topic, index)
	if mp == nil {
		return nil, kerr.UnknownTopicOrPartition
	}
	return h.awaitIfElected(p, logdir.Key{Topic: img.Topics.Get(topic).ID, Index: index}, mp)
}

// FindByID implements backend.Logs.
func (h *Host) FindByID(topic zklayout.ID, index int32) (backend.Partition, kerr.Code) {
	key := logdir.Key{Topic: topic, Index: index}
	p := h.unlessDeleted(h.ByKey(key))
	if p != nil && p.leads.Load() {
		return p, kerr.None
	}

	t := h.imageAfterFailover().TopicByID(topic)
	switch {
	case t == nil:
		return nil, kerr.UnknownTopicID
	case index < 0 || int(index) >= len(t.Partitions):
		return nil, kerr.UnknownTopicOrPartition
	}
	return h.awaitIfElected(p, key, &t.Partitions[index])
}

// awaitIfElected ends the search for a replica that does not lead now. p is nil if the replica is not open. The result
// may be a follower: each of a replica's methods checks the role that it needs.
func (h *Host) awaitIfElected(p *Replica, key logdir.Key, mp *metadata.Partition) (backend.Partition, kerr.Code) {
	if h.aboutToLead(mp) && (p == nil || !p.rejectsRequests()) {
		p = h.awaitLeading(key)
	}
	if p == nil || p.rejectsRequests() {
		return nil, kerr.NotLeaderOrFollower
	}
	return p, kerr.None
}

// unlessDeleted returns p, or nil if the image no longer has its topic. The replica stays open a moment longer, but a
// client that has seen the deletion must not write to it.
func (h *Host) unlessDeleted(p *Replica) *Replica {
	if p == nil || h.view.Image().TopicByID(p.key.Topic) == nil {
		return nil
	}
	return p
}

// Replica implements backend.Logs.
func (h *Host) Replica(topic zklayout.ID, index int32) backend.Partition {
	if p := h.ByKey(logdir.Key{Topic: topic, Index: index}); p != nil {
		return p
	}
	return nil
}

// imageAfterFailover waits for a failover that is under way, and returns the image. Another broker may already have
// told the client that this one leads.
func (h *Host) imageAfterFailover() *metadata.Image {
	const alsoIfNotYetNoticed = false
	h.view.AwaitFailover(alsoIfNotYetNoticed)
	return h.view.Image()
}

// aboutToLead reports whether the image names this incarnation of the broker as a partition's leader. If the replica
// does not lead yet, it soon will.
func (h *Host) aboutToLead(mp *metadata.Partition) bool {
	session := h.view.Session()
	mayServe := mp.State.Pending == "" // otherwise it is the reason why the leader must wait
	elected := mp.HasState() && mp.State.Leader == h.self && mayServe
	return elected && session != nil && mp.State.LeaderIncarnation == session.Incarnation()
}

// leadWait is how long a request waits for a replica that is about to lead. Without the wait, the first request after
// an election or a topic's creation would be rejected, and clients back off before they retry.
const leadWait = 200 * time.Millisecond

// awaitLeading waits until the replica leads or has failed, for leadWait at most.
func (h *Host) awaitLeading(key logdir.Key) *Replica {
	deadline := time.NewTimer(leadWait)
	defer deadline.Stop()
	for {
		next := h.replicas.nextWakeUp()
		p := h.ByKey(key)
		decided := p != nil && (p.leads.Load() || p.failed())
		if decided || h.replicas.cannotOpen(key) {
			return p
		}
		select {
		case <-next:
		case <-deadline.C:
			return p
		case <-h.ctx.Done():
			return p
		}
	}
}
