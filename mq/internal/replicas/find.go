package replicas

import (
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// Find implements backend.Logs.
func (h *Host) Find(topic string, index int32) (backend.Partition, kerr.Code) {
	name := partitionName{topic, index}
	h.mu.RLock()
	p := h.mu.byName[name]
	h.mu.RUnlock()
	if p != nil && p.leads.Load() {
		return p, kerr.None
	}
	img := h.settledImage()
	mp := img.Partition(topic, index)
	if mp == nil { // a deleted topic's replica may be there for another moment
		return nil, kerr.UnknownTopicOrPartition
	}
	if h.aboutToLead(mp) {
		p = h.awaitLeading(logdir.Key{Topic: img.Topics[topic].ID, Index: index})
	}
	if p == nil {
		return nil, kerr.NotLeaderOrFollower
	}
	return p, kerr.None
}

// FindByID implements backend.Logs.
func (h *Host) FindByID(topic layout.ID, index int32) (backend.Partition, kerr.Code) {
	key := logdir.Key{Topic: topic, Index: index}
	p := h.ByKey(key)
	if p != nil && p.leads.Load() {
		return p, kerr.None
	}
	t := h.settledImage().TopicByID(topic)
	switch {
	case t == nil:
		return nil, kerr.UnknownTopicID
	case index < 0 || int(index) >= len(t.Partitions):
		return nil, kerr.UnknownTopicOrPartition
	case h.aboutToLead(&t.Partitions[index]):
		p = h.awaitLeading(key)
	}
	if p == nil {
		return nil, kerr.NotLeaderOrFollower
	}
	return p, kerr.None
}

// Replica implements backend.Logs.
func (h *Host) Replica(topic layout.ID, index int32) backend.Partition {
	if p := h.ByKey(logdir.Key{Topic: topic, Index: index}); p != nil {
		return p
	}
	return nil
}

// settledImage returns the image after a failover that is under way: another broker may have told the client already
// that this one leads.
func (h *Host) settledImage() *meta.Image {
	h.view.AwaitFailover(false)
	return h.view.Image()
}

// aboutToLead says whether the image has this broker lead a partition, as it is registered: its replica is about to, if it does not.
func (h *Host) aboutToLead(mp *meta.Partition) bool {
	session := h.view.Session()
	return session != nil && mp.Version >= 0 && mp.State.Leader == h.self && mp.State.Pending == "" && mp.State.LeaderIncarnation == session.Incarnation()
}

// leadWait is how long a request waits for a replica that is about to lead. Without it the first request after an election or a
// creation would be sent away, and clients take their time to come back.
const leadWait = 200 * time.Millisecond

// awaitLeading waits until the replica leads, unless it never will.
func (h *Host) awaitLeading(key logdir.Key) *Replica {
	deadline := time.NewTimer(leadWait)
	defer deadline.Stop()
	for {
		h.mu.RLock()
		next := h.mu.progress
		h.mu.RUnlock()
		p := h.ByKey(key)
		if h.isBroken(key) || p != nil && (p.leads.Load() || p.lost()) {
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

// partitionName identifies a partition by its topic's name.
type partitionName struct {
	topic string
	index int32
}
