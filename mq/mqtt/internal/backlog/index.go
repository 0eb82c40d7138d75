// Package backlog keeps the messages that match the filters of stored sessions, so that a session which returns need
// not read the records of other clients. It does no I/O.
//
// An [Index] is only a cache of the logs. A reader of a log passes each record to [Index.Note], and the offsets that
// it has read to [Index.Scanned]. [Index.Since] and [Index.Until] then tell where the index has every match of some
// filters. Other matches must be read from the log.
//
// Messages are kept for each filter, not for each session, so a broadcast to a sleeping fleet costs one entry.
//
// A filter has no matches from the records that were read before it was added. To know which records those are, the
// index numbers its filters by generation, and stores the latest generation with each range of offsets that was read.
package backlog

import (
	"slices"

	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

const (
	// listLengthMax bounds the messages of one filter in one partition, and so the cost of inserting an older one.
	listLengthMax = 1 << 14
	// These estimate the overhead in memory of a session, a filter, a list, a message, and a pointer in a growing
	// slice.
	sessionOverhead, entryOverhead, listOverhead, messageOverhead, pointerOverhead = 96, 128, 96, 48, 16
)

// Partition names a partition of a log.
type Partition struct {
	Log    string
	Number int32
}

// Index caches the messages that match stored sessions' filters. It is not safe for concurrent use.
type Index struct {
	bytesMax     int
	filterBytes  int // for sessions, filters and empty lists
	messageBytes int

	generation int64 // counts the filters that have been added
	sessions   map[string][]*entry
	filters    filter.Filters[*entry]
	partitions map[Partition]*partition
	filled     map[*list]struct{} // the lists that have messages
}

// entry is a filter that stored sessions have.
type entry struct {
	filter     string
	sessions   int
	generation int64   // Index.generation just after the filter was added
	lists      []*list // one for each partition that has had a match
}

// partition is what the index knows of a Partition.
type partition struct {
	Partition
	logStart    int64 // the log has deleted the records below this offset
	unseenBelow int64 // records below this offset were deleted, perhaps before a scan saw them
	scans       scans
	messages    map[int64]listed // by offset
}

// listed is a message, and the number of lists that have it.
type listed struct {
	message *session.Message
	lists   int
}

// New returns an index that takes about bytesMax of memory at most.
func New(bytesMax int) *Index {
	return &Index{bytesMax: bytesMax, sessions: map[string][]*entry{}, partitions: map[Partition]*partition{}, filled: map[*list]struct{}{}}
}

// Bytes estimates the memory that the index takes.
func (x *Index) Bytes() int { return x.filterBytes + x.messageBytes }

// Empty reports whether the index has no filter, and so needs no record.
func (x *Index) Empty() bool { return x.filters.Len() == 0 }

// SetSession replaces the filters of a session; without filters it removes the session. The session needs no message
// below needed. The result is false if the session was left out, because filters would take over three quarters of the
// memory.
func (x *Index) SetSession(name string, filters []string, needed session.Offsets) bool {
	fits := x.replaceFilters(name, filters)
	for _, e := range x.sessions[name] {
		if e.sessions > 1 { // other sessions may need the messages, which stay until they are evicted
			continue
		}
		for _, l := range e.lists {
			x.dropOldest(l, l.countBelow(needed.At(l.partition.Log, l.partition.Number)))
		}
	}
	x.evict()
	return fits
}

// replaceFilters gives a session its new filters. If they do not fit, it removes the session and returns false.
func (x *Index) replaceFilters(name string, filters []string) (fits bool) {
	old := x.sessions[name]
	if slices.EqualFunc(old, filters, func(e *entry, f string) bool { return e.filter == f }) {
		return true
	}
	delete(x.sessions, name)
	defer x.releaseSession(name, old) // last, so that the filters which stay keep their messages

	if len(filters) == 0 {
		return true
	}
	if x.filterBytes+x.bytesFor(filters) > x.bytesMax/4*3 {
		return false
	}
	x.addSession(name, filters)
	return true
}

// bytesFor returns how much a session with some filters adds to filterBytes, without its name.
func (x *Index) bytesFor(filters []string) int {
	bytes := sessionOverhead + pointerOverhead*len(filters)
	for _, f := range filters {
		if _, known := x.filters.Get(f); !known {
			bytes += entryOverhead + filter.MemoryBytes(f)
		}
	}
	return bytes
}

func (x *Index) addSession(name string, filters []string) {
	entries := make([]*entry, len(filters))
	for i, f := range filters {
		e, known := x.filters.Get(f)
		if !known {
			x.generation++
			e = &entry{filter: f, generation: x.generation}
			x.filters.Set(f, e)
			x.filterBytes += entryOverhead + filter.MemoryBytes(f)
		}
		e.sessions++
		entries[i] = e
	}
	x.sessions[name] = entries
	x.filterBytes += sessionOverhead + len(name) + pointerOverhead*len(entries)
}

func (x *Index) releaseSession(name string, entries []*entry) {
	if len(entries) == 0 {
		return
	}

	x.filterBytes -= sessionOverhead + len(name) + pointerOverhead*len(entries)
	for _, e := range entries {
		e.sessions--
		if e.sessions > 0 {
			continue
		}
		for _, l := range e.lists {
			x.dropOldest(l, len(l.messages))
		}
		x.filters.Delete(e.filter)
		x.filterBytes -= entryOverhead + filter.MemoryBytes(e.filter) + listOverhead*len(e.lists)
	}
}

func (x *Index) partition(name Partition) *partition {
	p := x.partitions[name]
	if p == nil {
		p = &partition{Partition: name, messages: map[int64]listed{}}
		x.partitions[name] = p
	}
	return p
}

// Note keeps a record for the filters that match its MQTT topic. It calls decode if it needs the record's message.
// Records may come in any order, and more than once.
func (x *Index) Note(at session.Position, topic string, decode func() *session.Message) {
	for _, e := range x.filters.Matching(topic) {
		p := x.partition(Partition{at.Log, at.Partition})
		l := e.listOf(p)
		if l == nil {
			l = &list{partition: p}
			e.lists = append(e.lists, l)
			x.filterBytes += listOverhead
		}
		x.insert(l, at.Offset, decode)
	}
	x.evict()
}

// Scanned records that Note has seen all records in [from, to). No filter may have been added during that scan.
func (x *Index) Scanned(name Partition, from, to int64) {
	if from < to && !x.Empty() {
		x.partition(name).scans.add(scan{from, to, x.generation})
	}
}

// Unreadable records that a scan has found the records below an offset deleted, so their matches are unknown.
func (x *Index) Unreadable(name Partition, start int64) {
	p := x.partition(name)
	p.unseenBelow = max(p.unseenBelow, start)
}

// Deleted hides the messages below an offset, which their log no longer has.
func (x *Index) Deleted(name Partition, start int64) {
	p := x.partition(name)
	p.logStart = max(p.logStart, start)
}
