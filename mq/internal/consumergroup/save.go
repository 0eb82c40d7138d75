package consumergroup

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/coordinator/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/group"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// entry is a group, and what of it is on its way to the log.
type entry struct {
	*Group
	// gone says that the group was deleted. It is kept until its tombstones are replicated.
	gone bool
	// recorded says that the log has its keyGroup; it is used while the log is loaded.
	recorded bool
	// former says that the record of the classic group that had the name is still to be deleted.
	former bool
	// Of a keyGroup and a classic group's record the later one in the log counts, so one record switches the protocol however many writes the members
	// take. arriving says that the keyGroup waits for the records of members that were taken over; departing, that the tombstones wait for the
	// classic group's record.
	arriving, departing bool
	// waiting are replies that say what is not known to be replicated, oldest first.
	waiting []heldReply
	// newest is the group's newest write, saving how many are on their way.
	newest uint64
	saving int
	// retryAt is when records are written again that could not be.
	retryAt int64
}

// saved says that the log says what the group does.
func (e *entry) saved() bool { return e.saving == 0 && len(e.unsaved) == 0 }

// end removes the members and marks the group's records for deletion.
func (e *entry) end() {
	e.remove(slices.Clone(e.ordered)...)
	e.gone, e.arriving, e.departing, e.unchosen = true, false, false, false
	e.changed(keyTargetEpoch, "")
	e.changed(keyGroup, "")
}

// heldReply is a reply that waits for a write.
type heldReply struct {
	fsm.Reply
	until    uint64
	deadline int64
}

// write is a write on its way, with what it consists of.
type write struct {
	id     uint64
	entry  *entry
	keys   []recordKey
	former bool
}

const (
	// ownWrites tells the ids of this package's writes from those of the classic groups.
	ownWrites = 1 << 63
	// writeBytes is about how large a write becomes: all of a write is in one batch, whose size is bounded.
	writeBytes = 128 << 10
)

// save has everything written that has changed in a group.
func (g *Groups) save(e *entry) {
	if e.departing || len(e.unsaved) == 0 {
		return
	}
	keys := e.takeUnsaved()
	if e.arriving = e.arriving && (len(keys) > 1 || e.saving > 0); e.arriving {
		keys = keys[1:]
		e.changed(keyGroup, "")
	}
	var records []fsm.Record
	w, size := &write{entry: e}, 0
	if e.former && !e.arriving {
		w.former, e.former = true, false
		records = append(records, fsm.Record{Key: group.AppendGroupKey(nil, e.name)})
		for i := range e.waiting {
			e.waiting[i].until = (g.lastWrite + 1) | ownWrites
		}
	}
	queue := func() {
		if len(records) == 0 {
			return
		}
		g.lastWrite++
		w.id = g.lastWrite | ownWrites
		e.newest = w.id
		e.saving++
		g.writes = append(g.writes, w)
		g.ready.Writes = append(g.ready.Writes, fsm.Write{ID: w.id, Records: records})
		w, records, size = &write{entry: e}, nil, 0
	}
	for _, k := range keys {
		r := e.record(k, e.gone)
		n := len(r.Key) + len(r.Value)
		if size+n > writeBytes {
			queue()
		}
		size += n
		w.keys, records = append(w.keys, k), append(records, r)
	}
	queue()
}

// answer replies once everything is replicated that the group says now.
func (g *Groups) answer(e *entry, token fsm.Token, value any) {
	g.save(e)
	if e.saving == 0 {
		g.reply(token, value)
		return
	}
	e.waiting = append(e.waiting, heldReply{fsm.Reply{Token: token, Value: value}, e.newest, g.now + replyMax})
}

func (g *Groups) reply(token fsm.Token, value any) {
	g.ready.Replies = append(g.ready.Replies, fsm.Reply{Token: token, Value: value})
}

// fail tells everybody who waits for a group's records that they may not be there.
func (g *Groups) fail(e *entry, code kerr.Code) {
	for _, r := range e.waiting {
		switch v := r.Value.(type) {
		case HeartbeatReply:
			g.reply(r.Token, refused(code, ""))
		case group.JoinReply:
			g.reply(r.Token, group.JoinReply{Code: code, Generation: -1, MemberID: v.MemberID})
		case group.SyncReply:
			g.reply(r.Token, group.SyncReply{Code: code})
		default:
			g.reply(r.Token, code)
		}
	}
	e.waiting = nil
}

// Ready implements fsm.Machine. What this package writes comes first: a tombstone of a group is before what the classic group of its name writes.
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

// Written implements fsm.Machine.
func (g *Groups) Written(id uint64, offset int64, code kerr.Code) {
	if id&shareWrites != 0 {
		g.shares.Written(id&^shareWrites, offset, code)
		return
	}
	if id&ownWrites == 0 {
		g.Groups.Written(id, offset, code)
		return
	}
	i := slices.IndexFunc(g.writes, func(w *write) bool { return w.id == id })
	if i < 0 {
		return
	}
	w := g.writes[i]
	g.writes = slices.Delete(g.writes, i, i+1)
	e := w.entry
	e.saving--
	if code != kerr.None {
		for _, k := range w.keys {
			e.unsaved[k] = true
		}
		e.former = e.former || w.former && !e.gone // else the record may be a new classic group's
		e.retryAt = g.now + retryPause
		g.fail(e, code)
		return
	}
	if e.arriving {
		g.save(e)
		return
	}
	for len(e.waiting) > 0 && e.waiting[0].until <= id {
		g.reply(e.waiting[0].Token, e.waiting[0].Value)
		e.waiting = e.waiting[1:]
	}
	g.downgrade(e)
	if e.gone && e.saved() {
		delete(g.byName, e.name)
		if i, ok := g.search(e.name); ok {
			g.ordered = slices.Delete(g.ordered, i, i+1)
		}
	}
}

// Fail implements fsm.Machine.
func (g *Groups) Fail(code kerr.Code) {
	for _, e := range g.ordered {
		g.fail(e, code)
	}
	g.shares.Fail(code)
	g.Groups.Fail(code)
}

// delete forgets a group without members. Its offsets stay.
func (g *Groups) delete(e *entry) {
	e.end()
	g.save(e)
}
