package queuehost

import (
	"maps"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A partition's core counts outcomes only while it runs. For the metrics, the service adds them up by group. Those
// totals never fall, so they outlast partitions, leader epochs and purges. They go when their group has neither a
// running partition here nor a configuration, as after the queue was deleted.

// queueTotals is the sum of a group's outcomes on this broker.
type queueTotals struct {
	handled, failed, dropped, duplicates, coalesced atomic.Int64
	// givenUpAt is when the broker last gave a record up without a member's verdict, or nil.
	givenUpAt atomic.Pointer[time.Time]
}

// totalsTable has the totals by group. Service.mu guards it.
type totalsTable struct {
	byGroup map[string]*queueTotals
	pruneAt int // the size at which it is pruned although nobody reads it
}

// totalsLocked returns a group's totals, which begin at zero.
func (s *Service) totalsLocked(group string) *queueTotals {
	table := &s.mu.totals
	if totals := table.byGroup[group]; totals != nil {
		return totals
	}

	if table.byGroup == nil {
		table.byGroup = map[string]*queueTotals{}
	} else if len(table.byGroup) >= table.pruneAt {
		s.pruneTotalsLocked()
	}
	totals := &queueTotals{}
	table.byGroup[group] = totals
	return totals
}

func (s *Service) pruneTotalsLocked() {
	running := map[string]bool{}
	for key := range s.mu.partitions {
		running[key.group] = true
	}
	img := s.cfg.Cluster.Image()
	table := &s.mu.totals
	maps.DeleteFunc(table.byGroup, func(group string, _ *queueTotals) bool { return !running[group] && len(img.GroupConfig(group)) == 0 })
	table.pruneAt = 2 * len(table.byGroup)
}

// Outcomes returns the totals of the groups that this broker has served.
func (s *Service) Outcomes() map[string]share.Outcomes {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pruneTotalsLocked()
	all := make(map[string]share.Outcomes, len(s.mu.totals.byGroup))
	for group, totals := range s.mu.totals.byGroup {
		all[group] = share.Outcomes{
			Handled: totals.handled.Load(), Failed: totals.failed.Load(), Dropped: totals.dropped.Load(),
			Duplicates: totals.duplicates.Load(), Coalesced: totals.coalesced.Load(),
		}
	}
	return all
}

// givenUpAge returns queueadmin.Counts.GivenUpAge for a group.
func (s *Service) givenUpAge(group string) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	totals := s.mu.totals.byGroup[group]
	if totals == nil || totals.givenUpAt.Load() == nil {
		return 0
	}
	return time.Since(*totals.givenUpAt.Load()).Milliseconds() + 1
}

// countOutcomesLocked adds the core's new outcomes to the totals. Every outcome leads to a change, which calls it.
func (p *partition) countOutcomesLocked() {
	now := p.mu.core.Outcomes()
	p.totals.handled.Add(now.Handled - p.mu.counted.Handled)
	p.totals.failed.Add(now.Failed - p.mu.counted.Failed)
	p.totals.dropped.Add(max(now.Dropped-p.mu.counted.Dropped, 0)) // less after a purge
	p.totals.duplicates.Add(now.Duplicates - p.mu.counted.Duplicates)
	p.totals.coalesced.Add(now.Coalesced - p.mu.counted.Coalesced)
	p.mu.counted = now
}
