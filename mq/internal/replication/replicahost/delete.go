package replicahost

import (
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// A broker deletes a replica's data in two cases only (R12): the topic has a tombstone, or the replica is a stray,
// whose partition has been reassigned to other brokers.

// deleter deletes the data of strays and of deleted topics.
type deleter struct {
	env
	replicas   *registry
	watermarks *watermarkFiles
	release    func(p *Replica, clean bool) // closes a replica
	applySoon  func()                       // wakes Host.run, which calls the deleter again

	toCheck wake.Set[string] // the topics that may have strays
}

// dropStrays deletes the data of partitions that were reassigned to other brokers. It retries failures with the next
// image.
func (del *deleter) dropStrays(img *metadata.Image, session *zksession.Session) {
	for _, name := range slices.Sorted(maps.Keys(del.toCheck.Take())) {
		if t := img.Topics.Get(name); t != nil {
			err := del.dirs.Each(func(d *logdir.Dir) error { return del.dropStraysOf(d, t, session) })
			if err != nil && session.Context().Err() == nil {
				del.log.Warn("the data of reassigned partitions cannot be deleted", "topic", name, "err", err)
				del.mayHaveStrays(name)
			}
		}
	}
}

// mayHaveStrays makes dropStrays check a topic.
func (del *deleter) mayHaveStrays(topic string) { del.toCheck.Add(topic) }

// dropStraysOf deletes a topic's strays in one directory. A late image may hide that a replica has been assigned again
// and is in sync, so it reads the assignment from ZooKeeper after the replica was closed. If the replica is assigned
// after that read, a new leader epoch begins, in which this broker has fetched nothing.
func (del *deleter) dropStraysOf(d *logdir.Dir, t *metadata.Topic, session *zksession.Session) error {
	strays, err := d.PartitionsOf(t.ID)
	if strays = slices.DeleteFunc(strays, func(key logdir.Key) bool { return del.replicas.byKey(key) != nil }); len(strays) == 0 {
		return err
	}

	now, err := session.ReadTopic(t.Name)
	if err != nil || now.ID != t.ID {
		return err
	}

	for _, key := range strays {
		if int(key.Index) >= len(now.Replicas) || slices.Contains(now.Replicas[key.Index], del.self) {
			continue
		}
		if err := d.RemovePartition(key); err != nil {
			return err
		}
		del.replicas.recordOpenResult(key, nil)
		del.watermarks.dirty.Store(true) // if the replica is assigned again, its saved high watermark would be evidence of a loss
		del.log.Info("deleted a replica that was reassigned", "topic", t.Name, "partition", key.Index, "replicas", now.Replicas[key.Index])
	}

	if len(del.replicas.ofTopic(t.Name)) == 0 {
		d.RemoveTopicIfEmpty(t.ID)
	}
	return nil
}

// dropTombstoned deletes the data of deleted topics, and confirms each deletion (R12).
func (del *deleter) dropTombstoned(img *metadata.Image, session *zksession.Session) {
	for id, t := range img.Tombstones {
		if t.Confirmed[del.self] || !slices.Contains(t.Brokers(), del.self) {
			continue
		}
		remove := func() error { return del.deleteTopic(t.Topic, id, len(t.Replicas)) }
		if err := session.ConfirmDeletion(id, remove, del.applySoon); err != nil {
			del.log.Error("a deleted topic's data cannot be deleted", "topic", t.Topic, "id", id.String(), "err", err)
		}
	}
}

// deleteTopic deletes the data of a topic's partitions. An offline directory keeps its files until it returns: waiting
// for it would block the topic's name.
func (del *deleter) deleteTopic(name string, id zklayout.ID, partitions int) error {
	for _, p := range del.replicas.ofTopic(name) {
		if p.key.Topic == id {
			del.release(p, false)
		}
	}
	del.replicas.forgetBroken(id)
	del.dirs.Forget(id, partitions)
	del.watermarks.dirty.Store(true) // vivarium repair would report a high watermark without files as a lost partition
	return del.dirs.Each(func(d *logdir.Dir) error { return d.RemoveTopic(id) })
}
