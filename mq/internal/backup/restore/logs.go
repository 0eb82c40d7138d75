package restore

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/txn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// This file writes one partition of a backup, a Section, to each of its replicas:
//
//  1. withLogs opens the replicas' logs, and startAt gives them the section's start offset.
//  2. The batches are appended unchanged. In the coordinators' topics, clientScan also looks for open transactions and
//     group members, and offsetScan for committed offsets of deleted topics.
//  3. Further records abort those transactions and remove those members.
//
// The plan says which brokers' directories are restored here, so a partition may have no replica to write.

// writePartition writes the replicas that a partition has in the plan's directories, as followers would copy it.
func (w *restorer) writePartition(s *Section, blocks <-chan []byte) error {
	clients := newClientScan(s.Topic, w.header.Time.UnixMilli())
	offsets := newOffsetScan(s.Topic, w.catalog)
	err := w.withLogs(s, func(logs *logSet) error {
		if err := logs.startAt(s); err != nil {
			return err
		}
		for b := range blocks {
			if err := errors.Join(clients.scan(b, s.Start), offsets.scan(b, s.Start), logs.append(b)); err != nil {
				return err
			}
			w.recycle(b)
		}
		return logs.appendRecords(clients.now, clients.endingValues)
	})
	// These committed offsets may belong to deleted topics. deleteStaleOffsets decides once all logs are written.
	if found := offsets.finish(); len(found) > 0 {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.staleCandidates[s] = found
	}
	return err
}

// logSet has the open replicas of a partition, by broker.
type logSet struct {
	logs  map[int32]*partition.Partition
	epoch int32
}

// withLogs opens the replicas that a partition has in the plan's directories, calls write if there are any, and notes
// their ends.
func (w *restorer) withLogs(s *Section, write func(*logSet) error) (err error) {
	t := w.catalog.Topics[s.Topic]
	set := &logSet{logs: map[int32]*partition.Partition{}, epoch: t.States[s.Partition].LeaderEpoch}
	defer func() {
		for _, log := range set.logs {
			err = errors.Join(err, log.Close())
		}
		if err != nil {
			err = fmt.Errorf("%s-%d: %w", s.Topic, s.Partition, err)
		}
	}()

	const replicationFactor = 1 // it decides min.insync.replicas, which is not used here
	settings := w.defaults.PartitionSettings(new(metadata.Image), &metadata.Topic{Name: s.Topic, Config: t.Config}, replicationFactor)
	settings.Harden() // turns syncs on, so that the disk writes while the backup is still being read
	key := logdir.Key{Topic: t.ID, Index: s.Partition}
	for _, id := range w.replicas[s.Topic][s.Partition] {
		if w.dirs[id] == nil {
			continue
		}
		cfg := w.dirs[id].LogConfig(key)
		cfg.Settings = settings.Log
		log, err := partition.Open(cfg)
		if err != nil {
			return err
		}
		set.logs[id] = log
		if err := log.Follow(set.epoch); err != nil {
			return err
		}
	}
	if len(set.logs) == 0 {
		return nil
	}

	if err := write(set); err != nil {
		return err
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	for id, log := range set.logs {
		w.logEnds[replicaID{id, key}] = log.LEO()
	}
	return nil
}

// startAt lets empty logs begin at the start of a section.
func (set *logSet) startAt(s *Section) error {
	if s.Start == 0 {
		return nil
	}
	const noTombstonesErased = 0
	for _, log := range set.logs {
		if err := log.Create(); err != nil { // an empty log has no files otherwise, and would forget its start
			return err
		}
		if err := log.TruncateFullyAndStartAt(set.epoch, s.Start, noTombstonesErased, s.Producers); err != nil {
			return err
		}
	}
	return nil
}

func (set *logSet) append(batches []byte) (err error) {
	for _, log := range set.logs {
		_, failed := log.AppendAsFollower(set.epoch, batches)
		err = errors.Join(err, failed)
	}
	return err
}

// appendRecords appends values by their keys. A nil value is a tombstone.
func (set *logSet) appendRecords(now int64, values map[string][]byte) error {
	spec := batch.NewSpec()
	spec.LeaderEpoch = set.epoch
	for _, log := range set.logs {
		spec.BaseOffset = log.LEO() // the same in all
	}
	var batches []byte
	for _, key := range slices.Sorted(maps.Keys(values)) {
		var b batch.Builder
		if err := b.Append(now, []byte(key), values[key], nil); err != nil {
			return err
		}
		batches = append(batches, b.Build(spec)...)
		spec.BaseOffset++
	}
	return set.append(batches)
}

// clientScan finds the open transactions and the group members in an internal topic, and builds a record that ends
// each. They belong to clients of the original cluster, and would block new clients until they time out.
type clientScan struct {
	now int64
	// buildEnding returns the value that ends a record's transaction or membership, or false if there is nothing to
	// end. The function is nil for topics that have neither.
	buildEnding  func(now int64, key, value []byte) (next []byte, ok bool)
	endingValues map[string][]byte // by key
}

func newClientScan(topic string, now int64) *clientScan {
	l := &clientScan{now: now, endingValues: map[string][]byte{}}
	switch topic {
	case topicname.Transactions:
		l.buildEnding = txn.Abort
	case topicname.Offsets:
		l.buildEnding = removeMembers
	}
	return l
}

// removeMembers returns the value that replaces a record of __consumer_offsets so that its group has no members. It
// returns false if the record names none.
func removeMembers(now int64, key, value []byte) ([]byte, bool) {
	if value == nil {
		return nil, false
	}
	if consumergroup.IsMemberKey(key) {
		return nil, true // in the consumer protocol each member has its own records, which tombstones remove
	}
	k, err := classicgroup.ParseKey(key)
	if err != nil || k.IsOffset {
		return nil, false
	}
	s, err := classicgroup.ParseGroupValue(k.Group, value)
	if err != nil || len(s.Members) == 0 {
		return nil, false
	}
	return classicgroup.AppendGroupValue(nil, classicgroup.Snapshot{Group: k.Group, ProtocolType: s.ProtocolType, Generation: s.Generation + 1, StateTimestamp: now}), true
}

// scan scans the next batches of a log. Like a coordinator, it skips a batch whose records it cannot read.
func (l *clientScan) scan(batches []byte, start int64) error {
	if l.buildEnding == nil {
		return nil
	}
	_, err := codec.EachBatch(batches, start, func(h *batch.Header, b []byte) error {
		if !h.IsTransactional() {
			_ = codec.Records(h, b, start, func(_ int64, key, value []byte) {
				if next, ok := l.buildEnding(l.now, key, value); ok {
					l.endingValues[string(key)] = next
				} else {
					delete(l.endingValues, string(key)) // the log itself has ended it
				}
			})
		}
		return nil
	})
	return err
}
