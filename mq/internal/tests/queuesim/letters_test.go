package queuesim

import (
	"math/rand/v2"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// sharedLetters is a partition with the dead letters of several queues, which a subscriber and a consumer group read.
// Thinning must remove a letter if, and only if, its queue has dropped it and both readers have finished it.
type sharedLetters struct {
	*world
	rng     *rand.Rand
	log     topic
	letters []*sharedLetter
	marks   map[string]intervals.Set // by queue
	// watchedTo and consumedTo are the first offsets that the subscriber and the group have not read.
	watchedTo, consumedTo int64
}

type sharedLetter struct {
	queue            string // "" for a record that is no dead letter
	dropped, watched bool
}

var letterQueues = []string{"mail", "reports", ""}

func newSharedLetters(w *world) *sharedLetters {
	s := &sharedLetters{world: w, rng: w.engine.Rand("letters"), marks: map[string]intervals.Set{}}
	w.every(50*time.Millisecond, s.write)
	w.every(60*time.Millisecond, s.drop)
	w.every(200*time.Millisecond, s.read)
	w.every(200*time.Millisecond, s.thin)
	return s
}

// write appends a letter, which may have been another queue's before.
func (s *sharedLetters) write() {
	if s.faultsEnded {
		return
	}
	queue := letterQueues[s.rng.IntN(len(letterQueues))]
	var headers []string
	if queue != "" && sim.Chance(s.rng, 0.3) {
		headers = append(headers, share.LetterGroup, letterQueues[s.rng.IntN(2)])
	}
	if queue != "" {
		headers = append(headers, share.LetterGroup, queue)
	}
	s.log.add(s.now(), nil, nil, headers...)
	s.letters = append(s.letters, &sharedLetter{queue: queue})
}

// drop marks a letter as a client does: with all records since the queue's previous open letter.
func (s *sharedLetters) drop() {
	if len(s.letters) == 0 || s.faultsEnded {
		return
	}
	offset := s.rng.IntN(len(s.letters))
	l := s.letters[offset]
	if l.queue == "" {
		return
	}
	l.dropped = true
	from := offset
	for from > 0 && (s.letters[from-1].queue != l.queue || s.letters[from-1].dropped) {
		from--
	}
	s.marks[l.queue] = s.marks[l.queue].Union(intervals.Of(int64(from), int64(offset+1)))
}

// read lets both readers advance. The subscriber leaves some letters unfinished.
func (s *sharedLetters) read() {
	end := int64(len(s.letters))
	s.consumedTo = min(s.consumedTo+s.rng.Int64N(9), end)
	s.watchedTo = min(s.watchedTo+s.rng.Int64N(9), end)
	for _, l := range s.letters[:s.watchedTo] {
		l.watched = l.watched || sim.Chance(s.rng, 0.3)
	}
}

func (s *sharedLetters) thin() {
	watcher := share.GroupNeeds{Group: []byte("alerts")}
	for offset, l := range s.letters[:s.watchedTo] {
		if !l.watched {
			watcher.Unfinished = watcher.Unfinished.Append(int64(offset), int64(offset+1))
		}
	}
	watcher.Unfinished = watcher.Unfinished.Append(s.watchedTo, share.Never)
	needs := share.NewNeeds()
	needs.Groups = []share.GroupNeeds{watcher}
	needs.Keep("audit", topicName, 0, s.consumedTo)
	for _, queue := range letterQueues[:2] {
		needs.Marks = append(needs.Marks, share.LetterMarks{Queue: []byte(queue), Offsets: s.marks[queue]})
	}

	unneeded := share.MarkedLetters(needs.Marks, needs.Finished(topicName, 0, []string{"alerts"}))
	for offset := range s.log {
		if r := &s.log[offset]; r.Raw != nil && unneeded.Has(&r.Record) {
			s.assert(s.isDone(offset), "dead letter %d is thinned away, and is needed: %+v", offset, *s.letters[offset])
			s.engine.Mark("letter thinned")
			*r = share.Record{}
		}
	}
}

func (s *sharedLetters) isDone(offset int) bool {
	return s.letters[offset].dropped && s.letters[offset].watched && int64(offset) < s.consumedTo
}

func (s *sharedLetters) final() {
	s.thin()
	for offset := range s.log {
		s.assert(s.log[offset].Raw == nil || !s.isDone(offset), "dead letter %d stays, and nobody needs it", offset)
	}
}
