package consumergroup

import (
	"cmp"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
)

// This file stores and loads the membership of share groups (queues), and expires their members' sessions. Their
// progress is stored elsewhere, by package sharepartition.

const (
	// keyShareMember and keyShareGroup are Kafka's record types for a member's subscription and a share group's epoch.
	// Assignments follow from the subscriptions, and have no records.
	keyShareMember = 10
	keyShareGroup  = 11
	// shareWriteBit marks the ids of the share groups' writes. Other kinds of groups number their own writes, and all
	// go into one fsm.Ready.
	shareWriteBit = 1 << 62
	// sharePeriod is how often sessions are checked for expiry, in milliseconds.
	sharePeriod = 250
)

// shareGroups are the share groups of a partition of __consumer_offsets, and their writes.
type shareGroups struct {
	fsm.Outbox
	byName        map[string]*shareGroup
	nextCheck     int64 // 0 while the log is being loaded
	metadataBytes int64 // bytes of member metadata, as of the last check
	// firstDeadline is no later than the deadline of any member. It is 0 if the last check found none.
	firstDeadline     int64
	changedSinceCheck bool // a group has changed since the last check
}

// noteDeadline lowers firstDeadline to a member's deadline, but not to 0, which means none.
func (g *shareGroups) noteDeadline(at int64) {
	if g.firstDeadline == 0 || at < g.firstDeadline {
		g.firstDeadline = max(at, 1)
	}
}

// add returns a group, which it creates if necessary.
func (g *shareGroups) add(name string) *shareGroup {
	if g.byName == nil {
		g.byName = map[string]*shareGroup{}
	}
	if g.byName[name] == nil {
		g.byName[name] = &shareGroup{members: map[string]*shareMember{}}
	}
	return g.byName[name]
}

func (g *shareGroups) write(now int64, name string, f *fsm.PendingWrite, records ...fsm.Record) {
	g.changedSinceCheck = true
	g.byName[name].writeCount++ // lets a deletion of the group notice that another write has followed it
	f.Deadline = now + replyWaitMax
	g.Send(f, records...)
}

// drain moves the share groups' pending writes and replies to rd.
func (g *shareGroups) drain(rd *fsm.Ready) {
	own, _ := g.Ready()
	for _, w := range own.Writes {
		w.ID |= shareWriteBit
		rd.Writes = append(rd.Writes, w)
	}
	rd.Replies = append(rd.Replies, own.Replies...)
}

// tick removes members whose session has expired. If that write fails, the next coordinator removes them again.
func (g *shareGroups) tick(now int64, cfg *Config) {
	g.Expire(now) // fails the requests whose writes have timed out
	if now < g.nextCheck {
		return
	}
	justLoaded := g.nextCheck == 0
	g.nextCheck = now + sharePeriod
	if justLoaded {
		// load creates a group for any member's record. Without a record of its own, that group was deleted.
		maps.DeleteFunc(g.byName, func(_ string, s *shareGroup) bool { return !s.hasGroupRecord })
	}
	deadlinePassed := g.firstDeadline != 0 && g.firstDeadline < now
	if !justLoaded && !deadlinePassed && !g.changedSinceCheck {
		return
	}

	for _, expired := range g.checkSessions(now, cfg) {
		s := g.byName[expired.group]
		delete(s.members, expired.id)
		s.epoch++
		g.write(now, expired.group, &fsm.PendingWrite{}, s.record(expired.group), s.memberRecord(expired.group, expired.id))
	}
}

type shareMemberKey struct{ group, id string }

// checkSessions visits all members, and recomputes firstDeadline and metadataBytes. It returns the expired members,
// sorted so that no map order reaches the log.
func (g *shareGroups) checkSessions(now int64, cfg *Config) (expired []shareMemberKey) {
	g.metadataBytes = 0
	g.firstDeadline = 0
	g.changedSinceCheck = false
	for name, s := range g.byName {
		for id, m := range s.members {
			// A member that was loaded from the log has no deadline yet, and gets a full session. If its client's
			// process is known to have ended, it keeps the deadline 0, and so expires.
			const noInstanceID = "" // share groups have no static members
			fromLog := m.deadline == 0
			if fromLog && !cfg.classic.DiedWithProcess(noInstanceID, m.clientHost) {
				m.deadline = now + cfg.Share(name).SessionTimeout
			} else if m.deadline < now {
				expired = append(expired, shareMemberKey{name, id})
			}
			g.noteDeadline(m.deadline)
			g.metadataBytes += (&Heartbeat{Topics: m.topics}).Bytes()
		}
	}
	slices.SortFunc(expired, func(a, b shareMemberKey) int {
		return cmp.Or(cmp.Compare(a.group, b.group), cmp.Compare(a.id, b.id))
	})
	return expired
}

// list lists the groups, in any order.
func (g *shareGroups) list() (out []Listed) {
	for name, s := range g.byName {
		out = append(out, Listed{name, "share", "share", s.state()})
	}
	return out
}

// record returns the group's own record. Like every key, its key begins with the record's type in two bytes.
func (s *shareGroup) record(name string) fsm.Record {
	v := appendInt32(newValue(), s.epoch)
	v = appendInt64(v, 0) // Kafka's hash of the subscribed topics, which is not used here
	return fsm.Record{Key: appendKeyText([]byte{0, keyShareGroup}, name), Value: append(v, noTags)}
}

// memberRecord returns a member's record, or a tombstone if the member has left.
func (s *shareGroup) memberRecord(name, id string) fsm.Record {
	r := fsm.Record{Key: appendKeyText(appendKeyText([]byte{0, keyShareMember}, name), id)}
	if m := s.members[id]; m != nil {
		v := appendOptional(newValue(), m.rack)
		v = appendText(v, m.clientID)
		v = appendText(v, m.clientHost)
		v = appendTexts(v, m.topics)
		r.Value = append(v, noTags)
	}
	return r
}

func isShareKey(key []byte) bool {
	if len(key) < 2 || key[0] != 0 {
		return false
	}
	return key[1] == keyShareGroup || key[1] == keyShareMember
}

// load takes a record for which isShareKey holds.
func (g *shareGroups) load(key, value []byte) error {
	k := newReader(key)
	v := newReader(value)
	kind := k.int16()
	name := k.keyText()
	id := ""
	if kind == keyShareMember {
		id = k.keyText()
	}

	if k.Err() != nil {
		return k.Err()
	}
	v.int16() // the version
	s := g.add(name)
	switch {
	case value == nil && kind == keyShareGroup:
		delete(g.byName, name)
		return nil
	case value == nil:
		delete(s.members, id)
		return nil
	case kind == keyShareGroup:
		s.epoch = v.int32()
		s.hasGroupRecord = true
	default:
		s.members[id] = &shareMember{rack: v.text(), clientID: v.text(), clientHost: v.text(), topics: v.texts()}
	}
	return v.Err()
}
