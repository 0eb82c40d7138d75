package consumergroup

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A group is stored in __consumer_offsets as many small records in Kafka's format, so that a change rewrites only its
// own part. This file encodes a record from the group's current state (record), replays records (load), and repairs
// what an interrupted series of writes has left (finishLoading).

// The record types of these groups in __consumer_offsets, with which their keys begin.
const (
	// keyGroup is the group's epoch.
	keyGroup int16 = 3
	// keyTopics holds the subscribed topics in Kafka 3.7 to 4.0. It is skipped, and never written.
	keyTopics int16 = 4
	// keyMember is a member's metadata.
	keyMember int16 = 5
	// keyTargetEpoch is the epoch of the members' targets.
	keyTargetEpoch int16 = 6
	// keyTarget is a member's target assignment.
	keyTarget int16 = 7
	// keyCurrent is a member's epoch and current assignment.
	keyCurrent int16 = 8
	// keyRegex has the topics that a regular expression matches.
	keyRegex int16 = 16
)

// writeOrder ranks the records of a change that may be split over several writes. If only the first writes succeed, the
// log has a group epoch without its target, which the next coordinator computes again.
var writeOrder = map[int16]int{keyGroup: 0, keyMember: 1, keyRegex: 2, keyTarget: 3, keyTargetEpoch: 4, keyCurrent: 5}

// recordKey names a record of a group.
type recordKey struct {
	kind int16
	// name is the member's id, or the regular expression.
	name string
}

// Owns reports whether a record of __consumer_offsets belongs to these groups.
func Owns(key []byte) bool {
	if len(key) < 2 {
		return false
	}
	kind := int16(binary.BigEndian.Uint16(key))
	return writeOrder[kind] > 0 || kind == keyGroup || kind == keyTopics
}

// IsMemberKey reports whether a record of __consumer_offsets describes a member of such a group, or of a share group.
func IsMemberKey(key []byte) bool {
	return len(key) >= 2 && slices.Contains([]int16{keyMember, keyTarget, keyCurrent, keyShareMember}, int16(binary.BigEndian.Uint16(key)))
}

func appendKeyText(b []byte, s string) []byte {
	return append(binary.BigEndian.AppendUint16(b, uint16(len(s))), s...)
}

func appendKey(b []byte, group string, k recordKey) []byte {
	b = appendKeyText(binary.BigEndian.AppendUint16(b, uint16(k.kind)), group)
	if k.kind != keyGroup && k.kind != keyTargetEpoch {
		b = appendKeyText(b, k.name)
	}
	return b
}

// parseKey decodes a key for which Owns returns true.
func parseKey(b []byte) (group string, k recordKey, err error) {
	r := newReader(b)
	k.kind = r.int16()
	group = string(r.Bytes(int64(r.int16())))
	switch k.kind {
	case keyGroup, keyTargetEpoch, keyTopics:
	default:
		k.name = string(r.Bytes(int64(r.int16())))
	}
	return group, k, r.Err()
}

// takeUnsaved returns and clears the keys of the records to write, in write order.
func (g *Group) takeUnsaved() []recordKey {
	keys := make([]recordKey, 0, len(g.unsaved))
	for k := range g.unsaved {
		keys = append(keys, k)
	}
	clear(g.unsaved)
	slices.SortFunc(keys, func(a, b recordKey) int {
		return cmp.Or(cmp.Compare(writeOrder[a.kind], writeOrder[b.kind]), cmp.Compare(a.name, b.name))
	})
	return keys
}

// record returns a key's record for the group's current state, or a tombstone if its subject no longer exists.
func (g *Group) record(k recordKey, gone bool) fsm.Record {
	rec := fsm.Record{Key: appendKey(nil, g.name, k)}
	m, v := g.members[k.name], []byte{0, 0} // the value's version
	switch {
	case gone:
	case k.kind == keyGroup:
		rec.Value = g.appendTags(appendInt32(v, g.epoch))
	case k.kind == keyTargetEpoch:
		rec.Value = append(appendInt32(v, g.targetEpoch), 0)
	case k.kind == keyRegex:
		if p := g.patterns[k.name]; p != nil {
			rec.Value = append(appendInt64(appendInt64(appendTexts(v, p.topics), 0), p.changedAt), 0)
		}
	case m == nil:
	case k.kind == keyMember:
		v = appendText(appendText(appendOptional(appendOptional(v, m.instance), m.rack), m.clientID), m.clientHost)
		v = appendInt32(appendOptional(appendTexts(v, m.topics), m.regex), int32(m.rebalanceTimeout))
		rec.Value = m.appendTags(appendOptional(v, m.assignor))
	case k.kind == keyTarget:
		target := make([]ownedPartition, len(m.target))
		for i, p := range m.target {
			target[i].Partition = p
		}
		rec.Value = append(appendOwned(v, target, false), 0)
	case k.kind == keyCurrent:
		v = append(appendInt32(appendInt32(v, m.epoch), m.previousEpoch), byte(m.state))
		rec.Value = append(appendOwned(appendOwned(v, m.assigned, true), m.toRevoke, true), 0)
	}
	return rec
}

// hashTag is Kafka's tagged field of a keyGroup.
const hashTag = 0

// appendTags appends the tagged fields of a keyGroup.
func (g *Group) appendTags(b []byte) []byte {
	count := len(b)
	b = appendTag(append(b, 1), hashTag, appendInt64(nil, g.topicsHash))
	if g.autoUpgraded {
		b[count]++
		b = appendTag(b, wire.AutoUpgradedTag, nil)
	}
	if len(g.sortedMembers) == 0 {
		b[count]++
		b = appendTag(b, wire.EmptySinceTag, appendInt64(nil, g.emptySince))
	}
	return b
}

// classicTag is Kafka's tagged field of a keyMember. It is null, or holds a classic member's session timeout and
// protocols. Kafka reads its absence as classic.
const classicTag = 0

// appendTags appends the tagged fields of a keyMember.
func (p *profile) appendTags(b []byte) []byte {
	switch {
	case p.classic():
		v := appendLen(appendInt32([]byte{1}, int32(p.sessionTimeout)), len(p.protocols))
		for _, q := range p.protocols {
			v = append(appendText(appendText(v, q.Name), string(q.Metadata)), 0)
		}
		return appendTag(append(b, 1), classicTag, append(v, 0))
	case p.sessionTimeout > 0:
		return appendTag(appendTag(append(b, 2), classicTag, []byte{0}), wire.MemberSessionTag, appendInt32(nil, int32(p.sessionTimeout)))
	}
	return appendTag(append(b, 1), classicTag, []byte{0})
}

// loadTag reads a tagged field of a keyMember.
func (p *profile) loadTag(tag uint64, r *reader) {
	switch {
	case tag == wire.MemberSessionTag:
		p.sessionTimeout = int64(r.int32())
	case tag == classicTag && r.Uvarint() > 0:
		p.sessionTimeout = int64(r.int32())
		for range r.length(3) {
			p.protocols = append(p.protocols, classicgroup.Protocol{Name: r.text(), Metadata: []byte(r.text())})
			r.tags(skipTag)
		}
	}
}

// load reads one record of the group. finishLoading combines them.
func (g *Group) load(k recordKey, value []byte) error {
	r := newReader(value)
	if value == nil {
		r = newReader(make([]byte, 32)) // a tombstone decodes as zeros
	}
	if version := r.int16(); version != 0 {
		return fmt.Errorf("consumergroup: record of kind %d has value version %d, want 0", k.kind, version)
	}

	switch k.kind {
	case keyGroup:
		epoch := r.int32()
		hash := int64(0)
		autoUpgraded := false
		emptySince := int64(0)
		r.tags(func(tag uint64, value *reader) {
			switch tag {
			case hashTag:
				hash = value.int64()
			case wire.AutoUpgradedTag:
				autoUpgraded = true
			case wire.EmptySinceTag:
				emptySince = value.int64()
			}
		})
		if r.Err() == nil {
			g.epoch = epoch
			g.topicsHash = hash
			g.autoUpgraded = autoUpgraded
			g.emptySince = emptySince
		}
		return r.Err()
	case keyTargetEpoch:
		epoch := r.int32()
		r.tags(skipTag)
		if r.Err() == nil {
			g.targetEpoch = epoch
		}
		return r.Err()
	case keyRegex:
		p := &pattern{topics: r.texts()}
		_, p.changedAt = r.int64(), r.int64()
		r.tags(skipTag)
		delete(g.patterns, k.name)
		if value != nil && r.Err() == nil {
			g.patterns[k.name] = p
		}
		return r.Err()
	}
	return g.loadMember(k, value, &r)
}

func (g *Group) loadMember(k recordKey, value []byte, r *reader) error {
	m := g.members[k.name]
	if m == nil {
		m = &member{id: k.name}
	}

	next, tag := *m, skipTag
	switch {
	case k.kind == keyMember && value == nil:
		next.profile = profile{}
		next.hasProfile = false
	case k.kind == keyMember:
		next.profile = profile{}
		next.hasProfile = true
		tag = next.loadTag
		next.instance = r.text()
		next.rack = r.text()
		next.clientID = r.text()
		next.clientHost = r.text()
		next.topics = r.texts()
		next.regex = r.text()
		next.rebalanceTimeout = int64(r.int32())
		next.assignor = r.text()
	case k.kind == keyTarget && value == nil:
		next.target = nil
	case k.kind == keyTarget:
		next.target = partitions(r.owned())
	case k.kind == keyCurrent && value == nil:
		next.epoch = 0
		next.previousEpoch = 0
		next.state = settled
		next.assigned = nil
		next.toRevoke = nil
	case k.kind == keyCurrent:
		next.epoch, next.previousEpoch, next.state = r.int32(), r.int32(), memberState(r.int8())
		next.assigned = r.owned()
		next.toRevoke = r.owned()
	}
	r.tags(tag)
	if r.Err() != nil {
		return r.Err()
	}

	*m = next
	hasRecords := m.hasProfile || m.epoch != 0 || m.target != nil
	if hasRecords || value != nil {
		g.members[k.name] = m
	} else {
		delete(g.members, k.name)
	}
	return nil
}

// finishLoading builds the group from its records. Members get a full session timeout to reach the new coordinator. It
// discards the inconsistencies that an interrupted series of writes can leave, and that no member has seen: a member
// without a profile, a second member with the same instance id, and a second owner of a partition.
func (g *Group) finishLoading(now int64) {
	loaded, patterns := g.members, g.patterns
	g.members = map[string]*member{}
	g.patterns = map[string]*pattern{}
	g.now = now
	inconsistent := false
	taken := func(h ownedPartition) bool { return g.owners[h.Partition] != nil }
	for _, id := range slices.Sorted(maps.Keys(loaded)) {
		m := loaded[id]
		if !m.hasProfile || g.byInstanceID[m.instance] != nil {
			inconsistent = true
			g.markMemberUnsaved(id)
			continue
		}
		if slices.ContainsFunc(m.assigned, taken) || slices.ContainsFunc(m.toRevoke, taken) {
			inconsistent = true
			m.assigned = slices.DeleteFunc(m.assigned, taken)
			m.toRevoke = slices.DeleteFunc(m.toRevoke, taken)
			g.markUnsaved(keyCurrent, id)
		}
		inconsistent = inconsistent || m.epoch > g.targetEpoch
		g.epoch = max(g.epoch, g.targetEpoch, m.epoch)
		m.revokeDeadline = now + m.rebalanceTimeout
		g.restartSession(m)
		g.expectHeartbeat(m, max(g.settings().HeartbeatInterval, g.cfg.HeartbeatInterval))
		if g.cfg.classic.DiedWithProcess(m.instance, m.clientHost) {
			m.sessionDeadline = now
			g.scheduleTick(now)
		}
		g.add(m)
	}

	for expr, p := range patterns {
		if e := g.patterns[expr]; e != nil {
			e.topics = p.topics
			e.changedAt = p.changedAt
		} else {
			g.markUnsaved(keyRegex, expr)
		}
	}

	if len(g.sortedMembers) == 0 && g.emptySince == 0 { // earlier releases did not record the time
		g.emptySince = g.cfg.date(now)
		g.markUnsaved(keyGroup, "")
	}
	if inconsistent {
		g.bumpEpoch()
	}
	if g.targetEpoch < g.epoch {
		g.scheduleTick(g.assignAt)
	}
}
