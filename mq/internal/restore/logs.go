package restore

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/codec"
	"github.com/vivarium-go/vivarium/mq/internal/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/group"
	"github.com/vivarium-go/vivarium/mq/internal/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
	"github.com/vivarium-go/vivarium/mq/internal/txn"
)

// writePartition writes the replicas that a partition has in the plan's directories, as followers would copy it.
func (w *restorer) writePartition(s *Section, blocks <-chan []byte) (err error) {
	t := w.catalog.Topics[s.Topic]
	epoch, logs := t.States[s.Partition].LeaderEpoch, map[int32]*partition.Partition{}
	defer func() {
		for _, log := range logs {
			err = errors.Join(err, log.Close())
		}
		if err != nil {
			err = fmt.Errorf("%s-%d: %w", s.Topic, s.Partition, err)
		}
	}()
	for _, id := range w.replicas[s.Topic][s.Partition] {
		if w.dirs[id] != nil {
			log, err := w.openLog(w.dirs[id], s, t)
			if err != nil {
				return err
			}
			logs[id] = log
		}
	}
	appendAll := func(batches []byte) (err error) {
		for _, log := range logs {
			_, failed := log.AppendAsFollower(epoch, batches)
			err = errors.Join(err, failed)
		}
		return err
	}
	loose := newLooseEnds(s.Topic, w.header.Time.UnixMilli())
	for b := range blocks {
		if err := errors.Join(loose.see(b, s.Start), appendAll(b)); err != nil {
			return err
		}
		w.recycle(b)
	}
	if err := loose.tie(s.End, epoch, appendAll); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for id, log := range logs {
		w.ends[id] = append(w.ends[id], partition.Offset{TopicID: t.ID, Partition: s.Partition, Offset: log.LEO()})
	}
	return nil
}

// openLog returns an empty log that begins at the start of a section.
func (w *restorer) openLog(d *logdir.Restoring, s *Section, t *Topic) (*partition.Partition, error) {
	settings := w.defaults.PartitionSettings(new(meta.Image), &meta.Topic{Name: s.Topic, Config: t.Config}, 1)
	settings.Harden() // so that the disk works while the stream is read
	cfg, epoch := d.LogConfig(logdir.Key{Topic: t.ID, Index: s.Partition}), t.States[s.Partition].LeaderEpoch
	cfg.Settings = settings.Log
	log, err := partition.Open(cfg)
	if err != nil {
		return nil, err
	}
	if err = log.Follow(epoch); err == nil && s.Start > 0 {
		if err = log.Create(); err == nil { // an empty log has no files otherwise, and would forget its start
			err = log.TruncateFullyAndStartAt(epoch, s.Start, 0, s.Producers)
		}
	}
	if err != nil {
		log.Abort()
		return nil, err
	}
	return log, nil
}

// looseEnds finds the records of an internal topic that stand for clients of the original: open transactions, and the
// members of groups. It has a record that ends each. Otherwise those would block new clients until they time out.
type looseEnds struct {
	now int64
	// end returns the value that ends what a record stands for; ok is false if nothing has to be ended. It is nil for
	// other topics.
	end  func(now int64, key, value []byte) (next []byte, ok bool)
	ends map[string][]byte // by key
}

func newLooseEnds(topic string, now int64) *looseEnds {
	l := &looseEnds{now: now, ends: map[string][]byte{}}
	switch topic {
	case backend.TxnTopic:
		l.end = txn.Abort
	case backend.OffsetsTopic:
		l.end = dismissMembers
	}
	return l
}

func dismissMembers(now int64, key, value []byte) ([]byte, bool) {
	if value == nil {
		return nil, false
	}
	if consumergroup.IsMemberKey(key) {
		return nil, true
	}
	k, err := group.ParseKey(key)
	if err != nil || k.IsOffset {
		return nil, false
	}
	s, err := group.ParseGroupValue(k.Group, value)
	if err != nil || len(s.Members) == 0 {
		return nil, false
	}
	return group.AppendGroupValue(nil, group.Snapshot{Group: k.Group, ProtocolType: s.ProtocolType, Generation: s.Generation + 1, StateTimestamp: now}), true
}

// see takes the next batches of a log. Like a coordinator, it passes over a batch whose records it cannot read.
func (l *looseEnds) see(batches []byte, start int64) error {
	if l.end == nil {
		return nil
	}
	_, err := codec.EachBatch(batches, start, func(h *batch.Header, b []byte) error {
		if !h.IsTransactional() {
			_ = codec.Records(h, b, start, func(_ int64, key, value []byte) {
				if next, ok := l.end(l.now, key, value); ok {
					l.ends[string(key)] = next
				} else {
					delete(l.ends, string(key))
				}
			})
		}
		return nil
	})
	return err
}

// tie appends the ending records from an offset on.
func (l *looseEnds) tie(offset int64, epoch int32, appendAll func([]byte) error) error {
	spec := batch.NewSpec()
	spec.LeaderEpoch = epoch
	var batches []byte
	for i, key := range slices.Sorted(maps.Keys(l.ends)) {
		var b batch.Builder
		if err := b.Append(l.now, []byte(key), l.ends[key], nil); err != nil {
			return err
		}
		spec.BaseOffset = offset + int64(i)
		batches = append(batches, b.Build(spec)...)
	}
	return appendAll(batches)
}
