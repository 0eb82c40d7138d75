package acl

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
)

// Kafka keeps all ACLs of a resource in one znode. To avoid rewriting a long list, changes go to a second znode, the
// journal, as lines that add or remove an entry. To fold the journal is to merge it into Kafka's znode.
//
// While a journal exists, Kafka's znode has two extra entries, which the journal's first lines remove. The link names
// the journal, so that it is applied to no other list. The guard denies everything, so that a reader which knows no
// journals misses no denial.

const (
	// ShortBytesMax is the size up to which a list has no journal: writing it costs little beside the request itself.
	ShortBytesMax = 16 << 10
	// journalBytesMax is the size at which a journal is folded, after some 100 changes.
	journalBytesMax = 8 << 10
	// linkPrincipal is the principal of the entry that ties Kafka's znode to a journal. No client has its type.
	linkPrincipal = "Vivarium:journal"
)

// Stored is the two znodes of a resource: Kafka's, and the journal. It is immutable, and in the zero value neither
// exists. The slices that it is given or returns must not be changed.
type Stored struct {
	kafkaZnode   encodedList
	journal      []byte
	journalEdits []edit // one for each line; the first removes the link; nil without a readable journal
	list         List   // the entries of Kafka's znode, with journalEdits applied
}

// List returns the ACLs in force.
func (s Stored) List() List { return s.list }

// Value returns the value of Kafka's znode; nil without entries.
func (s Stored) Value() []byte { return s.kafkaZnode.value }

// Journal returns the value of the journal; nil without one.
func (s Stored) Journal() []byte { return s.journal }

// Journaled reports whether a journal exists and Kafka's znode holds its link.
func (s Stored) Journaled() bool {
	return s.journalEdits != nil && s.kafkaZnode.has(s.journalEdits[0].Entry)
}

// Torn reports whether there is a journal without its link, or a link without its journal.
func (s Stored) Torn() bool {
	hasLink := hashtrie.Len(hashtrie.Get(s.kafkaZnode.byPrincipal, linkPrincipal)) > 0
	return !s.Journaled() && (s.journal != nil || hasLink)
}

// WithValue returns s with another value of Kafka's znode. If the value is malformed, the list denies everything.
func (s Stored) WithValue(value []byte) (_ Stored, err error) {
	if bytes.Equal(value, s.kafkaZnode.value) {
		return s, nil
	}
	s.kafkaZnode, err = s.kafkaZnode.read(value)
	return s.replayed(), err
}

// WithJournal returns s with another value of the journal. A malformed journal is reported and not applied, so the
// guard in Kafka's znode stays in force.
func (s Stored) WithJournal(journal []byte) (_ Stored, err error) {
	// Usually the journal has only grown, and just its new lines need decoding.
	if rest, grown := bytes.CutPrefix(journal, s.journal); grown && s.Journaled() {
		if more, err := decodeEdits(rest); err == nil {
			return Stored{s.kafkaZnode, journal, slices.Concat(s.journalEdits, more), s.list.edited(more)}, nil
		}
	}

	if len(journal) == 0 {
		journal = nil
	}
	s.journal = journal
	s.journalEdits, err = decodeJournal(journal)
	return s.replayed(), err
}

// decodeJournal reads a whole journal, whose first line must remove a link.
func decodeJournal(journal []byte) ([]edit, error) {
	edits, err := decodeEdits(journal)
	if err != nil || len(edits) == 0 {
		return nil, err
	}
	if first := edits[0]; first.add || first.Principal != linkPrincipal {
		return nil, errors.New("journal of ACLs: line 1 removes no mark")
	}
	return edits, nil
}

// replayed returns s with its list computed anew from the two znodes.
func (s Stored) replayed() Stored {
	s.list = s.kafkaZnode.List
	if s.Journaled() {
		s.list = s.list.edited(s.journalEdits)
	}
	return s
}

// Plan says how a change may be written.
type Plan struct {
	// BytesMax is the size beyond which a list may not grow, in Kafka's format.
	BytesMax int
	// JournalID is the id for a new journal, and must differ from the ids of the resource's earlier journals.
	JournalID int64
}

// NoJournal as Plan.JournalID folds the current journal and begins no other.
const NoJournal = 0

// Apply returns the values of the two znodes after a change; nil for one that is not to exist. If the list would grow
// too large it returns false, and the value that was refused.
func (s Stored) Apply(c Change, p Plan) (value, journal []byte, ok bool) {
	edits := s.list.editsFor(c)
	mayJournal := p.JournalID != NoJournal
	mustFold := s.Journaled() && !mayJournal
	if len(edits) == 0 && !mustFold {
		return s.kafkaZnode.value, s.journal, true
	}

	// Append to the journal if possible.
	if s.Journaled() && mayJournal && !slices.ContainsFunc(edits, s.needsFold) {
		journal = appendEdits(slices.Clip(s.journal), edits)
		foldedBytesMax := len(s.kafkaZnode.value) + len(journal) // a line is longer than the entry that it adds
		listFits := len(c.Add) == 0 || foldedBytesMax <= p.BytesMax
		if listFits && len(journal) <= journalBytesMax {
			return s.kafkaZnode.value, journal, true
		}
	}
	return s.fold(edits, p)
}

// fold merges the journal and further edits into Kafka's znode, and begins a new journal for a long list if the plan
// allows one. Its results are those of Apply.
func (s Stored) fold(edits []edit, p Plan) (value, journal []byte, ok bool) {
	before := s.kafkaZnode
	if s.Journaled() {
		before = before.edited(s.journalEdits)
	}
	next := before.edited(edits)
	if len(next.value) > p.BytesMax {
		grows := len(next.value) > len(before.value) // a list that is already too large may still shrink
		return next.value, nil, !grows
	}
	if p.JournalID == NoJournal || len(next.value) <= ShortBytesMax {
		return next.value, nil, true
	}
	value, journal = beginJournal(next, p.JournalID)
	return value, journal, true
}

// beginJournal returns Kafka's znode with the link and the guard added, and a new journal that removes them again.
func beginJournal(list encodedList, id int64) (value, journal []byte) {
	link := Entry{linkPrincipal, strconv.FormatInt(id, 10), All, Deny}
	edits := list.editsFor(Change{Add: append([]Entry{link}, Closed()...)}) // Closed is the guard
	value = list.edited(edits).value
	for i := range edits {
		edits[i].add = false
	}
	return value, appendEdits(nil, edits)
}

// needsFold reports whether an edit must not go to the journal, because its line could undo a restriction that a
// program which knows no journals later makes in Kafka's znode.
func (s Stored) needsFold(e edit) bool {
	if e.add {
		return s.kafkaZnode.has(e.Entry) // if that program removed the entry, the line would bring it back
	}
	return e.Permission == Deny // if that program added the same denial, the line would cancel it
}

// appendEdits appends lines to a journal.
func appendEdits(journal []byte, edits []edit) []byte {
	for _, e := range edits {
		sign := byte('-')
		if e.add {
			sign = '+'
		}
		journal = append(append(append(journal, sign), encodeEntry(e.Entry)...), '\n')
	}
	return journal
}

// decodeEdits reads lines of a journal.
func decodeEdits(lines []byte) (edits []edit, _ error) {
	for line := range bytes.Lines(lines) {
		entry, whole := bytes.CutSuffix(line[1:], []byte("\n"))
		entries, ok := decodeEntries(entry)
		badEntry := !whole || !ok || len(entries) != 1
		if badEntry || (line[0] != '+' && line[0] != '-') {
			return nil, fmt.Errorf("journal of ACLs: line %d neither adds nor removes an entry", len(edits)+1)
		}
		edits = append(edits, edit{entries[0], line[0] == '+'})
	}
	return edits, nil
}
