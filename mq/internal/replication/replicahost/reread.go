package replicahost

import (
	"errors"
	"io"
	"math"
	"strings"
	"syscall"
	"time"
)

// rereadPauseMax bounds the pause between two attempts to read a log again. It begins at repairRetry, and doubles.
const rereadPauseMax = time.Hour

// reread is the progress of reading a log again that the disk has failed to read.
type reread struct {
	pause       time.Duration
	notBefore   time.Time
	offset, end int64
}

// later schedules the next attempt, from the beginning.
func (r *reread) later() {
	r.pause = min(max(2*r.pause, repairRetry), rereadPauseMax)
	r.notBefore, r.offset = time.Now().Add(r.pause), 0
}

// reread finds out whether the read error of the last replica in sync has passed, since no repair can end that damage.
// It reports whether it has more to read at once.
func (r *repairRound) reread(d *damage) (more bool) {
	h, s := r.h, &d.reread
	if !strings.Contains(d.cause.Error(), syscall.EIO.Error()) { // after a restart the mark has the cause only as text
		return false
	}
	_, mp := h.assigned(r.img, d.key)
	p := h.ByKey(d.key)
	if s.pause == 0 {
		s.later()
	}
	if mp == nil || p == nil || !h.isLastCopy(mp) || p.failed() || time.Now().Before(s.notBefore) {
		return false
	}
	if s.offset == 0 {
		s.end = p.log.LEO()
	}
	var err error
	for read, n := int64(0), int64(0); err == nil; read += max(n, 1) {
		if read >= repairStepBytes {
			return true
		}
		if s.offset >= s.end {
			s.offset = math.MaxInt64 // producers may be faster
		}
		s.offset, n, err = p.log.Scrub(s.offset, scrubPieceBytes)
	}
	s.later()
	if errors.Is(err, io.EOF) {
		p.damageGone(d)
	}
	return false
}
