package consumergroup

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A member must never act on an assignment that the next coordinator will not load. Each change takes these steps:
//  1. The request changes the group in memory, which marks record keys in Group.unsaved.
//  2. save encodes those records from the current state and queues them. respondWhenSaved delays the reply.
//  3. Written releases the reply once the records are replicated. After a failure it tells the waiting members to
//     retry, and marks the keys again.
//
// A consumer group (KIP-848) is stored as several records: some for each member, and a main one of the kind keyGroup.
// A classic group has just one. When a group changes protocol (migrate.go), a single write must make the switch, so
// the flags of its entry hold some records back:
//
//	stage                  flags set                     save writes
//	upgrade, at first      upgrading, classicRecordLeft  all records but keyGroup
//	those are replicated   classicRecordLeft             the classic record's tombstone and keyGroup: the switch
//	downgrade, at first    deleted, downgrading          nothing; the classic group writes its record: the switch
//	that is replicated     deleted                       the tombstones of all records

// entry is a group and the state of its writes.
type entry struct {
	*Group
	// deleted means that the group was deleted. It is kept until its tombstones are replicated.
	deleted bool
	// hasGroupRecord means that the log has the group's keyGroup. It is used during loading.
	hasGroupRecord bool
	// classicRecordLeft means that the record of the classic group with this name is still to be deleted.
	classicRecordLeft bool
	// upgrading and downgrading are set when a change of protocol begins. withholdGroupRecord clears the first, and a
	// callback from the classic group the second.
	upgrading, downgrading bool
	// pendingReplies holds the replies that depend on unreplicated records, oldest first.
	pendingReplies []pendingReply
	// lastWriteID is the group's latest write, and writesInFlight counts its unfinished ones.
	lastWriteID    uint64
	writesInFlight int
	// retryAt is when failed writes are retried.
	retryAt int64
}

// saved reports whether the log matches the group.
func (e *entry) saved() bool { return e.writesInFlight == 0 && len(e.unsaved) == 0 }

// pendingReply is a reply that waits for a write.
type pendingReply struct {
	fsm.Reply
	awaitedWrite uint64
	deadline     int64
}

// write is a write in flight, with its contents.
type write struct {
	id                   uint64
	entry                *entry
	keys                 []recordKey
	deletesClassicRecord bool
}

const (
	// consumerWriteBit distinguishes this package's write ids from those of the classic groups.
	consumerWriteBit = 1 << 63
	// writeBytes roughly bounds a write, which must fit into one batch.
	writeBytes = 128 << 10
)

// save queues the records that have changed in a group, in as many writes as their size needs.
func (g *Groups) save(e *entry) {
	if e.downgrading || len(e.unsaved) == 0 {
		return
	}
	keys := e.takeUnsaved()
	if e.upgrading {
		keys = e.withholdGroupRecord(keys)
	}

	var records []fsm.Record
	w := &write{entry: e}
	if e.classicRecordLeft && !e.upgrading {
		w.deletesClassicRecord = true
		e.classicRecordLeft = false
		records = append(records, fsm.Record{Key: classicgroup.AppendGroupKey(nil, e.name)}) // a tombstone
		// This write switches the protocol, so the replies from during the upgrade must wait for it too.
		for i := range e.pendingReplies {
			e.pendingReplies[i].awaitedWrite = g.nextWriteID()
		}
	}

	bytes := 0
	for _, k := range keys {
		r := e.record(k, e.deleted) // a tombstone if the group is deleted
		recordBytes := len(r.Key) + len(r.Value)
		if len(records) > 0 && bytes+recordBytes > writeBytes {
			g.queueWrite(w, records)
			w = &write{entry: e}
			records = nil
			bytes = 0
		}
		bytes += recordBytes
		w.keys = append(w.keys, k)
		records = append(records, r)
	}
	if len(records) > 0 {
		g.queueWrite(w, records)
	}
}

// withholdGroupRecord returns the keys that may be written during an upgrade. The keyGroup record stays unsaved until
// all other records are replicated, so it is always among the keys, where it sorts first. Releasing it ends the
// upgrade.
func (e *entry) withholdGroupRecord(keys []recordKey) []recordKey {
	othersReplicated := len(keys) == 1 && e.writesInFlight == 0
	if othersReplicated {
		e.upgrading = false
		return keys
	}
	e.markUnsaved(keyGroup, "")
	return keys[1:]
}

func (g *Groups) nextWriteID() uint64 { return (g.writesQueued + 1) | consumerWriteBit }

// queueWrite hands records to Ready, and tracks the write until Written reports its outcome.
func (g *Groups) queueWrite(w *write, records []fsm.Record) {
	w.id = g.nextWriteID()
	g.writesQueued++
	w.entry.lastWriteID = w.id
	w.entry.writesInFlight++
	g.writes = append(g.writes, w)
	g.ready.Writes = append(g.ready.Writes, fsm.Write{ID: w.id, Records: records})
}

// respondWhenSaved replies once the group's current state is replicated.
func (g *Groups) respondWhenSaved(e *entry, token fsm.Token, value any) {
	g.save(e)
	if e.writesInFlight == 0 {
		g.reply(token, value)
		return
	}
	e.pendingReplies = append(e.pendingReplies, pendingReply{fsm.Reply{Token: token, Value: value}, e.lastWriteID, g.now + replyWaitMax})
}

func (g *Groups) reply(token fsm.Token, value any) {
	g.ready.Replies = append(g.ready.Replies, fsm.Reply{Token: token, Value: value})
}

// failPendingReplies tells all requests that wait for a group's records that the write may have failed.
func (g *Groups) failPendingReplies(e *entry, code kerr.Code) {
	for _, r := range e.pendingReplies {
		switch v := r.Value.(type) {
		case HeartbeatReply:
			g.reply(r.Token, refused(code, ""))
		case classicgroup.JoinReply:
			g.reply(r.Token, classicgroup.JoinReply{Code: code, Generation: -1, MemberID: v.MemberID})
		case classicgroup.SyncReply:
			g.reply(r.Token, classicgroup.SyncReply{Code: code})
		default:
			g.reply(r.Token, code)
		}
	}
	e.pendingReplies = nil
}

// Ready implements fsm.Machine. It joins the output of three kinds of groups: consumer groups, share groups (g.shares)
// and classic groups (the embedded g.Groups). In that order, a group's tombstone precedes its classic successor's
// records.
func (g *Groups) Ready() (fsm.Ready, bool) {
	rd := g.ready
	g.ready = fsm.Ready{}
	g.shares.drain(&rd)
	classic, _ := g.Groups.Ready()
	rd.Writes = append(rd.Writes, classic.Writes...)
	rd.Replies = append(rd.Replies, classic.Replies...)
	rd.Effects = append(rd.Effects, classic.Effects...)
	return rd, len(rd.Writes)+len(rd.Replies)+len(rd.Effects) > 0
}

// Written implements fsm.Machine. The id's high bits tell which of the three kinds of groups made the write.
func (g *Groups) Written(id uint64, offset int64, code kerr.Code) {
	if id&shareWriteBit != 0 {
		g.shares.Written(id&^shareWriteBit, offset, code)
		return
	}
	if id&consumerWriteBit == 0 {
		g.Groups.Written(id, offset, code)
		return
	}

	i := slices.IndexFunc(g.writes, func(w *write) bool { return w.id == id })
	if i < 0 {
		return
	}
	w := g.writes[i]
	g.writes = slices.Delete(g.writes, i, i+1)
	w.entry.writesInFlight--
	if code != kerr.None {
		g.writeFailed(w, code)
		return
	}
	g.writeReplicated(w)
}

// writeFailed marks a write's records for a retry, and fails the replies that wait.
func (g *Groups) writeFailed(w *write, code kerr.Code) {
	e := w.entry
	for _, k := range w.keys {
		e.unsaved[k] = true
	}
	if w.deletesClassicRecord && !e.deleted { // after a deletion the record may be a new classic group's
		e.classicRecordLeft = true
	}
	e.retryAt = g.now + retryPause
	g.failPendingReplies(e, code)
}

// writeReplicated continues what has waited for a write: an upgrade, replies, a downgrade or a deletion.
func (g *Groups) writeReplicated(w *write) {
	e := w.entry
	if e.upgrading { // the keyGroup record may be due now, and the replies wait for it
		g.save(e)
		return
	}

	for len(e.pendingReplies) > 0 && e.pendingReplies[0].awaitedWrite <= w.id {
		g.reply(e.pendingReplies[0].Token, e.pendingReplies[0].Value)
		e.pendingReplies = e.pendingReplies[1:]
	}
	g.downgradeIfAllClassic(e)
	if e.deleted && e.saved() {
		delete(g.byName, e.name)
		if i, ok := g.search(e.name); ok {
			g.sortedGroups = slices.Delete(g.sortedGroups, i, i+1)
		}
	}
}

// Fail implements fsm.Machine.
func (g *Groups) Fail(code kerr.Code) {
	for _, e := range g.sortedGroups {
		g.failPendingReplies(e, code)
	}
	g.shares.Fail(code)
	g.Groups.Fail(code)
}

// delete deletes an empty group. Its offsets stay.
func (g *Groups) delete(e *entry) {
	e.markDeleted()
	g.save(e)
}

// markDeleted removes the members and marks the group's records for deletion.
func (e *entry) markDeleted() {
	e.remove(slices.Clone(e.sortedMembers)...)
	e.deleted = true
	e.upgrading = false
	e.downgrading = false
	e.autoUpgraded = false // it describes how the former members chose the protocol
	// These two records belong to no member, so their keys have no name.
	e.markUnsaved(keyTargetEpoch, "")
	e.markUnsaved(keyGroup, "")
}
