package share

import (
	"math"
	"slices"
	"sort"
)

// Never is the time of what is not going to happen.
const Never = math.MaxInt64

// Holder stands for a member's session with this broker.
type Holder uint64

// phase is where an entry is in the diagram of the package's documentation.
type phase uint8

const (
	blocked phase = iota
	free
	locked
	saving
	waiting
	dying
	gone
)

// entry is a record that is not finished.
type entry struct {
	offset int64
	due    int64 // locked: when the lock ends; else Run.Due
	since  int64 // locked: when the lock began
	key    uint64
	behind int64 // the next entry of the same key, 0 if there is none
	holder Holder
	cohort int32 // how many records were first delivered together with it
	count  int16 // deliveries that have ended
	phase  phase
	fate   Fate
}

// Partition is one group's progress in one partition, while one broker leads that. Times are in milliseconds. It is not safe for concurrent use.
type Partition struct {
	group string
	set   *Settings
	next  int64
	// entries are ascending; gone of them wait to be swept out, and locks of them are locked.
	entries     []entry
	gone, locks int
	free        []int64          // offsets of the free entries, ascending
	dying       []int64          // offsets of the dying ones without a ticket, oldest first
	stamped     []int64          // and of those with one
	stampedIn   int64            // the change that has the last ticket
	reasons     map[int64]string // what members have said of dying records
	lastOfKey   map[uint64]int64
	ids         dedupWindow
	recall      int64 // ids have been read up to here; below next only after a start
	wakeAt      int64 // no lock ends and no wait is over before then

	// Changes are numbered, and one is on its way at a time: sent is saved, or saved+1.
	sent, saved     int64
	sentNext        int64
	wanted          bool    // another change is to be sent
	changed, flying []int64 // entries that are saving: with the next change, with change sent
	held            []int64 // entries whose locks go with the next change
}

// NewPartition continues from a state that the Store has returned.
func NewPartition(now int64, group string, set *Settings, s State) *Partition {
	p := &Partition{
		group: group, set: set, next: s.Next, sentNext: s.Next, recall: s.Recall, wakeAt: Never,
		reasons: map[int64]string{}, lastOfKey: map[uint64]int64{},
	}
	for _, r := range s.Runs {
		for offset := r.First; offset <= r.Last; offset++ {
			if e, first := p.add(entry{offset: offset, due: r.Due, key: r.Key, count: r.Count, fate: r.Fate, cohort: int32(r.Last - r.First + 1)}); first {
				p.place(now, e)
			}
		}
	}
	return p
}

// Configure replaces the settings.
func (p *Partition) Configure(set *Settings) { p.set = set }

// add appends a blocked entry, and says whether it is the first of its key.
func (p *Partition) add(e entry) (_ *entry, first bool) {
	first = true
	if e.key != 0 {
		if last, ok := p.lastOfKey[e.key]; ok {
			p.at(last).behind, first = e.offset, false
		}
		p.lastOfKey[e.key] = e.offset
	}
	p.entries = append(p.entries, e)
	return &p.entries[len(p.entries)-1], first
}

// index is the place of the first entry from an offset on.
func (p *Partition) index(offset int64) int {
	return sort.Search(len(p.entries), func(i int) bool { return p.entries[i].offset >= offset })
}

// at returns an entry that exists.
func (p *Partition) at(offset int64) *entry { return &p.entries[p.index(offset)] }

// place moves an entry to the phase that its fate calls for. The caller sorts free afterwards.
func (p *Partition) place(now int64, e *entry) {
	switch {
	case e.fate == Done:
		e.phase = gone
		p.gone++
		delete(p.reasons, e.offset)
		if e.behind != 0 {
			p.place(now, p.at(e.behind))
		} else if e.key != 0 {
			delete(p.lastOfKey, e.key)
		}
	case e.fate != Open && e.due != 0:
		e.phase, p.stamped = dying, append(p.stamped, e.offset)
	case e.fate != Open:
		e.phase, p.dying = dying, append(p.dying, e.offset)
	case e.due > now:
		e.phase, p.wakeAt = waiting, min(p.wakeAt, e.due)
	case p.set.DurableLocks && e.count >= p.set.DeliveriesMax: // an earlier leader has begun its last delivery
		p.decide(e, Exhausted, 0)
	default:
		e.phase, p.free = free, append(p.free, e.offset)
	}
}

// decide gives an entry a fate, which takes effect once it is saved.
func (p *Partition) decide(e *entry, fate Fate, due int64) {
	if fate == Open && e.count >= p.set.DeliveriesMax {
		fate, due = Exhausted, 0
	}
	if fate != Open && p.set.DeadLetters == "" {
		fate = Done
	}
	e.phase, e.fate, e.due = saving, fate, due
	p.changed, p.wanted = append(p.changed, e.offset), true
}

// WakeAt is when Tick has something to do at the earliest.
func (p *Partition) WakeAt() int64 { return p.wakeAt }

// Tick ends the locks and the waits whose time has come.
func (p *Partition) Tick(now int64) {
	if now < p.wakeAt {
		return
	}
	p.wakeAt = Never
	for i := range p.entries {
		switch e := &p.entries[i]; {
		case e.phase == waiting:
			p.place(now, e)
		case e.phase != locked:
		case e.due <= now:
			p.unlock(e, Open, 0)
		default:
			p.wakeAt = min(p.wakeAt, e.due)
		}
	}
	slices.Sort(p.free)
}

// Confirm asks for a change even if nothing has changed, and returns its number: the Store's answer tells whether this Partition still owns the state.
func (p *Partition) Confirm() int64 {
	p.wanted = true
	return p.sent + 1
}

// Unsaved says that Change has something to return.
func (p *Partition) Unsaved() bool { return p.wanted && p.sent == p.saved }

// Change returns what is to be saved, and its number, if Unsaved. The caller sends it until the Store has it, and then calls Saved.
func (p *Partition) Change() (State, int64) {
	s := State{Next: p.next, Recall: p.ids.oldest(p.recall)}
	slices.Sort(p.changed)
	p.held = append(p.held, p.changed...)
	slices.Sort(p.held)
	for _, offset := range slices.Compact(p.held) {
		if offset < p.sentNext {
			s.add(p.run(p.at(offset)))
		}
	}
	for i := p.index(p.sentNext); i < len(p.entries); i++ {
		s.add(p.run(&p.entries[i]))
	}
	p.flying, p.changed, p.held = p.changed, p.flying[:0], p.held[:0]
	p.sentNext, p.wanted = p.next, false
	p.sent++
	return s, p.sent
}

// run saves a durable lock as what it comes to if it runs out: one more delivery, and none before its end.
func (p *Partition) run(e *entry) Run {
	r := Run{First: e.offset, Last: e.offset, Fate: e.fate}
	if e.fate != Done {
		r.Count, r.Key = e.count, e.key
	}
	if e.phase == locked && p.set.DurableLocks {
		r.Count, r.Due = e.count+1, e.due
	} else if e.phase != locked && e.fate != Done {
		r.Due = e.due
	}
	return r
}

// Saved says that the Store has the last change.
func (p *Partition) Saved(now int64) {
	p.saved = p.sent
	before := len(p.free)
	for _, offset := range p.flying {
		p.place(now, p.at(offset))
	}
	if len(p.free) > before {
		slices.Sort(p.free)
	}
	if p.gone > len(p.entries)/2 {
		p.entries, p.gone = slices.DeleteFunc(p.entries, func(e entry) bool { return e.phase == gone }), 0
	}
}

// Has says whether the change of this number is saved.
func (p *Partition) Has(change int64) bool { return change <= p.saved }

// Idle says that dropping the Partition loses nothing and leaves no dead letter unwritten.
func (p *Partition) Idle() bool {
	return p.locks == 0 && !p.wanted && p.sent == p.saved && len(p.dying)+len(p.stamped) == 0
}
