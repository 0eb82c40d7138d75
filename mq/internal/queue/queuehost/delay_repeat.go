package queuehost

import (
	"fmt"
	"slices"
	"strconv"
	"time"
	_ "time/tzdata" // a broker must know every zone, also on a machine without the database

	"github.com/vivarium-go/vivarium/internal/base/calendar"
	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// This file has what a broker does for stored schedules (core/delay/repeat.go). It checks a client's schedule, decides
// which of a round's schedules tick, and builds their records.

// storedCalendar implements delay.Calendar. It computes no tick if the schedule's text is invalid here, as when an
// earlier leader knew more time zones.
type storedCalendar struct {
	ticks *calendar.Calendar
	err   error
}

func calendarOf(r *batch.Record) storedCalendar {
	ticks, err := calendar.ParseSpec(string(delay.RepeatOf(r))).Calendar()
	return storedCalendar{ticks, err}
}

func (c storedCalendar) After(millis int64) int64 {
	if c.err != nil {
		return 0
	}
	return max(c.ticks.Next(time.UnixMilli(millis)).UnixMilli(), 0) // the zero time lies before 1970
}

func (c storedCalendar) Latest(tick, millis int64) int64 {
	if c.err != nil {
		return tick
	}
	return c.ticks.Latest(time.UnixMilli(tick), time.UnixMilli(millis)).UnixMilli()
}

// acceptSchedule checks a client's schedule of size bytes, and fills in its first tick and its topic's id.
func acceptSchedule(img *metadata.Image, r *batch.Record, size int, now int64) error {
	switch {
	case delay.RepeatOf(r) == nil:
		return fmt.Errorf("a schedule needs the headers %s, %s and %s", delay.HeaderRepeat, share.HeaderID, share.HeaderReplace)
	case size > delay.RepeatBytesMax:
		return fmt.Errorf("a schedule has %d bytes, want %d at most", size, delay.RepeatBytesMax)
	}
	ticks := calendarOf(r)
	if ticks.err != nil {
		return ticks.err
	}
	if err := delay.AcceptRepeat(r, ticks.After(now)); err != nil {
		return err
	}

	a, _ := delay.AddressOf(r)
	if t := img.Topics.Get(string(a.Topic)); t != nil { // otherwise the caller refuses the record
		delay.SetTopicID(r, t.ID)
	}
	return nil
}

// hasOutlivedTopic reports whether the topic of a schedule was deleted.
func hasOutlivedTopic(img *metadata.Image, r *batch.Record, topic string) bool {
	t := img.Topics.Get(topic)
	return t == nil || !delay.BelongsTo(r, t.ID)
}

// decideTicks marks the schedules that tick among the messages of a round. It drops the schedules of deleted
// topics, and outdated ticks.
func (m *mover) decideTicks(img *metadata.Image, out []delay.Leaving) []delay.Leaving {
	now := m.s.now()
	dropped := map[string]int{} // by topic
	for i := range slices.Backward(out) {
		l := &out[i]
		switch r := &l.Record.Record; {
		case delay.RepeatOf(r) == nil:
			continue
		case hasOutlivedTopic(img, r, string(l.Topic)):
			dropped[string(l.Topic)]++
			l.Record = nil
		case l.IsDue:
			m.Names.Decide(l, calendarOf(r), now)
		}
	}
	for topic, n := range dropped {
		m.s.cfg.Logger.Info("schedules of a deleted topic are dropped", "topic", topic, "schedules", n)
	}
	return slices.DeleteFunc(out, func(l delay.Leaving) bool { return l.Record == nil || m.Names.IsOutdatedTick(&l) })
}

// scheduleWriter adds schedules to one batch for the log that they wait in.
type scheduleWriter struct {
	m       *mover
	pending *delay.PendingBatch
	now     int64

	stuck      int           // the schedules whose next ticks cannot be computed
	firstStuck *share.Record // the first of them
}

// append adds the copy of a schedule to b, after its tick if the batch is one of ticks.
func (w *scheduleWriter) append(b *batch.Builder, r *share.Record) error {
	ticks := calendarOf(&r.Record)
	position := w.m.Names.PositionOf(&r.Record, ticks, w.now)
	if w.pending.Ticks() {
		position = position.Tick(ticks, w.now)
		tick := w.tickOf(r, position.Last)
		if err := b.Append(w.now, tick.key, tick.value, tick.headers); err != nil {
			return err
		}
	}

	if position.Next == 0 {
		w.stuck++
		if w.firstStuck == nil {
			w.firstStuck = r
		}
	}
	next := w.copyOf(r, position)
	return b.Append(w.now, next.key, next.value, next.headers)
}

// sharedByTickAndCopy returns a schedule's message, with only those headers of a delay that both records need.
func sharedByTickAndCopy(r *share.Record, e delay.Entry, a delay.Address) message {
	next := messageOf(r, delay.HeaderPrefix)
	next.remove(share.HeaderDelayed)
	next.remove(share.HeaderTick)
	next.add(delay.HeaderTopic, string(a.Topic))
	next.add(delay.HeaderFirst, strconv.FormatInt(e.First, 10))
	return next
}

// tickOf returns a schedule's message for one tick. The topic may have gained partitions since the schedule was sent,
// so the partition is chosen anew, as a sender would.
func (w *scheduleWriter) tickOf(r *share.Record, at int64) message {
	e, a, _ := delay.EntryOf(&r.Record)
	if t := w.m.s.cfg.Cluster.Image().Topics.Get(string(a.Topic)); t != nil && len(t.Partitions) > 0 {
		key := r.Key
		if key == nil {
			key = share.ReplacingID(&r.Record)
		}
		a.Partition = batch.PartitionOfKey(key, int32(len(t.Partitions)))
	}

	tick := sharedByTickAndCopy(r, e, a)
	tick.remove(share.HeaderReplace)
	tick.add(share.HeaderTick, strconv.FormatInt(at, 10))
	tick.add(delay.HeaderTicked, "1")
	tick.add(delay.HeaderPartition, strconv.Itoa(int(a.Partition)))
	tick.add(delay.HeaderWait, "0")
	return tick
}

// copyOf returns a schedule that waits at a position.
func (w *scheduleWriter) copyOf(r *share.Record, position delay.Position) message {
	e, a, _ := delay.EntryOf(&r.Record)
	next := sharedByTickAndCopy(r, e, a)
	next.add(delay.HeaderRepeat, string(delay.RepeatOf(&r.Record)))
	next.add(delay.HeaderTopicID, string(delay.TopicIDOf(&r.Record)))
	next.add(delay.HeaderPartition, strconv.Itoa(int(a.Partition)))
	next.add(delay.HeaderWait, strconv.FormatInt(max(position.Wait(w.now), w.pending.MinWait(w.now)), 10))
	if position.Next != 0 {
		next.add(delay.HeaderAt, strconv.FormatInt(position.Next, 10))
	}
	if position.Last != 0 {
		next.add(delay.HeaderLast, strconv.FormatInt(position.Last, 10))
	}
	if e.Staged && delay.EndedID(&r.Record) != nil { // the ending of a transaction counts once it is adopted
		next.add(delay.HeaderEnds, string(delay.EndedID(&r.Record)))
	}
	return next
}

// logStuck logs one line for the batch's schedules whose next ticks cannot be computed.
func (w *scheduleWriter) logStuck() {
	if w.stuck == 0 {
		return
	}
	r := &w.firstStuck.Record
	_, a, _ := delay.EntryOf(r)
	w.m.s.cfg.Logger.Warn("the next tick of a schedule cannot be computed, and will be tried again in a minute",
		"topic", string(a.Topic), "id", escape.Brief(string(share.ReplacingID(r))), "schedules", w.stuck, "err", calendarOf(r).err,
		"cure", "update this machine's time zones, or send the schedule again with another Repeat")
}
