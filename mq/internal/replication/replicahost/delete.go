package replicahost

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// A broker deletes a replica's data in two cases only (R12): the topic has a tombstone, or the replica is a stray,
// whose partition has been reassigned to other brokers.
//
// A tombstone is the znode that marks a deleted topic. Each broker with a replica confirms there that its data is gone.

// deleter deletes the data of strays and of deleted topics.
type deleter struct {
	env
	replicas   *registry
	watermarks *watermarkFiles
	release    func(p *Replica, checkpoint bool) // closes a replica
	applySoon  func()                            // wakes Host.run, which calls the deleter again

	toCheck             wake.Set[string]      // the topics that may have strays
	deletedWhileOffline wake.Set[zklayout.ID] // the topics that were deleted while a directory was offline
}

// removalBackoff paces the attempts to delete files. On Windows a scanner or a backup may hold a file for a while.
var removalBackoff = retry.Backoff{First: 250 * time.Millisecond, Max: 30 * time.Second}

// removalRetry wakes a loop again while its removals fail. It belongs to that loop's goroutine.
type removalRetry struct {
	failures int
	timer    *time.Timer
}

// retryUnless schedules wakeUp unless the removals are done. The delay grows with each failure in a row.
func (r *removalRetry) retryUnless(done bool, wakeUp func()) {
	r.stop()
	if done {
		r.failures = 0
		return
	}
	r.failures++
	r.timer = time.AfterFunc(removalBackoff.Delay(r.failures), wakeUp)
}

func (r *removalRetry) stop() {
	if r.timer != nil {
		r.timer.Stop()
	}
}

// dropAll deletes all data that is due. It logs failures, and reports whether there was none.
func (del *deleter) dropAll(img *metadata.Image, session *zksession.Session) (done bool) {
	deletedErr := errors.Join(del.dropTombstoned(img, session), del.dropDeletedWhileOffline())
	straysErr := del.dropStrays(img, session)
	if deletedErr != nil && session.Context().Err() == nil {
		del.log.Warn("the data of a deleted topic cannot be deleted yet: the broker keeps trying", "err", deletedErr, "cure", logdir.DiskCure)
	}
	if straysErr != nil && session.Context().Err() == nil {
		del.log.Warn("a topic's folder cannot be checked for reassigned partitions, or cleared of them: the broker keeps trying",
			"err", straysErr, "cure", logdir.DiskCure)
	}
	return deletedErr == nil && straysErr == nil
}

// dropDeletedWhileOffline deletes topics from the directories that have returned. It returns the last failure.
func (del *deleter) dropDeletedWhileOffline() (failure error) {
	for id := range del.deletedWhileOffline.Take() {
		err := del.dirs.Each(func(d *logdir.Dir) error { return errors.Join(d.RemoveTopic(id), d.SyncRemovals()) })
		if err != nil {
			failure = fmt.Errorf("topic with id %s: %w", id, err)
			del.deletedWhileOffline.Add(id)
		}
	}
	return failure
}

// dropStrays deletes the data of partitions that were reassigned to other brokers. It returns the last failure.
func (del *deleter) dropStrays(img *metadata.Image, session *zksession.Session) (failure error) {
	for _, name := range slices.Sorted(maps.Keys(del.toCheck.Take())) {
		if t := img.Topics.Get(name); t != nil {
			err := del.dirs.Each(func(d *logdir.Dir) error { return del.dropStraysOf(d, t, session) })
			if err != nil {
				failure = fmt.Errorf("topic %s: %w", name, err)
				del.queueStrayCheck(name)
			}
		}
	}
	return failure
}

// queueStrayCheck makes dropStrays check a topic.
func (del *deleter) queueStrayCheck(topic string) { del.toCheck.Add(topic) }

// dropStraysOf deletes a topic's strays in one directory. The candidates are the partitions with files but no open
// replica.
//
// The image may be stale, and hide that such a replica is assigned here again and is in the ISR. So dropStraysOf reads
// the assignment from ZooKeeper. An assignment after that read is harmless: it begins a new leader epoch, in which this
// broker has fetched nothing.
func (del *deleter) dropStraysOf(d *logdir.Dir, t *metadata.Topic, session *zksession.Session) error {
	unopened, err := d.PartitionsOf(t.ID)
	if err != nil {
		return err
	}
	unopened = slices.DeleteFunc(unopened, func(key logdir.Key) bool { return del.replicas.byKey(key) != nil })
	if len(unopened) == 0 {
		return nil
	}

	current, err := session.ReadTopic(t.Name)
	if err != nil || current.ID != t.ID {
		return err
	}

	for _, key := range unopened {
		assignedElsewhere := int(key.Index) < len(current.Replicas) && !slices.Contains(current.Replicas[key.Index], del.self)
		if !assignedElsewhere {
			continue
		}
		if err := d.RemovePartition(key); err != nil {
			return err
		}
		del.replicas.recordOpenResult(key, nil) // forgets any failure to open it
		del.watermarks.dirty.Store(true)        // if the replica is assigned again, its saved high watermark would be evidence of a loss
		del.log.Info("deleted a replica that was reassigned", "topic", t.Name, "partition", key.Index, "replicas", current.Replicas[key.Index])
	}

	if len(del.replicas.ofTopic(t.Name)) == 0 {
		err = d.RemoveTopicIfEmpty(t.ID)
	}
	return errors.Join(err, d.SyncRemovals()) // must be durable: a later deletion of the topic would not clean up here
}

// dropTombstoned deletes the data of deleted topics, and confirms each deletion once it is durable (R12): the broker is
// not asked again. It returns the last failure.
func (del *deleter) dropTombstoned(img *metadata.Image, session *zksession.Session) (failure error) {
	var deleted []zklayout.ID
	for id, t := range img.Tombstones {
		if t.Confirmed[del.self] || !slices.Contains(t.Brokers(), del.self) || session.ConfirmingDeletion(id) {
			continue
		}
		if err := del.deleteTopic(t.Topic, id, len(t.Replicas)); err != nil {
			failure = fmt.Errorf("topic %s: %w", t.Topic, err)
			continue
		}
		deleted = append(deleted, id)
	}
	if len(deleted) == 0 {
		return failure
	}

	if err := del.dirs.Each((*logdir.Dir).SyncRemovals); err != nil {
		return err
	}
	for _, id := range deleted {
		session.ConfirmDeletion(id, del.applySoon)
	}
	return failure
}

// deleteTopic deletes the data of a topic's partitions. An offline directory keeps its files until it returns: waiting
// for it would block the topic's name.
func (del *deleter) deleteTopic(name string, id zklayout.ID, partitions int) error {
	for _, p := range del.replicas.ofTopic(name) {
		if p.key.Topic == id {
			del.release(p, withoutCheckpoint)
		}
	}
	del.replicas.forgetUnopenable(id)
	del.dirs.Forget(id, partitions)
	del.watermarks.dirty.Store(true) // vivarium repair would report a high watermark without files as a lost partition
	return del.dirs.Each(func(d *logdir.Dir) error { return d.RemoveTopic(id) })
}
