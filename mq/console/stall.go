package console

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/offsetlag"
	"github.com/vivarium-go/vivarium/mq"
)

// This file explains why a group makes no progress. For each sample, the console's periodic snapshot of the cluster:
//
//  1. trackProgress compares each position (a group's offset in one partition) with the previous sample, to learn how
//     long it has lagged without moving.
//  2. probe fetches the next record at stuck positions. The lag may consist only of transaction markers and aborted
//     records, or lie behind an open transaction.
//  3. diagnose picks the cause, for the whole group or else for each partition.

const (
	// stallTime is how long a group with members may go without progress: twice Kafka's auto-commit interval.
	stallTime = 10 * time.Second
	// busyStallTime is the same for one partition of a member that makes progress in another.
	busyStallTime = time.Minute
	// markersMax is the largest lag of an unowned partition that is suspected to be only transaction markers.
	markersMax = 10
	// probesMax bounds the partitions whose next record one sample fetches.
	probesMax = 16
)

// stall says why a group makes no progress, as a short label and as a sentence.
type stall struct {
	Cause  string `json:"cause"`
	Detail string `json:"detail"`
}

func stalled(cause, format string, args ...any) *stall {
	return &stall{cause, fmt.Sprintf(format, args...)}
}

// probeResult is what a probe has found at a position that does not move.
type probeResult struct {
	probedAt              time.Time // zero: not yet
	writtenAt             time.Time // zero: not known
	onlyMarkers           bool      // the lag is markers and aborted records
	behindOpenTransaction bool      // it is behind the start of an open transaction
}

// diagnoseGroups computes lags and stalls, and lists the groups as readers of their topics.
func (s *sample) diagnoseGroups(ctx context.Context, client *mq.Client, before *sample) {
	var stuck []*position
	for name, g := range s.groups {
		stuck = append(stuck, s.trackProgress(g, cmp.Or(before.groups[name], &group{}))...)
	}
	// The positions take turns: those whose last probe is the oldest come first.
	slices.SortFunc(stuck, func(a, b *position) int { return a.lastProbe.probedAt.Compare(b.lastProbe.probedAt) })
	probing, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for _, p := range firstN(stuck, probesMax) {
		s.probe(probing, client, p)
	}
	for _, name := range slices.Sorted(maps.Keys(s.groups)) {
		s.diagnose(s.groups[name], cmp.Or(before.groups[name], &group{}))
	}
}

func (s *sample) partitionOf(p *position) *partition {
	return s.partition(mq.TopicPartition{Topic: p.Topic, Partition: p.Partition})
}

// trackProgress sets lags and notes what has moved. It returns the positions that are due for a probe.
func (s *sample) trackProgress(g, before *group) (stuck []*position) {
	s.addUncommitted(g)
	for tp, p := range g.positions {
		part := s.partition(tp)
		if part == nil {
			delete(g.positions, tp)
			continue
		}
		p.End = part.End
		p.stuckSince = s.takenAt // inherit moves this back if the position was already stuck
		if !g.isShareGroup() && max(p.Offset, part.Start) >= 0 && p.End >= 0 {
			p.Lag = jsonInt64(offsetlag.Of(int64(p.Offset), int64(part.Start), int64(p.End)))
		}
		if old := before.positions[tp]; old != nil {
			p.inherit(old, s.takenAt)
		}
		if s.takenAt.Sub(p.movedAt) < stallTime {
			g.progressing[p.Owner] = true // the key nil stands for consumers that are no members
		}
		if part.hasFreshOffsets() && p.needsProbe(s.takenAt) {
			stuck = append(stuck, p)
		}
	}
	return stuck
}

// addUncommitted gives a consumer group a position in every partition of its topics, also where it has neither a commit
// nor a member.
func (s *sample) addUncommitted(g *group) {
	if g.isShareGroup() {
		return
	}
	topics := map[string]*topic{}
	for tp := range g.positions {
		if t := s.topics[tp.Topic]; t != nil {
			topics[t.Name] = t
		}
	}
	for _, t := range topics {
		for _, p := range t.partitionList {
			g.ensurePosition(t.Name, p.Partition)
		}
	}
}

// needsProbe reports whether a position has been stuck, and not probed, for stallTime. Without an owner a position is
// expected to stand still, so it is probed only if its lag may be all markers.
func (p *position) needsProbe(now time.Time) bool {
	if p.Owner == nil && p.Lag > markersMax {
		return false
	}
	return now.Sub(p.stuckSince) >= stallTime && now.Sub(p.lastProbe.probedAt) >= stallTime
}

// inherit carries a position's history over from the previous sample. The stall timer starts again if the group has
// made progress, if the partition has gained or lost its owner, or if records have followed a lag of only markers.
func (p *position) inherit(old *position, now time.Time) {
	p.movedAt = old.movedAt
	if old.Offset != p.Offset {
		p.movedAt = now
		return
	}

	stillLags := old.Lag > 0 && p.Lag >= old.Lag
	sameOwnership := (old.Owner == nil) == (p.Owner == nil)
	grewAfterMarkers := old.lastProbe.onlyMarkers && old.End != p.End
	if stillLags && sameOwnership && !grewAfterMarkers {
		p.stuckSince = old.stuckSince
		p.lastProbe = old.lastProbe
	}
}

// probe looks for the first record that is not aborted at or after a position, and sets p.lastProbe.
func (s *sample) probe(ctx context.Context, client *mq.Client, p *position) {
	part := s.partitionOf(p)
	next := probeResult{probedAt: s.takenAt}
	scan := scanner{client: client, fetchBytes: 4 << 10, bytesLeft: 64 << 10}
	reached, _ := scan.read(ctx, part, int64(max(p.Offset, part.Start)), func(r *fetchedRecord) bool {
		if r.transaction == aborted {
			return true
		}
		next.behindOpenTransaction = r.transaction == undecided
		if r.Timestamp > 0 {
			next.writtenAt = time.UnixMilli(r.Timestamp)
		}
		return false
	})
	next.onlyMarkers = reached >= int64(part.End)
	p.lastProbe = next
}

// diagnose sums a group's lags by topic and in total, and sets the stalls.
func (s *sample) diagnose(g, before *group) {
	groupStall := g.wholeGroupStall()
	g.Stall = groupStall
	g.Members = len(g.members)

	positions := slices.SortedFunc(maps.Values(g.positions), func(a, b *position) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	for _, p := range positions {
		inTopic := g.byTopic[p.Topic]
		if inTopic == nil {
			inTopic = &groupProgress{Name: g.Name, Type: g.Type, Members: g.Members, Lag: unknown, Stall: groupStall}
			g.byTopic[p.Topic] = inTopic
			g.Topics = append(g.Topics, p.Topic)
			s.topics[p.Topic].Readers = append(s.topics[p.Topic].Readers, inTopic)
		}
		if groupStall == nil {
			p.Stall = s.partitionStall(g, p)
		}
		inTopic.Lag = inTopic.Lag.plus(p.Lag)
		inTopic.Stall = cmp.Or(inTopic.Stall, p.Stall)
		inTopic.Checking = inTopic.Checking || g.isUndecided(p)
		g.Checking = g.Checking || inTopic.Checking
		g.Lag = g.Lag.plus(p.Lag)
		g.Stall = cmp.Or(g.Stall, p.Stall)
	}

	for _, p := range positions {
		if p.End == unknown { // the sums lack a part
			g.Lag = unknown
			g.byTopic[p.Topic].Lag = unknown
		}
	}

	// Lags is the history of Lag over the samples.
	g.Lags = before.Lags.appended(float64(max(g.Lag, 0)))
	for name, inTopic := range g.byTopic {
		if old := before.byTopic[name]; old != nil {
			inTopic.Lags = old.Lags
		}
		inTopic.Lags = inTopic.Lags.appended(float64(max(inTopic.Lag, 0)))
	}
}

// isUndecided reports whether records wait at a position that the console has neither seen move, nor probed.
func (g *group) isUndecided(p *position) bool {
	return p.Lag > 0 && p.movedAt.IsZero() && p.lastProbe.probedAt.IsZero() && !g.progressing[p.Owner]
}

// wholeGroupStall returns what blocks the whole group, or nil.
func (g *group) wholeGroupStall() *stall {
	if g.readErr != nil {
		return stalled("no response", "The coordinator is unavailable (%s). These are the last figures known.", errorText(g.readErr))
	}
	if g.Queue != nil && g.Queue.paused {
		return stalled("paused", "The queue delivers nothing until it is resumed.")
	}

	switch g.State {
	case "PreparingRebalance":
		return stalled("rebalancing", "The coordinator waits for all members to rejoin. A member that is busy or dead blocks the others.")
	case "CompletingRebalance", "Assigning":
		return stalled("rebalancing", "The members wait for their new partitions.")
	case "Reconciling":
		return stalled("rebalancing", "Partitions move between members. Each waits until its former owner has released it.")
	}
	return nil
}

// partitionStall returns what blocks a group in one partition, or nil.
func (s *sample) partitionStall(g *group, p *position) *stall {
	part := s.partitionOf(p)
	stuckFor := s.takenAt.Sub(p.stuckSince)
	nonMembersCommit := g.progressing[nil] && !g.isShareGroup() // consumers that assign partitions themselves
	switch {
	case part.Leader < 0:
		return stalled("no leader", "Partition %d of %s has no leader.", p.Partition, p.Topic)
	case p.Lag <= 0, p.lastProbe.onlyMarkers:
		return nil
	case p.Owner == nil && nonMembersCommit:
		return nil
	case g.State == "Empty":
		return stalled("no member", "Records wait, and the group has no member.")
	case p.Owner == nil && len(g.members) > 0:
		return stalled("not assigned", "No member has partition %d of %s.", p.Partition, p.Topic)
	}
	if why := p.queueStall(stuckFor); why != nil {
		return why
	}
	if p.lastProbe.probedAt.IsZero() || p.Owner == nil {
		return nil
	}
	return s.memberStall(g, p, stuckFor)
}

// memberStall explains why a member does not advance in a partition that it owns and that has been probed. It returns
// nil while the member may just be busy with its other partitions.
func (s *sample) memberStall(g *group, p *position, stuckFor time.Duration) *stall {
	switch {
	case p.lastProbe.behindOpenTransaction:
		return stalled("open transaction", "In partition %d a transaction is open. Readers of committed records wait until it ends.", p.Partition)
	case g.isShareGroup() && g.Queue.limitsKeys():
		return stalled("key limit", "Offset %d of partition %d has been unfinished for %s or more, and the queue limits its keys. The queue's page says why each message waits.",
			p.Offset, p.Partition, formatDuration(stuckFor))
	case g.isShareGroup():
		return stalled("no progress", "No receiver has finished offset %d of partition %d for %s or more.", p.Offset, p.Partition, formatDuration(stuckFor))
	case g.progressing[p.Owner] && stuckFor < busyStallTime:
		return nil
	case p.Offset < 0:
		return stalled("no progress", "%s on %s has had partition %d for %s or more without a commit: its handler is still running, it does not commit, or it began at the end.",
			cmp.Or(p.Owner.Client, p.Owner.ID), p.Owner.Host, p.Partition, formatDuration(stuckFor))
	case g.progressing[p.Owner]:
		return stalled("no progress", "Partition %d has been at offset %d for %s or more, while its member commits in others.", p.Partition, p.Offset, formatDuration(stuckFor))
	}

	why := stalled("no progress", "%s on %s has not committed past offset %d of partition %d for %s or more: its handler is still running, or it does not commit.",
		cmp.Or(p.Owner.Client, p.Owner.ID), p.Owner.Host, p.Offset, p.Partition, formatDuration(stuckFor))
	if written := p.lastProbe.writtenAt; !written.IsZero() && written.Before(s.takenAt) {
		why.Detail += fmt.Sprintf(" That record is %s old.", formatDuration(s.takenAt.Sub(written)))
	}
	return why
}

// queueStall returns the cause that a share group's message counts show, or nil.
func (p *position) queueStall(stuckFor time.Duration) *stall {
	c := p.Counts
	if c == nil {
		return nil
	}
	switch {
	case c.Locked > 0 && c.LockMillis >= stallTime.Milliseconds():
		why := stalled("lock held", "Member %s has held the lock on offset %d of partition %d for %s.",
			c.LockMember, c.LockOffset, p.Partition, formatDuration(time.Duration(c.LockMillis)*time.Millisecond))
		if c.Blocked > 0 {
			why.Detail += fmt.Sprintf(" Messages that wait behind their key: %d.", c.Blocked)
		}
		return why
	case c.Retrying > 0 && (stuckFor >= stallTime || c.RetryMillis >= stallTime.Milliseconds()):
		return stalled("retry pending", "In partition %d a message has failed or was in flight during crashes, and will be redelivered in %s.", p.Partition, formatDuration(time.Duration(c.RetryMillis)*time.Millisecond))
	case c.Dying > 0 && stuckFor >= stallTime: // Dying counts messages whose dead letter is not written yet
		return stalled("dead letters stuck", "The leader of partition %d cannot write dead letters. Its log says why.", p.Partition)
	}
	return nil
}

// formatDuration writes a duration as the function age in assets/format.js does. It rounds down.
func formatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%d s", max(d, 0)/time.Second)
	case d < 5*time.Minute:
		return inTwoUnits(d, time.Minute, "min", time.Second, "s")
	case d < 2*time.Hour:
		return fmt.Sprintf("%d min", d/time.Minute)
	case d < 2*day:
		return inTwoUnits(d, time.Hour, "h", time.Minute, "min")
	}
	return inTwoUnits(d, day, "days", time.Hour, "h")
}

func inTwoUnits(d, large time.Duration, largeName string, small time.Duration, smallName string) string {
	text := fmt.Sprintf("%d %s", d/large, largeName)
	if rest := d % large / small; rest > 0 {
		text += fmt.Sprintf(" %d %s", rest, smallName)
	}
	return text
}
