package console

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

const (
	// stallTime is how long a group with members may go without progress: twice Kafka's auto-commit interval.
	stallTime = 10 * time.Second
	// busyStallTime is the same for one partition of a member that makes progress in another.
	busyStallTime = time.Minute
	// markersMax is the largest lag of an unowned partition for which a probe checks whether only transaction markers
	// are left.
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

// nextRecord is what a probe has found at a position that does not move.
type nextRecord struct {
	probed  time.Time // zero: not yet
	written time.Time // zero: not known
	none    bool      // the lag is markers and aborted records
	open    bool      // it is behind the start of an open transaction
}

// judgeGroups computes lags and stalls, and lists the groups as readers of their topics.
func (s *sample) judgeGroups(ctx context.Context, client *mq.Client, before *sample) {
	var still []*position
	for name, g := range s.groups {
		still = append(still, s.follow(g, cmp.Or(before.groups[name], &group{}))...)
	}
	slices.SortFunc(still, func(a, b *position) int { return a.next.probed.Compare(b.next.probed) })
	probing, cancel := context.WithTimeout(ctx, askMax)
	defer cancel()
	for _, p := range firstOf(still, probesMax) {
		s.probe(probing, client, p)
	}
	for _, name := range slices.Sorted(maps.Keys(s.groups)) {
		s.judge(s.groups[name], cmp.Or(before.groups[name], &group{}))
	}
}

func (s *sample) partitionOf(p *position) *partition {
	return s.partition(mq.TopicPartition{Topic: p.Topic, Partition: p.Partition})
}

// follow sets lags and notes what has moved. It returns the positions that are due for a probe.
func (s *sample) follow(g, before *group) (still []*position) {
	for tp, p := range g.positions {
		part := s.partition(tp)
		if part == nil {
			delete(g.positions, tp)
			continue
		}
		if p.End, p.since = part.End, s.at; !g.shares() && p.Offset >= 0 && p.End >= 0 {
			p.Lag = max(p.End-max(p.Offset, part.Start), 0)
		}
		if old := before.positions[tp]; old != nil {
			p.inherit(old, s.at)
		}
		if s.at.Sub(p.moved) < stallTime {
			g.busy[p.Owner] = true
		}
		worthProbing := p.Owner != nil || p.Lag <= markersMax
		probeDue := s.at.Sub(p.since) >= stallTime && s.at.Sub(p.next.probed) >= stallTime
		if worthProbing && part.measured() && probeDue {
			still = append(still, p)
		}
	}
	return still
}

// inherit keeps the stall timer running, unless there is progress, the owner changed, or records followed the markers.
func (p *position) inherit(old *position, now time.Time) {
	p.moved = old.moved
	if old.Offset != p.Offset {
		p.moved = now
		return
	}

	stillLags := old.Lag > 0 && p.Lag >= old.Lag
	sameOwnership := (old.Owner == nil) == (p.Owner == nil)
	probeValid := !old.next.none || old.End == p.End
	if stillLags && sameOwnership && probeValid {
		p.since, p.next = old.since, old.next
	}
}

func (s *sample) probe(ctx context.Context, client *mq.Client, p *position) {
	part, next := s.partitionOf(p), nextRecord{probed: s.at}
	scan := scanner{client: client, fetchBytes: 4 << 10, budget: 64 << 10}
	reached, _ := scan.read(ctx, part, int64(max(p.Offset, part.Start)), func(r *found) bool {
		if r.transaction == aborted {
			return true
		}
		next.open = r.transaction == undecided
		if r.Timestamp > 0 {
			next.written = time.UnixMilli(r.Timestamp)
		}
		return false
	})
	next.none = reached >= int64(part.End)
	p.next = next
}

func (s *sample) judge(g, before *group) {
	g.Members, g.Stall = len(g.members), g.stall()
	for _, p := range slices.SortedFunc(maps.Values(g.positions), func(a, b *position) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	}) {
		r := g.byTopic[p.Topic]
		if r == nil {
			r = &reader{Name: g.Name, Type: g.Type, Members: g.Members, Lag: unknown, Stall: g.stall()}
			g.byTopic[p.Topic], g.Topics = r, append(g.Topics, p.Topic)
			s.topics[p.Topic].Readers = append(s.topics[p.Topic].Readers, r)
		}
		if g.stall() == nil {
			p.Stall = s.stallAt(g, p)
		}
		r.Lag, r.Stall = r.Lag.plus(p.Lag), cmp.Or(r.Stall, p.Stall)
		g.Lag, g.Stall = g.Lag.plus(p.Lag), cmp.Or(g.Stall, p.Stall)
	}

	g.Lags = before.Lags.with(float64(max(g.Lag, 0)))
	for name, r := range g.byTopic {
		r.Lags = cmp.Or(before.byTopic[name], r).Lags.with(float64(max(r.Lag, 0)))
	}
}

// stall returns what blocks the whole group, or nil.
func (g *group) stall() *stall {
	if g.err != nil {
		return stalled("no answer", "The coordinator tells nothing (%s). These are the last figures known.", explain(g.err))
	}
	if g.Queue != nil && g.Queue.paused {
		return stalled("paused", "The queue delivers nothing until it is resumed.")
	}
	switch g.State {
	case "PreparingRebalance":
		return stalled("rebalancing", "The coordinator waits for all members to rejoin. A member that is busy or dead holds up the others.")
	case "CompletingRebalance", "Assigning":
		return stalled("rebalancing", "The members wait for their new partitions.")
	case "Reconciling":
		return stalled("rebalancing", "Partitions move between members. Each waits until its former owner has let go.")
	}
	return nil
}

// stallAt returns what blocks a group in one partition, or nil.
func (s *sample) stallAt(g *group, p *position) *stall {
	part, still := s.partitionOf(p), s.at.Sub(p.since)
	switch {
	case part.Leader < 0:
		return stalled("no leader", "Partition %d of %s has no leader.", p.Partition, p.Topic)
	case p.Lag <= 0, p.next.none, p.Owner == nil && g.busy[nil] && !g.shares():
		return nil
	case g.State == "Empty":
		return stalled("no member", "Records wait, and the group has no member.")
	case p.Owner == nil && len(g.members) > 0:
		return stalled("not assigned", "No member has partition %d of %s.", p.Partition, p.Topic)
	}
	if why := p.queueStall(still); why != nil {
		return why
	}
	switch {
	case p.next.probed.IsZero() || p.Owner == nil:
		return nil
	case p.next.open:
		return stalled("open transaction", "In partition %d a transaction is open. Readers of committed records wait until it ends.", p.Partition)
	case g.shares():
		return stalled("no progress", "No receiver has finished offset %d of partition %d for %s or more.", p.Offset, p.Partition, rounded(still))
	case g.busy[p.Owner] && still < busyStallTime:
		return nil
	case g.busy[p.Owner]:
		return stalled("no progress", "Partition %d has been at offset %d for %s or more, while its member commits in others.", p.Partition, p.Offset, rounded(still))
	}

	why := stalled("no progress", "%s on %s has not committed past offset %d of partition %d for %s or more: its handler is still running, or it does not commit.",
		cmp.Or(p.Owner.Client, p.Owner.ID), p.Owner.Host, p.Offset, p.Partition, rounded(still))
	if written := p.next.written; !written.IsZero() && written.Before(s.at) {
		why.Detail += fmt.Sprintf(" That record is %s old.", rounded(s.at.Sub(written)))
	}
	return why
}

func (p *position) queueStall(still time.Duration) *stall {
	switch c := p.Counts; {
	case c == nil:
	case c.Locked > 0 && c.LockMillis >= stallTime.Milliseconds():
		why := stalled("lock held", "Member %s has held the lock on offset %d of partition %d for %s.",
			c.LockMember, c.LockOffset, p.Partition, rounded(time.Duration(c.LockMillis)*time.Millisecond))
		if c.Blocked > 0 {
			why.Detail += fmt.Sprintf(" Messages that wait behind their key: %d.", c.Blocked)
		}
		return why
	case c.Retrying > 0 && (still >= stallTime || c.RetryMillis >= stallTime.Milliseconds()):
		return stalled("retry pending", "In partition %d a message has failed, and comes again in %s.", p.Partition, rounded(time.Duration(c.RetryMillis)*time.Millisecond))
	case c.Dying > 0 && still >= stallTime:
		return stalled("dead letters stuck", "The leader of partition %d cannot write dead letters. Its log says why.", p.Partition)
	}
	return nil
}

// rounded writes a duration in one unit.
func rounded(d time.Duration) string {
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%d s", max(d, 0)/time.Second)
	case d < 2*time.Hour:
		return fmt.Sprintf("%d min", d/time.Minute)
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h", d/time.Hour)
	}
	return fmt.Sprintf("%d days", d/(24*time.Hour))
}
