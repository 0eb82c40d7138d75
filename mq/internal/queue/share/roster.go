package share

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// The receivers of a queue may have different filters and guarantees, and come and go during a deploy. A message must
// not be skipped merely because its receiver is restarting. So a wish stays in the Roster for a grace period after its
// last receiver has left. At a heartbeat, Update takes these steps:
//
//  1. It adds the member's wish.
//  2. It counts for how long each wish has had no member while other receivers ran.
//  3. It drops an absent one if its grace period is over or revoked, or if a running filter covers its filter.
//  4. If the roster is too large, it merges the newest entries into one overflow entry.

const (
	// restTopic is the Topic of the overflow entry, which stands for the wishes that do not fit into a Roster.
	restTopic = "(others)"
	// rosterBytesMax is the size at which a Roster is full. The caller of Update may still set its Cluster.
	rosterBytesMax = SourcesBytesMax - 200
	// settleMillis is how long the coordinator leaves the keys as somebody else has set them. A receiver of an earlier
	// release sets them, reads them back, and only then joins.
	settleMillis = 10_000
	// graceSteps is the number of writes in which the coordinator counts off a grace period.
	graceSteps = 10
)

// Roster lists what the receivers of a queue ask for. The group's coordinator keeps it in KeyReceivers, and each leader
// combines it into its Settings.
//
// A plain member is one that sends no Wish: a receiver of an earlier release, or another client. Its wish is "the
// keys": KeyFilter, KeyOrdered and the like. While there is no such member, the keys show the combined wishes.
type Roster struct {
	// Cluster is the id of the cluster that wrote the roster. See DeclaredTopics.
	Cluster string   `json:"cluster"`
	Wishes  []Listed `json:"wishes"`
	// Declared are the guarantees of the last explicit declaration.
	Declared Guarantees `json:"declared,omitzero"`
	// Keys is the ID of the keys when the coordinator last saw them.
	Keys uint64 `json:"keys,string"`
	// Plain makes the keys count as a wish. Without a plain member that ends at the time SettleAt.
	Plain    bool  `json:"plain,omitempty"`
	SettleAt int64 `json:"settleAt,omitempty"`
}

// Listed is a wish in a Roster.
type Listed struct {
	Wish
	// Away is for how many milliseconds other receivers had run without this one at the time CountedAt, or 0 if it is
	// present. Time in which no receiver runs does not count.
	Away      int64 `json:"awayMs,omitempty"`
	CountedAt int64 `json:"countedAt,omitempty"`
	// Revoked denies the period of grace to a wish that may still have had a receiver when the queue was declared.
	Revoked bool `json:"revoked,omitempty"`
	// Partial says that other wishes for the topic may be in the overflow entry. See restTopic.
	Partial bool `json:"partial,omitempty"`
}

// ParseRoster reads a value of KeyReceivers. It returns nil for an empty one.
func ParseRoster(text string) (*Roster, error) {
	if strings.TrimSpace(text) == "" {
		return nil, nil
	}
	if len(text) > SourcesBytesMax {
		return nil, fmt.Errorf("%d bytes, want %d at most", len(text), SourcesBytesMax)
	}
	r := new(Roster)
	if err := json.Unmarshal([]byte(text), r); err != nil {
		return nil, err
	}
	for i := range r.Wishes {
		if err := r.Wishes[i].check(); err != nil {
			return nil, err
		}
	}
	return r, (&Wish{Topic: "declared", Guarantees: r.Declared}).check()
}

// DeclaredTopics returns the value of KeyTopics, unless the group's configuration is a copy from another cluster that
// no receiver has used yet. Brokers leave such a queue alone, since its records and progress may still be arriving.
func DeclaredTopics(config map[string]string, cluster string) string {
	if !strings.HasPrefix(config[KeyReceivers], `{"cluster":`+strconv.Quote(cluster)) { // a broker may have 100,000 rosters
		return ""
	}
	return config[KeyTopics]
}

// MoveRoster changes a group's configuration so that what it declares in one cluster counts in another, which has all
// its records and its progress. It reports whether the group has declared anything in the first.
func MoveRoster(config map[string]string, from, to string) bool {
	rest, ok := strings.CutPrefix(config[KeyReceivers], `{"cluster":`+strconv.Quote(from))
	if ok {
		config[KeyReceivers] = `{"cluster":` + strconv.Quote(to) + rest
	}
	return ok
}

// Attendance is what a coordinator knows of a group's members.
type Attendance struct {
	Wishes []uint64 // the IDs of their wishes
	Plain  bool     // a member has no wish
	// Unknown reports a member that has sent no heartbeat to this coordinator yet. It may have any wish.
	Unknown bool
	// Used reports that the group may have had plain members before.
	Used bool
	// Since is when the member that is asking joined, or sent its first heartbeat to this coordinator.
	Since int64
}

// Update returns the roster after a heartbeat, and the keys to store with it. s.Roster may be nil only if own is not.
// own is nil for a member that is plain or leaves. lapsed lists the wishes whose messages no longer wait.
func (s *Settings) Update(now int64, own *Wish, a Attendance) (_ *Roster, keys Wish, lapsed []Wish) {
	keys = s.Keys()
	r := Roster{Keys: keys.ID(), Plain: a.Used || !keys.Selects(&Wish{})}
	if s.Roster != nil {
		r = *s.Roster
		r.Wishes = slices.Clone(r.Wishes)
	}
	if len(a.Wishes) == 0 && !a.Plain { // an idle queue stays as its last receivers left it
		return &r, keys, nil
	}

	declares := own != nil && own.Declares
	if own != nil {
		r.add(Listed{Wish: *own})
	}
	if declares {
		r.declare(own)
	}

	r.notePlain(now, keys, a, declares)
	r.noteAbsences(now, a, s.Grace)
	running := r.running()
	r.Wishes = slices.DeleteFunc(r.Wishes, func(l Listed) bool {
		keysCover := r.Plain && a.Plain && keys.Filter.covers(&l.Filter)
		covered := keysCover ||
			slices.ContainsFunc(running, func(w Wish) bool { return w.Topic == l.Topic && w.Filter.covers(&l.Filter) })
		inGrace := !l.Revoked && l.Away <= s.Grace
		if l.Away == 0 || (!covered && inGrace) {
			return false
		}
		if !covered {
			lapsed = append(lapsed, l.Wish)
		}
		return true
	})

	r.shrink()
	if !r.Plain {
		keys = r.combined()
	}
	r.Keys = keys.ID()
	return &r, keys, lapsed
}

// add lists a wish unless it is there.
func (r *Roster) add(l Listed) {
	l.Declares, l.Partial = false, r.rest() != nil
	if id := l.ID(); !slices.ContainsFunc(r.Wishes, func(m Listed) bool { return m.ID() == id }) {
		r.Wishes = append(r.Wishes, l)
	}
}

// overflow returns the overflow entry, or nil. See restTopic.
func (r *Roster) rest() *Listed {
	if len(r.Wishes) > 0 && r.Wishes[0].Topic == restTopic {
		return &r.Wishes[0]
	}
	return nil
}

// shrink merges the newest wishes into the overflow entry until the roster fits into a setting. That entry combines
// their filters, guarantees and limits, and applies to every topic that may have a merged wish.
func (r *Roster) shrink() {
	for len(r.Wishes) > 1 && len(JSON(r)) > rosterBytesMax {
		last := r.Wishes[len(r.Wishes)-1]
		r.Wishes = r.Wishes[:len(r.Wishes)-1]
		if r.rest() == nil {
			r.Wishes = slices.Insert(r.Wishes, 0, Listed{Wish: last.Wish})
		}
		rest := &r.Wishes[0]
		*rest = Listed{Wish: Wish{Topic: restTopic, Filter: rest.Filter.widened(&last.Filter), Guarantees: rest.with(last.Guarantees), Limits: rest.With(last.Limits)}}
		for i := range r.Wishes {
			r.Wishes[i].Partial = r.Wishes[i].Partial || r.Wishes[i].Topic == last.Topic
		}
	}
	for i := 0; r.rest() == nil && i < len(r.Wishes); i++ {
		r.Wishes[i].Partial = false
	}
}

// restHas reports whether the overflow entry asks for all that a wish does.
func (r *Roster) restHas(w *Wish) bool {
	rest := r.rest()
	present := rest != nil && rest.Away == 0
	return present && rest.Filter.covers(&w.Filter) && rest.with(w.Guarantees) == rest.Guarantees
}

// declare applies an explicit declaration. It leaves the wishes for the queue's other topics alone.
func (r *Roster) declare(own *Wish) {
	r.Declared = own.Guarantees
	for i := range r.Wishes {
		l := &r.Wishes[i]
		l.Revoked = l.Revoked || l.Topic == own.Topic
	}
}

// notePlain decides whether the keys count. When they stop, their filter gets a period of grace like any other.
func (r *Roster) notePlain(now int64, keys Wish, a Attendance, declares bool) {
	switch changed := r.Keys != keys.ID(); {
	case a.Plain:
		r.Plain, r.SettleAt = true, 0
	case !r.Plain && !changed:
	case declares && !a.Unknown:
		r.Plain, r.SettleAt = false, 0
	case changed || r.SettleAt == 0 || r.SettleAt > now+settleMillis: // the clock may have been set back
		r.Plain, r.SettleAt = true, now+settleMillis
	case now >= r.SettleAt && !a.Unknown:
		r.Plain, r.SettleAt = false, 0
		for _, keys.Topic = range r.Topics() {
			r.add(Listed{Wish: keys, Away: 1, CountedAt: now})
		}
	}
}

// noteAbsences counts the time for which wishes have had no member while others read their topic.
func (r *Roster) noteAbsences(now int64, a Attendance, grace int64) {
	read := map[string]bool{}
	held := make([]bool, len(r.Wishes))
	unlisted := slices.Clone(a.Wishes)
	for i, l := range r.Wishes {
		id := l.ID()
		held[i] = slices.Contains(a.Wishes, id)
		read[l.Topic] = read[l.Topic] || held[i] || a.Plain
		unlisted = slices.DeleteFunc(unlisted, func(other uint64) bool { return other == id })
	}

	if r.rest() != nil {
		held[0], read[restTopic] = len(unlisted) > 0, true
	}
	for i := range r.Wishes {
		l := &r.Wishes[i]
		l.CountedAt = min(l.CountedAt, now)
		switch more := now - max(l.CountedAt, a.Since); {
		case held[i]:
			*l = Listed{Wish: l.Wish, Partial: l.Partial}
		case !read[l.Topic] && !l.Revoked:
		case l.Away == 0 && !a.Unknown:
			l.Away, l.CountedAt = 1, now
		case l.Away > 0 && !a.Unknown && more >= max(grace/graceSteps, 1):
			l.Away, l.CountedAt = l.Away+more, now
		}
	}
}

// running returns the wishes that are not away.
func (r *Roster) running() (out []Wish) {
	for _, l := range r.Wishes {
		if l.Away == 0 {
			out = append(out, l.Wish)
		}
	}
	return out
}

// combined returns keys that stand for the whole roster.
func (r *Roster) combined() Wish {
	keys := Wish{Guarantees: r.Declared}
	for i, l := range r.Wishes {
		if i == 0 {
			keys.Filter = l.Filter
		}
		keys.Filter = keys.Filter.widened(&l.Filter)
		if l.Away == 0 {
			keys.Guarantees = keys.with(l.Guarantees)
		}
	}
	if len(keys.Filter.Subjects)+len(keys.Filter.Headers) == 0 {
		keys.Filter = Filter{} // as it is read back
	}
	return keys
}

// Topics returns the topics of the wishes, sorted.
func (r *Roster) Topics() (topics []string) {
	for _, l := range r.Wishes {
		if l.Topic != restTopic {
			topics = append(topics, l.Topic)
		}
	}
	slices.Sort(topics)
	return slices.Compact(topics)
}

// TopicsWith returns the next value of KeyTopics, given the last. A topic that exists stays declared after its last
// wish has ended, as when only plain members read it: otherwise retention would remove its unfinished records.
func (r *Roster) TopicsWith(declared string, exists func(topic string) bool) string {
	wished := strings.Join(r.Topics(), ",")
	kept := slices.DeleteFunc(slices.Collect(Sources(declared)), func(topic string) bool { return !exists(topic) })
	if all := JoinSources(append(kept, wished)...); all != AllSources {
		return all
	}
	return wished
}

// Keys returns the wish of the plain members. The caller has not applied For.
func (s *Settings) Keys() Wish { return Wish{Filter: s.Filter, Guarantees: s.guarantees()} }

// Knows reports whether the group's configuration already has a wish's filter and guarantees, and limits at least as
// large. Other receivers would store larger ones under their own rights.
func (s *Settings) Knows(w *Wish) bool {
	keys := s.Keys()
	selects, limits := w.Selects(&keys), Limits{DeliveriesMax: int(s.DeliveriesMax), LockDuration: s.LockDuration}
	if s.DeliveriesMax == Unlimited {
		limits.DeliveriesMax = -1
	}
	if s.Roster != nil {
		selects = selects || s.Roster.restHas(w)
		for _, l := range s.Roster.Wishes {
			selects, limits = selects || w.Selects(&l.Wish), limits.With(l.Limits)
		}
	}
	return selects && limits.With(w.Limits) == limits
}

// Honors reports whether a wish is listed or in the overflow entry, and not away.
func (s *Settings) Honors(w *Wish) bool {
	if s.Roster == nil {
		return false
	}
	return slices.ContainsFunc(s.Roster.running(), func(v Wish) bool { return v.Topic == w.Topic && v.Selects(w) }) ||
		(s.Roster.restHas(w) && slices.ContainsFunc(s.For(w.Topic).wishes, func(l Listed) bool { return l.Topic == restTopic }))
}

// Agreement returns the Agreement for the receivers of a topic, without Levels and Now. letters is the group's topic of
// dead letters.
func (r *Roster) Agreement(topic string, keys Wish, letters string) (a Agreement) {
	var wishes []Wish
	for _, w := range r.running() {
		a.Limits = a.With(w.Limits)
		if w.DeadLetters == letters {
			a.DeadLetters = letters
		}
		if w.Topic == topic {
			wishes = append(wishes, w)
		}
	}

	if len(wishes) > 0 {
		declared := wishes[0]
		declared.Guarantees = declared.with(r.Declared)
		wishes = append(wishes, declared)
	}

	a.Plain = r.Plain
	if r.Plain && r.SettleAt == 0 {
		wishes = append(wishes, keys)
	}
	a.Differences = differences(wishes)
	return a
}

// For returns the settings for one topic, in which the wishes of its receivers are combined.
func (s *Settings) For(topic string) *Settings {
	if s.Roster == nil {
		return s
	}
	out, keys, g := *s, s.Keys(), s.Roster.Declared
	for _, l := range s.Roster.Wishes {
		if l.reads(topic) {
			out.wishes = append(out.wishes, l)
		}
	}

	if rest := s.Roster.rest(); rest != nil && (len(out.wishes) == 0 || slices.ContainsFunc(out.wishes, func(l Listed) bool { return l.Partial })) {
		out.wishes = append(out.wishes, *rest)
	}
	if s.Roster.Plain || s.Roster.Keys != keys.ID() || len(out.wishes) == 0 {
		out.wishes = append(out.wishes, Listed{Wish: keys})
	}

	for _, l := range out.wishes {
		out.selection = out.selection*31 + l.ID()
		if l.Away == 0 {
			g = g.with(l.Guarantees)
		}
	}
	out.Ordered, out.DurableLocks, out.DuplicateWindow, out.FixedWindow = g.Ordered, g.DurableLocks, g.DuplicateWindow, g.FixedWindow
	return &out
}
