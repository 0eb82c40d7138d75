package share

import (
	"slices"
	"sort"
	"strings"
)

// This file has what a leader does for a group without a fetch.

// State returns the group's progress as it is in memory.
func (p *Partition) State() State {
	s := State{Next: p.next, Recall: p.ids.oldest(p.recall)}
	for i := range p.entries {
		if e := &p.entries[i]; e.fate != Done {
			s.add(Run{First: e.offset, Last: e.offset})
		}
	}
	return s
}

// Unfinished returns the first offset from the given one on that is not finished.
func (s *State) Unfinished(from int64) int64 {
	if i := sort.Search(len(s.Runs), func(i int) bool { return s.Runs[i].Last >= from }); i < len(s.Runs) {
		return max(from, s.Runs[i].First)
	}
	return max(from, s.Next)
}

// Needs returns the first offset that the group still has to read, for its record or for its id.
func (s *State) Needs() int64 { return min(s.Start(), s.Recall) }

// ExpiresAt returns the last moment at which a record may be delivered, or Never if it has no time to live or the group
// does not want it.
func (s *Settings) ExpiresAt(group, topic string, r *Record) int64 {
	l := labelsOf(r, topic)
	if l.ttl <= 0 || (l.queue != nil && string(l.queue) != group) {
		return Never
	}
	if _, wanted := s.wants(r, l); !wanted {
		return Never
	}
	return l.expiresAt(&r.Record)
}

// Behind returns the offset that the next page for ReadAhead has to cover, and false if the group has read the records
// below end or can keep track of no more.
func (p *Partition) Behind(end int64) (int64, bool) {
	return p.recall, p.recall < p.next || (p.next < end && !p.full())
}

// ReadAhead reads the records of a page below end, and delivers none.
func (p *Partition) ReadAhead(now int64, page *Page, end int64) {
	if p.recall < p.next {
		p.recallIDs(now, page)
		return
	}
	next, records := min(page.To, end), page.Since(p.next)
	for i := 0; i < len(records) && records[i].Offset < next; i++ {
		r := &records[i]
		if p.full() {
			next = r.Offset
			break
		}
		l := labelsOf(r, p.Topic)
		key, ok := p.admits(now, r, l, false)
		e := entry{offset: r.Offset, key: key, cohort: 1, quiet: l.quiet}
		if now-p.ExpiryLag > l.expiresAt(&r.Record) {
			e.deferredFate, key = Expired, 0 // in a backlog it would wait for a fetch
		}
		if !ok || p.addToBacklog(r, key) {
			continue
		}
		if e, first := p.add(e); first {
			e.suspect = e.offset < p.exposure.below
			p.place(now, e)
		}
	}
	p.next, p.recall, p.wanted = next, next, true
}

// NoteQuiet notes that a record has HeaderQuiet, which an entry from the Store does not know.
func (p *Partition) NoteQuiet(offset int64) {
	if i := p.index(offset); i < len(p.entries) && p.entries[i].offset == offset {
		p.entries[i].quiet = true
	}
}

// Expire gives up records whose time to live is over. One that is locked or behind its key is given up when it would
// next be free.
func (p *Partition) Expire(offsets []int64) {
	for _, offset := range offsets {
		if i := p.index(offset); i < len(p.entries) && p.entries[i].offset == offset {
			p.decideWhenFree(&p.entries[i], Expired)
		}
	}
	p.pruneFree()
}

// Removed finishes the records below the start of the log, and returns how many of those offsets were unfinished. It
// does not count a locked record, whose member may still handle it.
func (p *Partition) Removed(logStart int64) (lost int64) {
	for i := range p.entries[:p.index(logStart)] {
		if e := &p.entries[i]; e.phase != locked && e.fate == Open && e.deferredFate != Done {
			p.decideWhenFree(e, Done)
			lost++
		}
	}
	p.pruneFree()
	lost += p.trimBacklogs(logStart)
	if p.next < logStart {
		lost, p.next, p.wanted = lost+logStart-p.next, logStart, true
	}
	p.recall = max(p.recall, logStart)
	p.outcomes.dropped += lost
	return lost
}

// decideWhenFree gives an open entry a fate, now or when it would next be free. The caller calls pruneFree afterwards.
func (p *Partition) decideWhenFree(e *entry, fate Fate) {
	if e.phase == free || e.phase == waiting {
		p.decide(e, fate, 0)
	} else {
		e.deferredFate = fate
	}
}

func (p *Partition) pruneFree() {
	p.free = slices.DeleteFunc(p.free, func(offset int64) bool { return p.at(offset).phase != free })
}

// KeyOwned is the topic configuration that lets the deletion of a topic's last queue delete the topic. Queues set it on
// the topics that they create.
const KeyOwned = "queue.owned"

// Owned reports whether a topic's configuration has KeyOwned on.
func Owned(config map[string]string) bool {
	return strings.EqualFold(strings.TrimSpace(config[KeyOwned]), "true")
}

// KeyDeleteFinished is the topic configuration that deletes what all queues have finished.
const KeyDeleteFinished = "queue.delete.finished"

// DeletesFinished reports whether a topic's configuration has KeyDeleteFinished on.
func DeletesFinished(config map[string]string) bool {
	return strings.EqualFold(strings.TrimSpace(config[KeyDeleteFinished]), "true")
}

// NeedsQueryTag is the tagged field of WriteShareGroupState in which a leader sends a JSON NeedsQuery to every broker.
const NeedsQueryTag = 10_021

// NeedsQuery asks a broker which records and ids of some topics its groups and delayed messages still need.
type NeedsQuery struct {
	// Positions lists the topics whose group positions the sender asks for. Delays lists those whose delayed messages
	// it asks for.
	Positions []string `json:"positions,omitempty"`
	Delays    []string `json:"delays,omitempty"`
	// Except names a queue whose own positions do not count. The query then asks only whether the topics are used at
	// all, which includes being named in another group's configuration.
	Except []byte `json:"except,omitempty"`
}

// Needs is the response to a NeedsQuery.
type Needs struct {
	// Covered lists the partitions of each internal topic for which the broker has responded.
	Covered map[string][]int32 `json:"covered"`
	// Offsets has, by topic and partition, the first offset that a group still needs.
	Offsets map[string]map[int32]int64 `json:"offsets"`
	// Sent has, by topic, a lower bound on the send times of the waiting delayed messages that have an id.
	Sent map[string]int64 `json:"sent"`
}

// NewNeeds returns empty needs.
func NewNeeds() *Needs {
	return &Needs{Covered: map[string][]int32{}, Offsets: map[string]map[int32]int64{}, Sent: map[string]int64{}}
}

// Keep notes that a group needs a partition from an offset on.
func (n *Needs) Keep(topic string, index int32, offset int64) {
	if n.Offsets[topic] == nil {
		n.Offsets[topic] = map[int32]int64{}
	}
	n.Offsets[topic][index] = n.Floor(topic, index, max(offset, 0))
}

// Floor lowers an offset to the first that a group needs.
func (n *Needs) Floor(topic string, index int32, offset int64) int64 {
	if needed, ok := n.Offsets[topic][index]; ok {
		return min(offset, needed)
	}
	return offset
}

// Await notes that a message for a topic that was sent at a time may still come.
func (n *Needs) Await(topic string, sent int64) {
	if before, ok := n.Sent[topic]; !ok || sent < before {
		n.Sent[topic] = sent
	}
}

// Add adds another broker's needs.
func (n *Needs) Add(m *Needs) {
	for topic, covered := range m.Covered {
		n.Covered[topic] = slices.Compact(slices.Sorted(slices.Values(slices.Concat(n.Covered[topic], covered))))
	}
	for topic, offsets := range m.Offsets {
		for index, offset := range offsets {
			n.Keep(topic, index, offset)
		}
	}
	for topic, sent := range m.Sent {
		n.Await(topic, sent)
	}
}

// EachNeed calls keep with the first offset that each group but one needs of each partition, in any order.
func (s *Store) EachNeed(except string, keep func(Part, int64)) {
	for group, parts := range s.groups {
		for part, k := range parts {
			if !k.gone && group != except {
				keep(part, k.state.now().Needs())
			}
		}
	}
}
