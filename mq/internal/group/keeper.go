package group

import (
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// Keeper is a group of another protocol. Its offsets are with those of classic groups, and there is no classic group of
// its name that has members.
type Keeper interface {
	// ValidateCommit says why offsets may not be committed, None if they may.
	ValidateCommit(c *Commit, inTxn bool) kerr.Code
	// Subscribed returns the topics that members subscribe to, or nil if there are no members, and since when.
	Subscribed() (topics map[string]bool, since int64)
}

// SetKeepers has find asked for the Keeper of a name, which is nil if there is none. It is called before anything else.
func (g *Groups) SetKeepers(find func(group string) Keeper) { g.keepers = find }

func (g *Groups) keeper(name string) Keeper {
	if g.keepers == nil {
		return nil
	}
	return g.keepers(name)
}

// Has says whether a group of this name has offsets, or is a classic one.
func (g *Groups) Has(name string) bool { return g.byName[name] != nil }

// subscribed returns the topics that members of a group subscribe to; false if one of them does not say.
func (g *Groups) subscribed(e *entry) (map[string]bool, bool) {
	if k := g.keeper(e.name); k != nil {
		topics, _ := k.Subscribed()
		return topics, true
	}
	return e.group.subscribed()
}

// expired returns the partitions whose offsets are to be forgotten. A Keeper's expire by the same rules as others; see
// Group.ExpiredOffsets.
func (g *Groups) expired(e *entry) []TopicPartition {
	k := g.keeper(e.name)
	if k == nil {
		return e.group.ExpiredOffsets(&e.offsets, g.now, g.cfg.OffsetsRetention)
	}
	topics, since := k.Subscribed()
	if topics != nil {
		since = 0
	}
	old := e.offsets.expired(g.now, since, g.cfg.OffsetsRetention)
	left := old[:0]
	for _, tp := range old {
		if !topics[tp.Topic] {
			left = append(left, tp)
		}
	}
	return left
}
