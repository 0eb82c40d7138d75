package replicahost

import (
	"context"
	"errors"
	"io"
	"math"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

const (
	// ScrubDelay is how long after the broker's start the first pass begins, or an unfinished one goes on.
	ScrubDelay = 5 * time.Second
	// scrubPieceBytes is how much of a log is verified at a time.
	scrubPieceBytes = 1 << 20
	// scrubVisitBytes is what a replica counts for beyond its records: its files have to be opened.
	scrubVisitBytes = 16 << 10
	// scrubSavePeriod is how often a pass records its position. A restart repeats that much of it at most.
	scrubSavePeriod = 10 * time.Second
	// scrubPauseMin is the shortest pause; less is owed until it adds up.
	scrubPauseMin = 100 * time.Millisecond
)

// scrubber reads one data directory in passes, at log.scrub.bytes.per.second. It implements packfs.Budget.
type scrubber struct {
	h       *Host
	dir     *logdir.Dir
	owed    time.Duration // the pause that the bytes read so far call for
	savedAt time.Time
}

// scrub runs the passes of a directory, until ctx ends or the directory fails.
func (h *Host) scrub(ctx context.Context, d *logdir.Dir) {
	s := scrubber{h: h, dir: d}
	for pause := ScrubDelay; retry.Sleep(ctx, pause) == nil && d.Failure() == nil; {
		if session := h.view.Session(); session == nil || session.Incarnation() < 0 { // the replicas may not be open yet
			pause = ScrubDelay
		} else {
			pause = h.cfg.LogScrubInterval
			if s.pass() == nil {
				h.repairs.scrubPasses.Add(1)
			}
		}
	}
}

// pass verifies the small files and the journal, and then the replicas in the order of their keys, from where an
// unfinished pass had got to. It fails only when the host ends or the directory goes offline.
func (s *scrubber) pass() error {
	if s.dir.Vanished() {
		return logdir.ErrVanished
	}
	saveWatermarks, err := s.dir.MendFiles()
	s.warn(err)
	if saveWatermarks {
		s.warn(s.h.saveWatermarksOf(s.dir))
	}
	at, offset, resumed := s.dir.ScrubPosition()
	if !resumed {
		mended, err := s.dir.Journal().Scrub(s)
		s.warn(err)
		if mended != nil {
			s.h.log.Error("the journal of small partitions is damaged, and is written anew from memory", "err", mended)
		}
	}
	all := slices.DeleteFunc(s.h.All(), func(p *Replica) bool { return p.dir.Load() != s.dir || p.key.Compare(at) < 0 })
	slices.SortFunc(all, func(p, q *Replica) int { return p.key.Compare(q.key) })
	s.savedAt = time.Now()
	for _, p := range all {
		if p.key != at {
			offset = 0
		}
		s.replica(p, offset)
		if s.h.ctx.Err() != nil || s.dir.Failure() != nil {
			return errors.Join(s.h.ctx.Err(), s.dir.Failure())
		}
	}
	s.warn(s.dir.EndScrub())
	return s.h.ctx.Err()
}

// replica verifies a log from an offset to where it ends now.
func (s *scrubber) replica(p *Replica, from int64) {
	known, copying := s.h.repairs.of(p.key)
	if has, packed := p.log.HasFiles(); !has || (packed && known == nil) || copying != nil || p.failed() {
		return // the journal is verified as a whole, and a new copy by its repair
	}
	err := s.Pace(scrubVisitBytes)
	for offset, end, read := from, p.log.LEO(), int64(0); err == nil; {
		s.savePosition(p.key, offset)
		if offset >= end {
			offset = math.MaxInt64 // producers may be faster than the scrub
		}
		if offset, read, err = p.log.Scrub(offset, int(min(scrubPieceBytes, s.h.cfg.LogScrubBytesPerSecond))); err == nil {
			s.h.repairs.scrubbed.Add(read)
			err = s.Pace(int(read))
		}
	}
	switch {
	case errors.Is(err, io.EOF):
		if known != nil && from == 0 {
			p.damageGone(known)
		}
	case !p.reportDamage(err) && p.log.Err() == nil:
		s.warn(err)
	}
}

// damageGone ends the known damage of the last replica in sync, whose files the scrub has found whole: retention has
// deleted the damaged segment, or the disk reads it again. A salvaged log reads whole, and is not.
func (p *Replica) damageGone(d *damage) {
	h := p.host
	if _, mp := h.assigned(h.view.Image(), p.key); mp == nil || !h.isLastCopy(mp) || p.salvaged.Load() || p.log.ClearDamage() != nil {
		return
	}
	if cause, err := p.log.Damage(); cause != nil || err != nil {
		return
	}
	p.with(func(c *replicastate.Replica) { c.SetDamaged(false) })
	h.endRepair(p.key, d, nil)
	h.log.Info("a replica is no longer damaged", "topic", p.topic, "partition", p.key.Index)
}

// savePosition records where the pass is, once in scrubSavePeriod.
func (s *scrubber) savePosition(key logdir.Key, offset int64) {
	if time.Since(s.savedAt) >= scrubSavePeriod && !s.dir.Full() {
		s.savedAt = time.Now()
		s.warn(s.dir.SaveScrubPosition(key, offset))
	}
}

func (s *scrubber) warn(err error) {
	if err != nil && !errors.Is(err, partition.ErrClosed) && s.h.ctx.Err() == nil && s.dir.Failure() == nil {
		s.h.log.Warn("the scrub has to pass over a file", "dir", s.dir.Path(), "err", err)
	}
}

// Reserve refuses the rewrite of a journal that does not fit.
func (s *scrubber) Reserve(bytes int64) error { return (&eraseBudget{dir: s.dir}).Reserve(bytes) }

// Pace sleeps for as long as the bytes take at the configured rate.
func (s *scrubber) Pace(bytes int) error {
	s.owed += time.Duration(float64(bytes) / float64(s.h.cfg.LogScrubBytesPerSecond) * float64(time.Second))
	if s.owed < scrubPauseMin {
		return s.h.ctx.Err()
	}
	pause := s.owed
	s.owed = 0
	return retry.Sleep(s.h.ctx, pause)
}
