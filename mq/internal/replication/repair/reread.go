package repair

import (
	"errors"
	"io"
	"math"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/syserr"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
)

// rereadPauseMax bounds the pause between two attempts to read a log again. It begins at repairRetry, and doubles.
const rereadPauseMax = time.Hour

// reread is the progress of another attempt to read a log after an I/O error.
type reread struct {
	attempts    int // how many have been scheduled
	notBefore   time.Time
	offset, end int64
}

// later schedules the next attempt, from the beginning.
func (r *reread) later() {
	r.attempts++
	pause := retry.Backoff{First: repairRetry, Max: rereadPauseMax}.Delay(r.attempts)
	r.notBefore = time.Now().Add(pause)
	r.offset = 0
}

// reread finds out whether the last replica in sync can be read again after an I/O error. There is no other replica to
// copy from. It reports whether it has more to read at once.
func (r *Repairer) reread(img *metadata.Image, d *damage) (more bool) {
	s := &d.reread
	if !syserr.IO.InText(d.cause.Error()) { // after a restart the cause is known only as text
		return false
	}

	_, mp := r.assigned(img, d.key)
	p := r.cfg.Find(d.key)
	if s.attempts == 0 {
		s.later()
	}
	lastCopy := mp != nil && p != nil && r.isLastCopy(mp)
	if !lastCopy || p.Condition().Failed || time.Now().Before(s.notBefore) {
		return false
	}

	if s.offset == 0 {
		s.end = p.Log.LEO()
	}
	var err error
	for read, n := int64(0), int64(0); err == nil; read += max(n, 1) {
		if read >= repairStepBytes {
			return true
		}
		if s.offset >= s.end {
			s.offset = math.MaxInt64 // skip the newer records, or fast producers would keep this going
		}
		s.offset, n, err = p.Log.Integrity.Scrub(s.offset, scrubPieceBytes)
	}

	s.later()
	if errors.Is(err, io.EOF) {
		r.clearDamage(p, d)
	}
	return false
}
