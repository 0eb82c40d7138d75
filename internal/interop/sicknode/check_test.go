package sicknode

import (
	"fmt"
	"maps"
	"slices"
)

// The ids of entries that no write numbered, and the offset of a write whose client is not told one.
const tombstone, garbled, noOffset = -1, -2, -1

// entry is a record. id stands for its value, which no other record of the topic has.
type entry struct {
	partition int32
	offset    int64
	key       string
	id        int
}

func (e entry) String() string { return fmt.Sprintf("value %d at %d/%d", e.id, e.partition, e.offset) }

type position struct {
	partition int32
	offset    int64
}

func (e entry) position() position { return position{e.partition, e.offset} }

// is reports whether e, from a log, is what was written.
func (e entry) is(written entry) bool {
	if written.offset == noOffset {
		written.offset = e.offset
	}
	return e == written
}

// outcome is what a writer was told.
type outcome int

const (
	acknowledged outcome = iota
	refused              // or aborted
	unknown
)

// write is one record, or all of one transaction.
type write struct {
	entries []entry
	outcome outcome
}

// delivery is a record that a reader got while the topic was written.
type delivery struct {
	entry
	settled bool // the cluster confirmed a queue's acceptance
}

// history is what a topic's clients did and saw, each in its own order.
type history struct {
	writes     []write
	deliveries []delivery
	followed   bool // a reader has followed the topic
}

func (h history) count(o outcome) (n int) {
	for _, w := range h.writes {
		if w.outcome == o {
			n++
		}
	}
	return n
}

type violations []string

func (v *violations) addf(format string, args ...any) { *v = append(*v, fmt.Sprintf(format, args...)) }

// checkRecords demands that the log has every acknowledged record once and at its offset, no refused record and nothing
// else, and that the reader saw just that log.
func checkRecords(h history, log []entry) []string {
	var v violations
	byID := map[int]entry{}
	for _, e := range log {
		if first, ok := byID[e.id]; ok {
			v.addf("duplicate: %v and %v", first, e)
		} else {
			byID[e.id] = e
		}
	}
	for _, w := range h.writes {
		for _, written := range w.entries {
			switch e, ok := byID[written.id]; {
			case w.outcome == acknowledged && !ok:
				v.addf("lost: %v", written)
			case w.outcome == acknowledged && !e.is(written):
				v.addf("moved: %v was acknowledged as %v", e, written)
			case w.outcome == refused && ok:
				v.addf("refused or aborted, but readable: %v", e)
			}
			delete(byID, written.id)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(byID)) {
		v.addf("never written: %v", byID[id])
	}
	return slices.Concat(v, checkOffsets(log), checkSeen(h, log), checkDelivered(h))
}

// checkOffsets demands that the offsets of each partition increase.
func checkOffsets(log []entry) (v violations) {
	for i := 1; i < len(log); i++ {
		if log[i].partition == log[i-1].partition && log[i].offset <= log[i-1].offset {
			v.addf("out of order: %v follows %v", log[i], log[i-1])
		}
	}
	return v
}

// checkSeen demands that whatever a reader got is still in the log.
func checkSeen(h history, log []entry) (v violations) {
	stored := map[position]entry{}
	for _, e := range log {
		stored[e.position()] = e
	}
	for _, d := range h.deliveries {
		if e, ok := stored[d.position()]; !ok || e != d.entry {
			v.addf("taken back: a reader got %v", d.entry)
		}
	}
	return v
}

// checkDelivered demands that the reader got every acknowledged record.
func checkDelivered(h history) (v violations) {
	if !h.followed {
		return nil
	}
	delivered := map[int]bool{}
	for _, d := range h.deliveries {
		delivered[d.id] = true
	}
	for _, w := range h.writes {
		for _, e := range w.entries {
			if w.outcome == acknowledged && !delivered[e.id] {
				v.addf("never delivered: %v", e)
			}
		}
	}
	return v
}

// checkTransactions also demands that each transaction is there as a whole or not at all, whatever its writer was told.
func checkTransactions(h history, log []entry) []string {
	v := violations(checkRecords(h, log))
	stored := map[int]bool{}
	for _, e := range log {
		stored[e.id] = true
	}
	for _, w := range h.writes {
		if slices.ContainsFunc(w.entries, func(e entry) bool { return stored[e.id] != stored[w.entries[0].id] }) {
			v.addf("half committed: %v", w.entries)
		}
	}
	return v
}

// checkQueue also demands that no message comes again once its acceptance was confirmed.
func checkQueue(h history, log []entry) []string {
	v := violations(checkRecords(h, log))
	settled := map[int]bool{}
	for _, d := range h.deliveries {
		if settled[d.id] {
			v.addf("delivered after its acceptance: %v", d.entry)
		}
		settled[d.id] = settled[d.id] || d.settled
	}
	return v
}

// checkCompacted demands that each key ends with its last acknowledged write, or with a later one whose outcome is
// unknown, and that all older records that are left were written so. Each key has one writer. A tombstone may be gone
// with all that it deleted.
func checkCompacted(h history, log []entry) []string {
	v := checkOffsets(log)
	written := map[string][]entry{} // what may be in the log
	final := map[string][]entry{}   // what may be the last
	required := map[string]entry{}  // the last acknowledged write
	for _, w := range h.writes {
		switch e := w.entries[0]; w.outcome {
		case acknowledged:
			written[e.key], final[e.key], required[e.key] = append(written[e.key], e), []entry{e}, e
		case unknown:
			e.offset = noOffset
			written[e.key], final[e.key] = append(written[e.key], e), append(final[e.key], e)
		}
	}
	last := map[string]entry{}
	for _, e := range log {
		if last[e.key] = e; !slices.ContainsFunc(written[e.key], e.is) {
			v.addf("never written: key %s, %v", e.key, e)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(required)) {
		switch e, ok := last[key]; {
		case ok && !slices.ContainsFunc(final[key], e.is):
			v.addf("stale: key %s ends with %v, not %v", key, e, required[key])
		case !ok && !slices.ContainsFunc(final[key], func(e entry) bool { return e.id == tombstone }):
			v.addf("lost: key %s, %v", key, required[key])
		}
	}
	return v
}
