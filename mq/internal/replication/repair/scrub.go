package repair

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// Damage in records that nobody reads would stay unnoticed until the other replicas are damaged too. So the scrub reads
// each data directory in passes, at log.scrub.bytes.per.second. A pass saves its position, and continues there after a
// restart.

const (
	// ScrubDelay is how long after the broker's start the first pass begins, or an unfinished one goes on.
	ScrubDelay = 5 * time.Second
	// scrubPieceBytes is how much of a log is verified at a time.
	scrubPieceBytes = 1 << 20
	// scrubVisitBytes is charged for each replica in addition to its records, for the cost of opening its files.
	scrubVisitBytes = 16 << 10
	// scrubSavePeriod is how often a pass records its position. A restart repeats that much of it at most.
	scrubSavePeriod = 10 * time.Second
	// scrubPauseMin is the shortest pause. Shorter ones are added up until they reach it.
	scrubPauseMin = 100 * time.Millisecond
)

// Scrub runs the passes of a directory, until ctx ends or the directory fails. replicas returns the broker's open
// replicas in a new slice, and saveWatermarks writes the directory's file of high watermarks.
func (r *Repairer) Scrub(ctx context.Context, d *logdir.Dir, replicas func() []*Replica, saveWatermarks func(*logdir.Dir) error) {
	s := &scrubber{ctx: r.ctx, log: r.log, dir: d, bytesPerSecond: r.cfg.Broker.LogScrubBytesPerSecond, replicas: replicas, saveWatermarks: saveWatermarks}
	for pause := ScrubDelay; retry.Sleep(ctx, pause) == nil && d.Failure() == nil; {
		if r.cfg.Session() == nil { // the replicas may not be open yet
			pause = ScrubDelay
			continue
		}

		pause = r.cfg.Broker.LogScrubInterval
		err := s.pass(func(p *Replica, from int64) { r.scrubReplica(s, p, from) })
		if err == nil {
			r.scrubPasses.Add(1)
		}
	}
}

// scrubReplica verifies a log from an offset to where it ends now.
func (r *Repairer) scrubReplica(s *scrubber, p *Replica, from int64) {
	knownDamage, copying := r.table.of(p.Key)
	hasFiles, packed := p.Log.Integrity.HasFiles()
	// A packed log lives in the journal that small partitions share, which is verified as a whole. A new copy is
	// verified by its repair.
	verifiedElsewhere := (packed && knownDamage == nil) || copying != nil
	if !hasFiles || verifiedElsewhere || p.Condition().Failed {
		return
	}

	err := r.readPaced(s, p, from)
	if errors.Is(err, io.EOF) {
		if knownDamage != nil && from == 0 { // a log that counts as damaged has been read from start to end
			r.clearDamage(p, knownDamage)
		}
		return
	}
	isDamage := r.Report(p, err) // damage begins a repair
	if !isDamage && p.Log.Err() == nil {
		s.warn(err)
	}
}

// readPaced verifies a log piece by piece, at the scrub's rate. It returns io.EOF if it reaches the log's end.
func (r *Repairer) readPaced(s *scrubber, p *Replica, offset int64) error {
	if err := s.Pace(scrubVisitBytes); err != nil {
		return err
	}
	end := p.Log.LEO()
	for {
		s.savePosition(p.Key, offset)
		if offset >= end {
			offset = pastEnd // skip the newer records: producers may be faster than the scrub
		}
		next, read, err := p.Log.Integrity.Scrub(offset, int(min(scrubPieceBytes, s.bytesPerSecond)))
		if err != nil {
			return err
		}
		offset = next
		r.scrubbed.Add(read)
		if err := s.Pace(int(read)); err != nil {
			return err
		}
	}
}

// scrubber keeps the position and the pace of one directory's scrub. It implements packfs.Budget.
type scrubber struct {
	ctx            context.Context
	log            *slog.Logger
	dir            *logdir.Dir
	bytesPerSecond int64
	replicas       func() []*Replica
	saveWatermarks func(*logdir.Dir) error

	owed    time.Duration // the pause that the bytes read so far call for
	savedAt time.Time
}

// pass verifies the small files and the journal, and then calls verify with the replicas in the order of their keys. It
// continues an unfinished pass. It fails only when the context ends or the directory goes offline.
func (s *scrubber) pass(verify func(p *Replica, from int64)) error {
	if s.dir.Vanished() {
		return logdir.ErrVanished
	}

	mustSaveWatermarks, err := s.dir.MendFiles()
	s.warn(err)
	if mustSaveWatermarks {
		s.warn(s.saveWatermarks(s.dir))
	}

	resumeKey, resumeOffset, resumed := s.dir.ScrubPosition()
	if !resumed {
		journalDamage, err := s.dir.Journal().Scrub(s)
		s.warn(err)
		if journalDamage != nil {
			s.log.Error("the journal of small partitions is damaged, and is rewritten from memory", "err", journalDamage)
		}
	}

	all := slices.DeleteFunc(s.replicas(), func(p *Replica) bool { return p.Dir() != s.dir || p.Key.Compare(resumeKey) < 0 })
	slices.SortFunc(all, func(p, q *Replica) int { return p.Key.Compare(q.Key) })
	s.savedAt = time.Now()
	for _, p := range all {
		from := int64(0)
		if p.Key == resumeKey {
			from = resumeOffset
		}
		verify(p, from)
		if s.ctx.Err() != nil || s.dir.Failure() != nil {
			return errors.Join(s.ctx.Err(), s.dir.Failure())
		}
	}

	s.warn(s.dir.EndScrub())
	return s.ctx.Err()
}

// savePosition records where the pass is, once in scrubSavePeriod.
func (s *scrubber) savePosition(key logdir.Key, offset int64) {
	if time.Since(s.savedAt) >= scrubSavePeriod && !s.dir.Full() {
		s.savedAt = time.Now()
		s.warn(s.dir.SaveScrubPosition(key, offset))
	}
}

func (s *scrubber) warn(err error) {
	ending := errors.Is(err, partition.ErrClosed) || s.ctx.Err() != nil || s.dir.Failure() != nil
	if err != nil && !ending {
		s.log.Warn("the scrub has to skip a file", "dir", s.dir.Path(), "err", err)
	}
}

// Reserve refuses the rewrite of a journal that does not fit.
func (s *scrubber) Reserve(bytes int64) error { return s.dir.CheckSpace(bytes) }

// Pace sleeps for as long as the bytes take at the configured rate.
func (s *scrubber) Pace(bytes int) error {
	s.owed += time.Duration(float64(bytes) / float64(s.bytesPerSecond) * float64(time.Second))
	if s.owed < scrubPauseMin {
		return s.ctx.Err()
	}
	pause := s.owed
	s.owed = 0
	return retry.Sleep(s.ctx, pause)
}
