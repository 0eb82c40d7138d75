package transfer

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal"
)

// The journal lets a run continue where an earlier run has ended, also after a crash.
//
// The invariant is that an entry follows every entry on which it depends, so each prefix of the log can be replayed.
// openJournal replays the log, write appends changes and syncs them, and rewrite compacts the log.
//
// The journal holds two things. A partition's offset map translates source offsets to target offsets, and covers the
// target's offsets from targetStart to targetEnd. A handover is a delayed message that waits in both clusters: each
// delivers it itself, so the source's delivery must not be copied.

const (
	journalVersion = 1
	// handoverVersion marks the entries of the handover table, so that earlier releases refuse a journal that has any.
	handoverVersion = 2
	// journalSlackBytes is how much the journal may grow, beyond twice its size, before it is written anew.
	journalSlackBytes = 16 << 20
)

// entry is a record of the journal, in JSON. It holds either handovers, or the progress of a partition, or the ids of
// the two clusters.
type entry struct {
	Version int    `json:"version,omitempty"`
	Source  string `json:"source,omitempty"` // the id of a cluster, or of a topic if that has one
	Target  string `json:"target,omitempty"`

	Topic     string `json:"topic,omitempty"`
	Partition int32  `json:"partition,omitempty"`
	Whole     bool   `json:"whole,omitempty"` // the entry replaces the partition's earlier entries, and has the topic's ids
	From      int64  `json:"from,omitempty"`  // the target's offset at which Runs begin
	Runs      []byte `json:"runs,omitempty"`  // a part of the offset map, from offsetMap.encode
	Confirmed int64  `json:"sure,omitempty"`  // partition.confirmedEnd

	Handovers []handover `json:"handovers,omitempty"`
}

// partition is what is known of the copy of one partition.
type partition struct {
	mq.TopicPartition
	offsetMap
	sourceID, targetID string // the topic's ids in the two clusters, which show whether it was recreated
	// confirmedEnd is the target's offset below which records were acknowledged. Those from there to targetEnd may not
	// have arrived.
	confirmedEnd int64

	// Not in the journal:
	mapChecked       bool  // this run has checked the offset map against the target
	nextSourceOffset int64 // the next source offset to copy
}

// fullEntry returns an entry with the partition's complete state.
func (p *partition) fullEntry() entry {
	e := p.entryFrom(p.targetStart)
	e.Whole = true
	e.Source = p.sourceID
	e.Target = p.targetID
	return e
}

// entryFrom returns an entry for the records from an offset of the target on.
func (p *partition) entryFrom(from int64) entry {
	return entry{Topic: p.Topic, Partition: p.Partition, From: from, Runs: p.encode(from), Confirmed: p.confirmedEnd}
}

// journal keeps the partitions durably. Its lock keeps a second copier out.
type journal struct {
	log        *wal.Log
	clusters   entry // the entry with the ids of the two clusters
	partitions map[mq.TopicPartition]*partition
	handovers  handoverTable
	sizeMax    int64 // the size of the log above which write compacts it
}

// openJournal reads the journal of a copy between two clusters, or begins one.
func openJournal(dir string, cfg wal.Config, source, target string) (*journal, error) {
	log, err := wal.Open(dir, cfg)
	if err != nil {
		return nil, err
	}
	j := &journal{log: log, clusters: entry{Version: journalVersion, Source: source, Target: target}, partitions: map[mq.TopicPartition]*partition{}}
	if err := j.replay(); err != nil {
		return nil, errors.Join(err, log.Close())
	}
	if cfg.ReadOnly {
		return j, nil
	}
	if err := j.rewrite(); err != nil {
		return nil, errors.Join(err, log.Close())
	}
	return j, nil
}

func (j *journal) replay() error {
	first, _ := j.log.First()
	for r, err := range j.log.All(first) {
		if err != nil {
			return err
		}
		if err := j.apply(r.Payload); err != nil {
			return err
		}
	}
	return nil
}

func (j *journal) apply(payload []byte) error {
	var e entry
	if err := json.Unmarshal(payload, &e); err != nil {
		return fmt.Errorf("it is not that of a copy: %w", err)
	}

	switch {
	case e.Version == handoverVersion && len(e.Handovers) > 0:
		for _, h := range e.Handovers {
			j.handovers.load(h)
		}
		return nil
	case e.Topic == "": // neither handovers nor a partition, so the clusters' ids
		return j.checkClusters(e)
	default:
		return j.applyPartition(e)
	}
}

// checkClusters refuses a journal of another format, or of another pair of clusters.
func (j *journal) checkClusters(e entry) error {
	if e.Version != journalVersion {
		return fmt.Errorf("its version is %d, and this release reads %d", e.Version, journalVersion)
	}
	if e.Source != j.clusters.Source || e.Target != j.clusters.Target {
		return fmt.Errorf("it is that of a copy from cluster %s to cluster %s: name another directory", e.Source, e.Target)
	}
	return nil
}

func (j *journal) applyPartition(e entry) error {
	tp := mq.TopicPartition{Topic: e.Topic, Partition: e.Partition}
	if e.Whole {
		j.beginPartition(tp, e.Source, e.Target, e.From)
	}
	p := j.partitions[tp]
	if p == nil { // a partition's first entry must be Whole
		return fmt.Errorf("%s: %w", tp, errRuns)
	}
	if err := p.decode(e.From, e.Runs); err != nil {
		return fmt.Errorf("%s: %w", tp, err)
	}
	p.confirmedEnd = min(max(e.Confirmed, p.targetStart), p.targetEnd)
	return nil
}

// beginPartition starts a partition afresh, at an offset of the target. The caller writes the partition to the journal.
func (j *journal) beginPartition(tp mq.TopicPartition, sourceID, targetID string, at int64) *partition {
	p := &partition{TopicPartition: tp, targetStart: at, targetEnd: at, sourceID: sourceID, targetID: targetID, confirmedEnd: at}
	j.partitions[tp] = p
	return p
}

// write makes the handover table's changes durable, and then the partitions' entries, which may depend on those
// changes.
func (j *journal) write(entries []entry) error {
	if j.log.Size() > j.sizeMax {
		return j.rewrite() // the state in memory already has what the entries say
	}
	return j.append(append(j.takeChanges(), entries...))
}

// writeHandovers makes only the handover table's changes durable.
func (j *journal) writeHandovers() error { return j.write(nil) }

// takeChanges returns the handover table's changes as entries.
func (j *journal) takeChanges() (entries []entry) {
	for chunk := range slices.Chunk(j.handovers.unwritten, handoverChunk) {
		entries = append(entries, entry{Version: handoverVersion, Handovers: chunk})
	}
	j.handovers.unwritten = nil
	return entries
}

func (j *journal) append(entries []entry) error {
	for _, e := range entries {
		payload, err := json.Marshal(e)
		if err != nil {
			return err
		}
		if err := j.log.Append(wal.Record{Key: j.log.Next(), Payload: payload}); err != nil {
			return err
		}
	}
	return j.log.Sync()
}

// rewrite compacts the journal: it writes the whole state, and then drops the older entries. A crash in between leaves
// both copies, which describe the same state.
func (j *journal) rewrite() error {
	if err := j.log.Roll(); err != nil {
		return err
	}

	// The unwritten changes stay in front: they may drop handovers that the older entries would bring back after a
	// crash.
	for _, h := range j.handovers.byID {
		j.handovers.unwritten = append(j.handovers.unwritten, *h)
	}
	first := j.log.Next()
	entries := append([]entry{j.clusters}, j.takeChanges()...)
	for _, p := range j.partitions {
		entries = append(entries, p.fullEntry())
	}
	if err := j.append(entries); err != nil {
		return err
	}

	err := j.log.TruncateBefore(first)
	j.sizeMax = 2*j.log.Size() + journalSlackBytes
	return err
}
