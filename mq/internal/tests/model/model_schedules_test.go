//go:build integration

package model_test

import (
	"slices"
	"time"
)

// This file has the rules for Message.Repeat. A schedule is a delayed record with a name, which never arrives. Each of
// its ticks is a record of its own, without a name.

// never is when a schedule arrives.
var never = time.Date(3000, 1, 1, 0, 0, 0, 0, time.UTC)

// becomeSchedule is for a new record with Repeat.
func (m *model) becomeSchedule(r *record) {
	r.arrives = never
	r.delay = never.Sub(r.sent)
	r.nextTick = m.tickAfter(r.sent)
}

// addTicks adds the ticks up to an event. Of those that fall into an outage, only the latest is sent.
func (m *model) addTicks(t *topic, e *event) {
	for _, schedule := range only(t.records, func(r *record) bool { return r.repeats }) {
		if latest := m.tickAfter(e.upSince).Add(-m.interval()); latest.After(schedule.nextTick) {
			schedule.nextTick = latest
		}
		for at := schedule.nextTick; !at.After(e.at); at = schedule.nextTick {
			t.add(m.tickOf(schedule, at, e.step))
			schedule.nextTick = m.tickAfter(at)
		}
	}
}

func (m *model) tickOf(schedule *record, at time.Time, step int) *record {
	tick := &record{
		message: schedule.message, topic: schedule.topic, exists: schedule.exists, sent: at, sentIn: step, arrives: at, wasDelayed: true,
	}
	tick.number = tickNumber(schedule.number, at)
	tick.recordID = recordID{number: tick.number}
	tick.delay = 0
	tick.named = false
	tick.repeats = false
	tick.isTick = true
	return tick
}

// endSchedule takes a schedule from all readers, if the cancelling queue's filter selects it.
func (m *model) endSchedule(schedule *record, wanted certainty) {
	t := m.topics[schedule.topic]
	switch wanted {
	case perhaps:
		schedule.exists = atMostPerhaps(schedule.exists)
	case surely:
		t.records = slices.DeleteFunc(t.records, func(r *record) bool { return r == schedule })
	}
}
