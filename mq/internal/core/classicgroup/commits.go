package classicgroup

import (
	"maps"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file commits, fetches and deletes a group's offsets. Each change is a record in __consumer_offsets, and a
// deletion is a tombstone. Memory changes only when the record is replicated, so a client never reads an offset that
// the next coordinator would lack. Groups of other protocols (Keeper) store their offsets here too, but validate their
// own commits.
//
// A request comes with a token, under which its reply is sent, at once or when its write has ended. g.writes has the
// writes that are not replicated yet.

// OffsetCommit is one offset to commit.
type OffsetCommit struct {
	TopicPartition
	Offset
}

// Commit is a request to commit offsets.
type Commit struct {
	Group, Member, Instance string
	// Generation is the member's epoch in a group of the consumer protocol.
	Generation int32
	// KnowsMemberEpochs means that the client knows the consumer protocol and its errors (request version 9 and later).
	KnowsMemberEpochs bool
	// Retention is how long to keep the offsets, in milliseconds; if not positive, the broker's setting applies.
	Retention int64
	// Renewal is set if the client only wants to keep its offsets from expiring. The commit then leaves out the offsets
	// that the group does not have, or that are being replaced or deleted.
	Renewal bool
	Offsets []OffsetCommit
}

// OffsetFetched is the result of fetching one partition's offset. Known is false if none is committed.
type OffsetFetched struct {
	TopicPartition
	Offset
	Known bool
	// Unstable means that another offset is being committed.
	Unstable bool
}

// Commit commits offsets if the group allows it; they are visible once replicated. A non-member may create the group.
func (g *Groups) Commit(now int64, token fsm.Token, c Commit) { g.commit(now, token, c, nil) }

func (g *Groups) commit(now int64, token fsm.Token, c Commit, txn *fsm.Txn) {
	if c.Renewal {
		c.Offsets = g.renewable(c.Group, c.Offsets)
		if len(c.Offsets) == 0 { // validateCommit would create a deleted group
			g.reply(token, kerr.None)
			return
		}
	}

	code := g.validateCommit(now, &c, txn != nil)
	if code == kerr.None && len(g.writes) >= writesMax {
		code = kerr.CoordinatorNotAvailable
	}
	if code != kerr.None || len(c.Offsets) == 0 {
		g.reply(token, code)
		return
	}

	g.stamp(&c)
	g.writeOffsets(token, c, txn)
}

// stamp dates the offsets of a commit.
func (g *Groups) stamp(c *Commit) {
	for i := range c.Offsets {
		o := &c.Offsets[i]
		o.CommitTime = g.Date(g.now)
		if c.Retention > 0 {
			o.ExpireTime = o.CommitTime + min(c.Retention, math.MaxInt64-o.CommitTime)
		}
	}
}

// writeOffsets writes the offsets of a commit as they are.
func (g *Groups) writeOffsets(token fsm.Token, c Commit, txn *fsm.Txn) {
	w, records := g.offsetsWrite(token, c, txn)
	g.write(w, records...)
}

// offsetsWrite returns the write of a commit's offsets, which the caller must queue.
func (g *Groups) offsetsWrite(token fsm.Token, c Commit, txn *fsm.Txn) (*write, []fsm.Record) {
	w := &write{token: token, txn: txn}
	records := make([]fsm.Record, len(c.Offsets))
	for i, o := range c.Offsets {
		records[i] = fsm.Record{Key: AppendOffsetKey(nil, c.Group, o.TopicPartition), Value: AppendOffsetValue(nil, o.Offset)}
		w.commits = append(w.commits, groupPartition{c.Group, o.TopicPartition})
	}

	if txn != nil {
		g.txn(txn.Producer).writes++
	}
	w.onDone = func(offset int64, code kerr.Code) { g.applyCommit(c, txn, offset, code) }
	return w, records
}

// renewable filters a renewal's offsets. It keeps those that equal the stored ones and that no write in flight changes.
func (g *Groups) renewable(name string, offsets []OffsetCommit) []OffsetCommit {
	e := g.byName[name]
	if e == nil {
		return nil
	}
	changing := g.changesInFlight()
	return slices.DeleteFunc(offsets, func(o OffsetCommit) bool {
		stored, ok := g.lookup(e, o.TopicPartition)
		same := ok && stored.Offset == o.Offset.Offset && stored.Metadata == o.Metadata
		return !same || changing[groupPartition{name, o.TopicPartition}]
	})
}

// validateCommit checks whether the offsets may be committed.
func (g *Groups) validateCommit(now int64, c *Commit, inTxn bool) kerr.Code {
	if k := g.nonClassicGroup(c.Group); k != nil {
		g.now = now
		return k.ValidateCommit(c, inTxn)
	}
	standalone := c.Generation < 0 // the consumer is no member, and may create the group
	if standalone && g.exceedsGroupLimit(c.Group) {
		return kerr.PolicyViolation
	}
	e := g.advanceAndFind(now, c.Group)
	if e == nil && standalone {
		e = g.findOrAdd(c.Group)
	}
	switch {
	case e == nil && c.KnowsMemberEpochs:
		return kerr.GroupIDNotFound
	case e == nil:
		return kerr.IllegalGeneration
	case inTxn:
		return e.group.ValidateTxnCommit(c.Member, c.Instance, c.Generation)
	}
	defer g.forwardOutput(e) // pass on any replies and writes that the validation causes
	return e.group.ValidateCommit(c.Member, c.Instance, c.Generation)
}

// applyCommit applies the outcome of a commit's write, whose first record is at offset. txn is the commit's
// transaction, or nil.
func (g *Groups) applyCommit(c Commit, txn *fsm.Txn, offset int64, code kerr.Code) {
	if code == kerr.None {
		e := g.findOrAdd(c.Group) // an earlier record may have deleted the group
		for i := range c.Offsets {
			o := &c.Offsets[i]
			at := offset + int64(i)
			if txn == nil {
				e.offsets.Set(o.TopicPartition, o.Offset, at)
			} else {
				g.addPending(txn.Producer, groupPartition{c.Group, o.TopicPartition}, committed{o.Offset, at})
			}
		}
	}
	if txn != nil {
		t := g.txns[txn.Producer]
		t.writes--
		g.forgetTxnIfIdle(txn.Producer, t)
	}
}

// Committed returns each partition's committed offset, in order; nil means all partitions. A caller that wants stable
// offsets also learns which have a commit in flight or in an open transaction: a partition's new owner would otherwise
// resume before that commit.
func (g *Groups) Committed(name string, partitions []TopicPartition, requireStable bool) []OffsetFetched {
	e := g.byName[name]
	if e == nil {
		e = &entry{}
	}

	unstable := map[TopicPartition]bool{}
	if requireStable {
		for c := range g.commitsInFlight() {
			if c.group == name {
				unstable[c.TopicPartition] = true
			}
		}
		for tp := range e.txnOffsets {
			unstable[tp] = true
		}
	}

	if partitions == nil {
		partitions = slices.DeleteFunc(e.offsets.Partitions(), func(tp TopicPartition) bool {
			return g.topicIsGone(tp.Topic, e.offsets.byPartition[tp].Offset)
		})
		partitions = slices.AppendSeq(partitions, maps.Keys(unstable))
		slices.SortFunc(partitions, TopicPartition.compare)
		partitions = slices.Compact(partitions)
	}
	out := make([]OffsetFetched, len(partitions))
	for i, tp := range partitions {
		out[i].TopicPartition = tp
		out[i].Offset, out[i].Known = g.lookup(e, tp)
		out[i].Unstable = unstable[tp]
	}
	return out
}

// lookup returns a group's offset in a partition, unless the offset's topic is gone. The coordinator may have been down
// when that topic was deleted, and then has not removed the offset.
func (g *Groups) lookup(e *entry, tp TopicPartition) (Offset, bool) {
	o, ok := e.offsets.Lookup(tp)
	if g.topicIsGone(tp.Topic, o) {
		return Offset{}, false
	}
	return o, ok
}

// topicIsGone reports whether an offset has the id of a topic that no longer exists.
func (g *Groups) topicIsGone(topic string, o Offset) bool {
	return o.TopicID != [16]byte{} && g.cfg.TopicIsGone != nil && g.cfg.TopicIsGone(topic, o)
}

// changesInFlight returns the offsets that are being committed or deleted.
func (g *Groups) changesInFlight() map[groupPartition]bool {
	changing := g.commitsInFlight()
	for _, w := range g.writes {
		for _, erased := range w.erases {
			changing[erased] = true
		}
	}
	return changing
}

// commitsInFlight returns the offsets whose commits are not replicated yet.
func (g *Groups) commitsInFlight() map[groupPartition]bool {
	out := map[groupPartition]bool{}
	for _, w := range g.writes {
		for _, c := range w.commits {
			out[c] = true
		}
	}
	return out
}

// Delete deletes an empty group and its offsets.
func (g *Groups) Delete(now int64, token fsm.Token, name string) {
	e := g.advanceAndFind(now, name)
	if code := g.deletable(e); code != kerr.None {
		g.reply(token, code)
		return
	}
	old := slices.AppendSeq(e.offsets.Partitions(), maps.Keys(e.txnOffsets))
	for _, w := range g.writes {
		for _, c := range w.commits {
			if c.group == name {
				old = append(old, c.TopicPartition) // or the next coordinator would load it again
			}
		}
	}
	slices.SortFunc(old, TopicPartition.compare)
	g.writeTombstones(token, name, slices.Compact(old), offsetsAndGroup)
}

// DeleteOffsets deletes offsets, except in subscribed topics. It returns an error code for each partition. The code for
// the whole request is sent as the reply to token.
func (g *Groups) DeleteOffsets(now int64, token fsm.Token, name string, partitions []TopicPartition) []kerr.Code {
	codes := make([]kerr.Code, len(partitions))
	e := g.advanceAndFind(now, name)
	subscribed, code := g.topicsInUse(e)
	if code != kerr.None {
		g.reply(token, code)
		return codes
	}

	var unused []TopicPartition
	for i, tp := range partitions {
		if subscribed[tp.Topic] {
			codes[i] = kerr.GroupSubscribedToTopic
		} else {
			unused = append(unused, tp)
		}
	}
	if len(unused) == 0 {
		g.reply(token, kerr.None)
	} else {
		g.writeTombstones(token, name, unused, offsetsOnly)
	}
	return codes
}

// topicsInUse returns the topics whose offsets a group still needs. It fails if the group does not exist, or has
// members whose subscriptions are unknown.
func (g *Groups) topicsInUse(e *entry) (map[string]bool, kerr.Code) {
	if code := g.deletable(e); code != kerr.NonEmptyGroup {
		return nil, code
	}
	topics, known := g.subscribed(e)
	if !known {
		return nil, kerr.NonEmptyGroup
	}
	return topics, kerr.None
}

// deletable checks that a group exists and has no members.
func (g *Groups) deletable(e *entry) kerr.Code {
	if e == nil {
		return kerr.GroupIDNotFound
	}
	empty := e.group.State() == Empty
	if k := g.nonClassicGroup(e.name); k != nil {
		topics, _ := k.Subscribed()
		empty = topics == nil // a Keeper returns nil only if it has no members
	}
	if !empty {
		return kerr.NonEmptyGroup
	}
	return kerr.None
}

// deletionScope says whether writeTombstones deletes the group's own record too.
type deletionScope uint8

const (
	offsetsOnly deletionScope = iota
	offsetsAndGroup
)

// writeTombstones deletes a group's offsets in the given partitions. Commits and joins that arrive while the tombstones
// are being replicated survive.
func (g *Groups) writeTombstones(token fsm.Token, name string, partitions []TopicPartition, scope deletionScope) {
	records := make([]fsm.Record, len(partitions))
	erases := make([]groupPartition, len(partitions))
	for i, tp := range partitions {
		records[i].Key = AppendOffsetKey(nil, name, tp)
		erases[i] = groupPartition{name, tp}
	}
	if scope == offsetsAndGroup {
		records = append(records, fsm.Record{Key: AppendGroupKey(nil, name)})
	}
	g.write(&write{token: token, erases: erases, onDone: func(offset int64, code kerr.Code) {
		e := g.byName[name]
		if code != kerr.None || e == nil {
			return
		}
		for i, tp := range partitions {
			e.erase(tp, offset+int64(i))
		}
		if scope == offsetsAndGroup && e.hasNoOffsets() && e.hasNoMembers() {
			g.forget(e)
		}
	}}, records...)
}
