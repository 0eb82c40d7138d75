package queuehost

import (
	"maps"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A job may send its successor and finish between two searches of a cancellation, so a search that finds nothing proves
// nothing. The client is done only after a pass in which no selected record has arrived, finished or not. This file
// looks for such records.
//
// A finished record may already have left the log. The leader then reports that it cannot tell. It also deletes nothing
// for a while, or a slow client would never get a result from a busy queue.

// cancellationPause is how long a log keeps its finished records for a cancellation that has missed some.
const cancellationPause = 45 * time.Second

// noteArrivals sets HasArrived and MayHaveArrived in the task's result, for the records of l that follow the client's
// last pass. since is empty in the first pass, and lacks a partition that has been added since.
func (t *task) noteArrivals(l *ledPartition, since queueadmin.ByPartition[int64]) {
	if len(since) == 0 {
		return
	}
	from := since[t.topic][t.Index]
	readTo := max(from, l.start)
	found := false
	l.scan(readTo, time.Now().Add(changeTime), func(pg *share.Page) bool {
		records := pg.Since(readTo)
		for i := 0; i < len(records) && !found; i++ {
			found = t.q.Selects(&records[i])
		}
		readTo = pg.To
		return !found
	})
	t.part.HasArrived = found || readTo < l.end
	if t.part.HasArrived {
		return
	}

	start := logStart(l.log, l.epoch) // after the scan, which steps over deleted records
	hasLostTail := from > l.highWatermark
	t.part.MayHaveArrived = start.Code != kerr.None || start.Offset > from || hasLostTail || t.s.removals.thinnedBelow(t.Part) > from
	if start.Offset > from {
		t.s.removals.pause(t.Part)
	}
}

// noteThinning notes that a log is about to lose finished records from its middle.
func (s *Service) noteThinning(part share.Part) {
	if log := s.cfg.Logs.Replica(part.Topic, part.Index); log != nil {
		s.removals.update(part, func(r *removals) { r.thinnedBelow = logEnd(log, anyEpoch).Offset })
	}
}

// removalTable has the removals of the broker's logs in the last hour. The zero value is empty.
type removalTable struct {
	mu     sync.Mutex
	byPart map[share.Part]removals
}

type removals struct {
	thinnedBelow int64 // the log's end at its last thinning
	changedAt    time.Time
	pausedUntil  time.Time // the sweeper deletes no finished records before this time
}

func (t *removalTable) update(part share.Part, change func(*removals)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byPart == nil {
		t.byPart = map[share.Part]removals{}
	}
	r, isListed := t.byPart[part]
	if !isListed {
		maps.DeleteFunc(t.byPart, func(_ share.Part, old removals) bool { return time.Since(old.changedAt) > time.Hour })
	}
	r.changedAt = time.Now()
	change(&r)
	t.byPart[part] = r
}

func (t *removalTable) of(part share.Part) removals {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byPart[part]
}

func (t *removalTable) thinnedBelow(part share.Part) int64 { return t.of(part).thinnedBelow }

func (t *removalTable) isPaused(part share.Part) bool {
	return time.Now().Before(t.of(part).pausedUntil)
}

// pause begins a pause, unless the last one has ended less than its length ago. So no requests can stop the deletions
// for good.
func (t *removalTable) pause(part share.Part) {
	t.update(part, func(r *removals) {
		if now := time.Now(); now.After(r.pausedUntil.Add(cancellationPause)) {
			r.pausedUntil = now.Add(cancellationPause)
		}
	})
}
