package queuehost

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A share session remembers the partitions from which its client fetches. A partition is unknown if this broker's
// image, its copy of the metadata, lacks it. The session keeps such a partition, since its topic may just have been
// created. But a client could make up any number of them to fill the broker's memory, so they are limited:
//
//	a session's unknown partitions  are
//	the first 16                    always kept
//	the 17th to the 1000th          kept if each can borrow one of 100,000 slots that all sessions share
//	further ones                    dropped
//
// session.unknownParts points to the broker's count of borrowed slots, and session.mu.borrowed is this session's part.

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

// borrowUnknownLocked takes one of the shared slots, and reports whether it could.
func (m *session) borrowUnknownLocked() bool {
	if m.ended.Load() { // an ended session has returned its slots, and would never return this one
		return false
	}
	if m.unknownParts.Add(1) > unknownPartsShared {
		m.unknownParts.Add(-1)
		return false
	}
	m.mu.borrowed++
	return true
}

// returnUnknownLocked gives back all the session's slots, when its list is replaced or the session ends.
func (m *session) returnUnknownLocked() {
	if m.mu.borrowed > 0 {
		m.unknownParts.Add(-m.mu.borrowed)
		m.mu.borrowed = 0
	}
}
