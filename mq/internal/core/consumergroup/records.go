package consumergroup

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A group is stored in __consumer_offsets as many small records in Kafka's format, so that a change rewrites only its
// own part. This file has the records' keys, and encodes their values from the group's current state. load.go reads
// them back.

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

// hasName reports whether the key has a name after the group's.
func (k recordKey) hasName() bool {
	return k.kind != keyGroup && k.kind != keyTargetEpoch && k.kind != keyTopics
}

// Owns reports whether a record of __consumer_offsets belongs to these groups.
func Owns(key []byte) bool {
	if len(key) < 2 {
		return false
	}
	kind := int16(binary.BigEndian.Uint16(key))
	_, written := writeOrder[kind]
	return written || kind == keyTopics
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
	if k.hasName() {
		b = appendKeyText(b, k.name)
	}
	return b
}

// parseKey decodes a key for which Owns returns true.
func parseKey(b []byte) (group string, k recordKey, err error) {
	r := newReader(b)
	k.kind = r.int16()
	group = r.keyText()
	if k.hasName() {
		k.name = r.keyText()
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

// record returns a key's record for the group's current state. It is a tombstone if the group is deleted, or if the
// key's member or regular expression no longer exists.
func (g *Group) record(k recordKey, groupDeleted bool) fsm.Record {
	rec := fsm.Record{Key: appendKey(nil, g.name, k)}
	if groupDeleted {
		return rec
	}

	m, p := g.members[k.name], g.patterns[k.name]
	switch {
	case k.kind == keyGroup:
		rec.Value = g.appendTags(appendInt32(newValue(), g.epoch))
	case k.kind == keyTargetEpoch:
		rec.Value = append(appendInt32(newValue(), g.targetEpoch), noTags)
	case k.kind == keyRegex && p != nil:
		rec.Value = p.value()
	case k.kind == keyMember && m != nil:
		rec.Value = m.profileValue()
	case k.kind == keyTarget && m != nil:
		rec.Value = m.targetValue()
	case k.kind == keyCurrent && m != nil:
		rec.Value = m.currentValue()
	}
	return rec
}

func (p *pattern) value() []byte {
	v := appendTexts(newValue(), p.topics)
	v = appendInt64(v, 0) // Kafka's version of the metadata, which is not used here
	v = appendInt64(v, p.changedAt)
	return append(v, noTags)
}

// profileValue encodes a keyMember. A profile is the metadata that a member has sent about itself.
func (m *member) profileValue() []byte {
	v := appendOptional(newValue(), m.instance)
	v = appendOptional(v, m.rack)
	v = appendText(v, m.clientID)
	v = appendText(v, m.clientHost)
	v = appendTexts(v, m.topics)
	v = appendOptional(v, m.regex)
	v = appendInt32(v, int32(m.rebalanceTimeout))
	v = appendOptional(v, m.assignor)
	return m.appendTags(v)
}

func (m *member) targetValue() []byte {
	target := make([]ownedPartition, len(m.target))
	for i, p := range m.target {
		target[i].Partition = p
	}
	return append(appendOwned(newValue(), target, withoutEpochs), noTags)
}

func (m *member) currentValue() []byte {
	v := appendInt32(newValue(), m.epoch)
	v = appendInt32(v, m.previousEpoch)
	v = append(v, byte(m.state))
	v = appendOwned(v, m.assigned, withEpochs)
	v = appendOwned(v, m.toRevoke, withEpochs)
	return append(v, noTags)
}

// hashTag is Kafka's tagged field of a keyGroup. It holds a hash of the subscribed topics' metadata.
const hashTag = 0

// appendTags appends the tagged fields of a keyGroup. The tags from package wire are additions to Kafka's format.
func (g *Group) appendTags(b []byte) []byte {
	countAt := len(b)
	b = append(b, 1) // the count of tagged fields
	b = appendTag(b, hashTag, appendInt64(nil, g.topicsHash))
	if g.autoUpgraded { // a client has chosen the consumer protocol without its user asking for it
		b[countAt]++
		b = appendTag(b, wire.AutoUpgradedTag, nil)
	}
	if len(g.sortedMembers) == 0 {
		b[countAt]++
		b = appendTag(b, wire.EmptySinceTag, appendInt64(nil, g.emptySince))
	}
	return b
}

// classicTag is Kafka's tagged field of a keyMember. It is null, or holds a classic member's session timeout and
// protocols. Kafka reads its absence as classic.
const classicTag = 0

// appendTags appends the tagged fields of a keyMember.
func (p *profile) appendTags(b []byte) []byte {
	const null, notNull = 0, 1
	countAt := len(b)
	b = append(b, 1) // the count of tagged fields
	if p.classic() {
		v := appendInt32([]byte{notNull}, int32(p.sessionTimeout))
		v = appendLen(v, len(p.protocols))
		for _, protocol := range p.protocols {
			v = appendText(v, protocol.Name)
			v = appendText(v, string(protocol.Metadata))
			v = append(v, noTags)
		}
		return appendTag(b, classicTag, append(v, noTags))
	}

	b = appendTag(b, classicTag, []byte{null})
	if p.sessionTimeout > 0 { // the member has asked for a timeout of its own
		b[countAt]++
		b = appendTag(b, wire.MemberSessionTag, appendInt32(nil, int32(p.sessionTimeout)))
	}
	return b
}
