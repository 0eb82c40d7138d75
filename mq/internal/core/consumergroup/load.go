package consumergroup

import (
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A new coordinator rebuilds a group from its records in __consumer_offsets, whose formats are in records.go. load
// collects the latest value of each record. Then finishLoading builds the group's indexes, and repairs what an
// interrupted series of writes has left.
//
// A member has three records: keyMember has its profile, the metadata that it has sent about itself; keyTarget has its
// target assignment; keyCurrent has its epoch and current assignment. A keyRegex has a pattern: a regular expression
// that members subscribe to, with the topics that match. To mark a record unsaved is to have it written again, as a
// tombstone if its subject is gone.

// load reads one record of the group. A nil value is a tombstone.
func (g *Group) load(k recordKey, value []byte) error {
	if value == nil {
		g.loadTombstone(k)
		return nil
	}
	r := newReader(value)
	if version := r.int16(); version != 0 {
		return fmt.Errorf("consumergroup: record of kind %d has value version %d, want 0", k.kind, version)
	}

	switch k.kind {
	case keyGroup:
		return g.loadGroup(&r)
	case keyTargetEpoch:
		epoch := r.int32()
		r.tags(skipTag)
		if r.Err() == nil {
			g.targetEpoch = epoch
		}
		return r.Err()
	case keyRegex:
		p := &pattern{topics: r.texts()}
		r.int64() // Kafka's version of the metadata
		p.changedAt = r.int64()
		r.tags(skipTag)
		delete(g.patterns, k.name)
		if r.Err() == nil {
			g.patterns[k.name] = p
		}
		return r.Err()
	}
	return g.loadMember(k, &r)
}

// loadTombstone clears what the earlier records of a key have set.
func (g *Group) loadTombstone(k recordKey) {
	switch k.kind {
	case keyGroup:
		g.epoch = 0
		g.topicsHash = 0
		g.autoUpgraded = false
		g.emptySince = 0
	case keyTargetEpoch:
		g.targetEpoch = 0
	case keyRegex:
		delete(g.patterns, k.name)
	default:
		g.loadMemberTombstone(k)
	}
}

// loadMemberTombstone clears one of a member's three records, and drops the member once all three are clear.
func (g *Group) loadMemberTombstone(k recordKey) {
	m := g.members[k.name]
	if m == nil {
		return
	}
	switch k.kind {
	case keyMember:
		m.profile = profile{}
		m.hasProfile = false
	case keyTarget:
		m.target = nil
	case keyCurrent:
		m.epoch = 0
		m.previousEpoch = 0
		m.state = stable
		m.assigned = nil
		m.toRevoke = nil
	}
	if !m.hasProfile && m.target == nil && m.epoch == 0 {
		delete(g.members, k.name)
	}
}

// loadGroup reads the value of a keyGroup.
func (g *Group) loadGroup(r *reader) error {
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
	if r.Err() != nil {
		return r.Err()
	}
	g.epoch = epoch
	g.topicsHash = hash
	g.autoUpgraded = autoUpgraded
	g.emptySince = emptySince
	return nil
}

// loadMember reads one of a member's three records.
func (g *Group) loadMember(k recordKey, r *reader) error {
	m := g.members[k.name]
	if m == nil {
		m = &member{id: k.name}
	}

	next := *m // a copy, so that a damaged record changes nothing
	loadTag := skipTag
	switch k.kind {
	case keyMember:
		next.profile = profile{}
		next.hasProfile = true
		loadTag = next.loadTag
		next.instance = r.text()
		next.rack = r.text()
		next.clientID = r.text()
		next.clientHost = r.text()
		next.topics = r.texts()
		next.regex = r.text()
		next.rebalanceTimeout = int64(r.int32())
		next.assignor = r.text()
	case keyTarget:
		next.target = partitions(r.owned())
	case keyCurrent:
		next.epoch = r.int32()
		next.previousEpoch = r.int32()
		next.state = memberState(r.int8())
		next.assigned = r.owned()
		next.toRevoke = r.owned()
	}
	r.tags(loadTag)
	if r.Err() != nil {
		return r.Err()
	}

	*m = next
	g.members[k.name] = m
	return nil
}

// loadTag reads a tagged field of a keyMember.
func (p *profile) loadTag(tag uint64, r *reader) {
	switch tag {
	case wire.MemberSessionTag:
		p.sessionTimeout = int64(r.int32())
	case classicTag:
		if isNull := r.Uvarint() == 0; isNull {
			return
		}
		p.sessionTimeout = int64(r.int32())
		for range r.length(3) { // a protocol has at least two lengths and a count of tags
			p.protocols = append(p.protocols, classicgroup.Protocol{Name: r.text(), Metadata: []byte(r.text())})
			r.tags(skipTag)
		}
	}
}

// finishLoading builds the group from its records. It discards the inconsistencies that an interrupted series of writes
// can leave, and that no member has seen: a member without a profile, a second member with the same instance id, and a
// second owner of a partition. A new epoch then has the assignment computed again.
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
		g.resumeSession(m)
		g.add(m)
	}

	// Adding the members has created the patterns in use. The records of the others get tombstones.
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
	if g.targetEpoch < g.epoch { // the target assignment is out of date
		g.scheduleTick(g.assignAt)
	}
}

// resumeSession gives a loaded member its full timeouts to reach the new coordinator, unless its process has ended.
func (g *Group) resumeSession(m *member) {
	m.revokeDeadline = g.now + m.rebalanceTimeout
	g.restartSession(m)
	g.expectHeartbeat(m, max(g.settings().HeartbeatInterval, g.cfg.HeartbeatInterval))
	if g.cfg.classic.DiedWithProcess(m.instance, m.clientHost) {
		m.sessionDeadline = g.now
		g.scheduleTick(g.now)
	}
}
