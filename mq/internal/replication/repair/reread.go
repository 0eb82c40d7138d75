package repair

import (
	"errors"
	"io"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/syserr"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
)

// A damaged replica is normally replaced by a copy of another. The last replica in sync has no such source, but an I/O
// error may pass. So the Repairer reads that whole log again from time to time, and clears the damage if that succeeds.

// rereadPauseMax bounds the pause between two attempts to read a log again. It begins at repairRetry, and doubles.
const rereadPauseMax = time.Hour

// rereadProgress is the progress of another attempt to read a log after an I/O error.
type rereadProgress struct {
	attempts    int // how many have been scheduled
	notBefore   time.Time
	offset, end int64 // the attempt has read up to offset, of a log that ended at end when the attempt began
}

// scheduleNext schedules the next attempt, from the beginning.
func (r *rereadProgress) scheduleNext() {
	r.attempts++
	pause := retry.Backoff{First: repairRetry, Max: rereadPauseMax}.Delay(r.attempts)
	r.notBefore = time.Now().Add(pause)
	r.offset = 0
}

// reread finds out whether the last replica in sync can be read again after an I/O error. It reports whether it has
// more to read at once.
func (r *Repairer) reread(img *metadata.Image, d *damage) (more bool) {
	progress := &d.reread
	if !syserr.IO.InText(d.cause.Error()) { // after a restart the cause is known only as text
		return false
	}

	_, assignment := r.assigned(img, d.key)
	p := r.cfg.Find(d.key)
	if progress.attempts == 0 {
		progress.scheduleNext()
	}
	lastCopy := assignment != nil && p != nil && r.isLastCopy(assignment)
	if !lastCopy || p.Condition().Failed || time.Now().Before(progress.notBefore) {
		return false
	}

	done, err := progress.step(p)
	if err != nil {
		progress.scheduleNext()
		return false
	}
	if !done {
		return true
	}
	progress.scheduleNext() // in case the damage cannot be cleared
	r.clearDamage(p, d)
	return false
}

// step reads about repairStepBytes more of the log, and reports whether the whole log has been read.
func (r *rereadProgress) step(p *Replica) (done bool, err error) {
	if r.offset == 0 {
		r.end = p.Log.LEO()
	}
	for read := int64(0); read < repairStepBytes; {
		if r.offset >= r.end {
			// Skip the newer records, or fast producers would keep this going.
			r.offset = pastEnd // beyond any log's end, where Scrub checks the log's small files and returns io.EOF
		}
		next, n, err := p.Log.Integrity.Scrub(r.offset, scrubPieceBytes)
		if errors.Is(err, io.EOF) {
			return true, nil
		}
		if err != nil {
			return false, err
		}
		r.offset = next
		read += max(n, 1) // the loop must end even if Scrub reads no bytes
	}
	return false, nil
}
