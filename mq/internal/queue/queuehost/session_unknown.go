package queuehost

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A session may list partitions that are not in the image, since the image may lag. A client can make up any number of
// those, so they are bounded for each session and in sum.

const (
	// Every session may list unknownPartsOwn, whatever the others do.
	unknownPartsOwn = 16
	// It may list up to unknownPartsMax, while all sessions together have borrowed fewer than unknownPartsShared.
	unknownPartsMax    = 1000
	unknownPartsShared = 100_000
)

// limitUnknownLocked removes the unknown partitions beyond the bounds from the session's new list, in place.
func (m *session) limitUnknownLocked(parts []share.Part, img *metadata.Image) []share.Part {
	m.returnUnknownLocked()
	unknown := 0
	return slices.DeleteFunc(parts, func(p share.Part) bool {
		if t := img.TopicByID(p.Topic); t != nil && img.Partition(t.Name, p.Index) != nil {
			return false
		}
		unknown++
		if unknown <= unknownPartsOwn {
			return false
		}
		return unknown > unknownPartsMax || !m.borrowUnknownLocked()
	})
}

// borrowUnknownLocked takes one of unknownPartsShared, and reports whether it could.
func (m *session) borrowUnknownLocked() bool {
	if m.ended.Load() { // nothing would return it
		return false
	}
	if m.unknownParts.Add(1) > unknownPartsShared {
		m.unknownParts.Add(-1)
		return false
	}
	m.mu.borrowed++
	return true
}

func (m *session) returnUnknownLocked() {
	if m.mu.borrowed > 0 {
		m.unknownParts.Add(-m.mu.borrowed)
		m.mu.borrowed = 0
	}
}
