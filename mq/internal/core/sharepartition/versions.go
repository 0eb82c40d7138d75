package sharepartition

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// The records with HeaderReplace and one id are the versions of a job, and run one at a time, the oldest first:
//
//  1. A version that could be delivered, but has an unfinished older version, enters the phase behindVersion.
//  2. Only the newest version stays in that phase. An older one is finished without a delivery.
//  3. If the oldest version waits for a retry meanwhile, it is given up, or "overtaken". A running one is left alone.
//  4. When the oldest version is gone, the next one moves on.
//
// Only the hash of the id, the "name", is saved. A new leader derives the phases from the names, as it does from keys.

// ReasonOvertaken begins the LetterReason of a version that is given up. A redrive would run it after the newer one.
const ReasonOvertaken = "a newer version of the job is due"

// noName is the name of a record that is no version.
const noName = 0

// nameOf returns the hash of a version's id, or noName. A redriven record is no version.
func nameOf(headers *share.QueueHeaders) int64 {
	if !headers.Replaces || len(headers.ID) == 0 || headers.OnlyForGroup != nil {
		return noName
	}
	sum := sha256.Sum256(headers.ID)
	return max(int64(binary.BigEndian.Uint64(sum[:])>>1), noName+1)
}

// versions has the entries with one name.
type versions struct {
	offsets []int64 // ascending
	// lastWaiter is the offset of the newest entry that has entered the phase behindVersion, or 0. It may have left.
	lastWaiter int64
}

// addVersion lists an entry under its name, if it has one.
func (p *Partition) addVersion(e *entry) {
	if e.name == noName {
		return
	}
	if p.versions == nil {
		p.versions = map[int64]versions{}
	}
	v := p.versions[e.name]
	i, _ := slices.BinarySearch(v.offsets, e.offset)
	v.offsets = slices.Insert(v.offsets, i, e.offset)
	p.versions[e.name] = v
}

// learnName gives its name to a version that a leader of release 16 has read, or that a copy has listed as unread. It
// reports whether the entry has stopped being deliverable, because an older version is unfinished.
func (p *Partition) learnName(e *entry, headers *share.QueueHeaders) (waits bool) {
	if e.name != noName || !headers.Replaces {
		return false
	}
	e.name = nameOf(headers)
	p.addVersion(e)
	if !p.hasOlderVersion(e) {
		return false
	}
	p.setFate(e, share.Open, noDue)
	return true
}

func (p *Partition) hasOlderVersion(e *entry) bool {
	return e.name != noName && p.versions[e.name].offsets[0] < e.offset
}

// waitingVersion returns the entry of a name that is in the phase behindVersion, or nil.
func (p *Partition) waitingVersion(name int64) *entry {
	e := p.findEntry(p.versions[name].lastWaiter)
	if e == nil || e.phase != behindVersion || e.name != name {
		return nil
	}
	return e
}

// waitForVersion is steps 1 and 2.
func (p *Partition) waitForVersion(now int64, e *entry) {
	other := p.waitingVersion(e.name)
	if other != nil && other.offset > e.offset {
		p.setFate(e, share.Done, noDue)
		return
	}
	if other != nil && other != e {
		p.setFate(other, share.Done, noDue)
	}

	e.phase = behindVersion
	v := p.versions[e.name]
	v.lastWaiter = e.offset
	p.versions[e.name] = v
	if oldest := p.entryAt(v.offsets[0]); oldest.phase == waiting && p.isOvertaken(now, oldest) {
		p.overtake(oldest)
	}

	if p.rotation != nil { // the key's other jobs need not wait, unless they are ordered
		p.unlink(now, e)
		p.setSlot(e, noSlot)
	}
}

// isOvertaken reports whether an entry's backoff would keep a newer version waiting. After PostponeKey the newer one
// has to wait in any case.
func (p *Partition) isOvertaken(now int64, e *entry) bool {
	if e.name == noName || e.postponesKey || p.dueOf(e) <= now || p.mayBeRunning(now, e) {
		return false
	}
	newer := p.waitingVersion(e.name)
	return newer != nil && newer.offset > e.offset
}

// overtake is step 3. The reason becomes the entry's last error, so that a new leader has it too.
func (p *Partition) overtake(e *entry) {
	reason := ReasonOvertaken
	if last := p.stats.lastError(e.offset); last != "" {
		reason += ": " + last
	}
	p.reasons[e.offset] = reason
	p.stats.setLastError(e.offset, reason)

	e.overtaken = true
	p.coalescing.voidRun(e.offset) // it has attempts left, so its dead letter stands for no copy
	p.setFate(e, share.Exhausted, noDue)
}

// removeVersion is step 4, for an entry with a name.
func (p *Partition) removeVersion(now int64, e *entry) {
	v := p.versions[e.name]
	if len(v.offsets) == 1 {
		delete(p.versions, e.name)
		if len(p.versions) == 0 {
			p.versions = nil // a map does not shrink by itself
		}
		return
	}

	// Versions mostly end from the oldest on, so moving the older ones is cheap.
	i, _ := slices.BinarySearch(v.offsets, e.offset)
	copy(v.offsets[1:], v.offsets[:i])
	v.offsets = v.offsets[1:]
	p.versions[e.name] = v
	if next := p.entryAt(v.offsets[0]); next.phase == behindVersion {
		p.enterPhase(now, next)
	}
}
