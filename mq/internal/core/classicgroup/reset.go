package classicgroup

import (
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file has the steps of a reset that concern offsets and classic members. Package consumergroup orders them.

// CommitWith writes a commit's offsets and one more record atomically, whatever members the group has. done gets the
// outcome before the reply to token is sent.
func (g *Groups) CommitWith(now int64, token fsm.Token, c Commit, record fsm.Record, done func(kerr.Code)) {
	g.now = now
	g.stamp(&c)
	w, records := g.offsetsWrite(token, c, nil)
	apply := w.onDone
	w.onDone = func(offset int64, code kerr.Code) {
		apply(offset, code)
		done(code)
	}
	g.write(w, append(records, record)...)
}

// WriteWithGroup writes a record, and atomically with it the classic group's own record, if the group is a classic one.
func (g *Groups) WriteWithGroup(name string, record fsm.Record, done func(kerr.Code)) {
	records := []fsm.Record{record}
	if e := g.byName[name]; e != nil && g.nonClassicGroup(name) == nil {
		records = append(records, fsm.Record{Key: AppendGroupKey(nil, name), Value: AppendGroupValue(nil, e.group.Snapshot())})
	}
	g.write(&write{onDone: func(_ int64, code kerr.Code) { done(code) }}, records...)
}

// RemoveMembers removes all members of a classic group, pending ones too.
func (g *Groups) RemoveMembers(name string) {
	e := g.advanceAndFind(g.now, name)
	if e == nil || e.hasNoMembers() {
		return
	}
	for _, m := range e.group.members {
		e.group.failWaiting(m, kerr.UnknownMemberID)
	}
	e.group.members = nil
	e.group.pendingMembers = nil
	e.group.becomeEmpty()
	g.forwardOutput(e)
}
