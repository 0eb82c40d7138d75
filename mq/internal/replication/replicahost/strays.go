package replicahost

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// A broker deletes a replica's data in two cases only (R12): the topic has a tombstone, or the replica is a stray,
// whose partition has been reassigned to other brokers.

// dropStrays deletes the data of partitions that were reassigned to other brokers. It retries failures with the next
// image.
func (h *Host) dropStrays(img *metadata.Image, session *zksession.Session) {
	h.pending.Lock()
	topics := h.pending.strays
	h.pending.strays = nil
	h.pending.Unlock()

	slices.Sort(topics)
	for _, name := range slices.Compact(topics) {
		if t := img.Topics.Get(name); t != nil {
			err := h.dirs.Each(func(d *logdir.Dir) error { return h.dropStraysOf(d, t, session) })
			if err != nil && session.Context().Err() == nil {
				h.log.Warn("the data of reassigned partitions cannot be deleted", "topic", name, "err", err)
				h.mayHaveStrays(name)
			}
		}
	}
}

// mayHaveStrays makes dropStrays check a topic.
func (h *Host) mayHaveStrays(topic string) {
	h.pending.Lock()
	defer h.pending.Unlock()
	h.pending.strays = append(h.pending.strays, topic)
}

// dropStraysOf deletes a topic's strays in one directory. A late image may hide that a replica has been assigned again
// and is in sync, so it reads the assignment from ZooKeeper after the replica was closed. If the replica is assigned
// after that read, a new leader epoch begins, in which this broker has fetched nothing.
func (h *Host) dropStraysOf(d *logdir.Dir, t *metadata.Topic, session *zksession.Session) error {
	strays, err := d.PartitionsOf(t.ID)
	if strays = slices.DeleteFunc(strays, func(key logdir.Key) bool { return h.ByKey(key) != nil }); len(strays) == 0 {
		return err
	}

	now, err := session.ReadTopic(t.Name)
	if err != nil || now.ID != t.ID {
		return err
	}

	for _, key := range strays {
		if int(key.Index) >= len(now.Replicas) || slices.Contains(now.Replicas[key.Index], h.self) {
			continue
		}
		if err := d.RemovePartition(key); err != nil {
			return err
		}
		h.replicas.opened(key, nil)
		h.watermarks.dirty.Store(true) // if the replica is assigned again, its saved high watermark would be evidence of a loss
		h.log.Info("deleted a replica that was reassigned", "topic", t.Name, "partition", key.Index, "replicas", now.Replicas[key.Index])
	}

	if len(h.OfTopic(t.Name)) == 0 {
		d.RemoveTopicIfEmpty(t.ID)
	}
	return nil
}

// dropTombstoned deletes the data of deleted topics, and confirms each deletion (R12).
func (h *Host) dropTombstoned(img *metadata.Image, session *zksession.Session) {
	for id, t := range img.Tombstones {
		if t.Confirmed[h.self] || !slices.Contains(t.Brokers(), h.self) {
			continue
		}
		remove := func() error { return h.deleteTopic(t.Topic, id, len(t.Replicas)) }
		if err := session.ConfirmDeletion(id, remove, h.wakeUp); err != nil {
			h.log.Error("a deleted topic's data cannot be deleted", "topic", t.Topic, "id", id.String(), "err", err)
		}
	}
}

// deleteTopic deletes the data of a topic's partitions. An offline directory keeps its files until it returns: waiting
// for it would block the topic's name.
func (h *Host) deleteTopic(name string, id zklayout.ID, partitions int) error {
	for _, p := range h.OfTopic(name) {
		if p.key.Topic == id {
			h.release(p, true)
		}
	}
	h.replicas.forgetBroken(id)
	h.dirs.Forget(id, partitions)
	h.watermarks.dirty.Store(true) // vivarium repair would report a high watermark without files as a lost partition
	return h.dirs.Each(func(d *logdir.Dir) error { return d.RemoveTopic(id) })
}
