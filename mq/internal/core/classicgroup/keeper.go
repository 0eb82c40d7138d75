package classicgroup

import (
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Groups stores the committed offsets of all groups, also of those whose members package consumergroup manages. Whether
// an offset may be committed, deleted or expired depends on the members, so Groups asks such a group through Keeper.

// Keeper is a group of another protocol, whose offsets Groups stores. While it exists, the classic group of the same
// name has no members.
type Keeper interface {
	// ValidateCommit returns None if the offsets may be committed, or else the reason.
	ValidateCommit(c *Commit, inTxn bool) kerr.Code
	// Subscribed returns the topics that members subscribe to. For an empty group it returns nil and the date when the
	// last member left.
	Subscribed() (topics map[string]bool, since int64)
}

// SetKeepers sets the function that returns the Keeper of a group name, or nil. Call it before any other method.
func (g *Groups) SetKeepers(find func(group string) Keeper) { g.keepers = find }

func (g *Groups) nonClassicGroup(name string) Keeper {
	if g.keepers == nil {
		return nil
	}
	return g.keepers(name)
}

// Has reports whether a group of this name has offsets, or is a classic one.
func (g *Groups) Has(name string) bool { return g.byName[name] != nil }

// subscribed returns the topics that members of a group subscribe to, or false if they are unknown.
func (g *Groups) subscribed(e *entry) (map[string]bool, bool) {
	if k := g.nonClassicGroup(e.name); k != nil {
		topics, _ := k.Subscribed()
		return topics, true
	}
	return e.group.subscribed()
}

// expired returns the partitions whose offsets are past their retention at a date. e holds the offsets and the classic
// group of one name. A name that ends in one of Config.KeptSuffixes keeps its offsets for ever. For a Keeper, as for a
// classic group (KIP-211):
//
//	the group                      the retention counts
//	subscribes to the topic        not at all
//	has members, for other topics  from the commit
//	is empty                       from the commit or the last member's departure, whichever is later
func (g *Groups) expired(e *entry, date int64) []TopicPartition {
	if slices.ContainsFunc(g.cfg.KeptSuffixes, func(suffix string) bool { return strings.HasSuffix(e.name, suffix) }) {
		return nil
	}
	k := g.nonClassicGroup(e.name)
	if k == nil {
		return e.group.ExpiredOffsets(&e.offsets, date, g.cfg.OffsetsRetention)
	}
	topics, since := k.Subscribed()
	if topics != nil {
		since = 0
	}
	old := e.offsets.expired(date, since, g.cfg.OffsetsRetention, g.cfg.corrected)
	return slices.DeleteFunc(old, func(tp TopicPartition) bool { return topics[tp.Topic] })
}
