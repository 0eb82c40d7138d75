package wal

import (
	"cmp"
	"io"

	"github.com/vivarium-go/vivarium/internal/base/sendfile"
)

// The kernel can send a long payload from its segment file to a socket, without a copy in this process. The socket then
// refers to the file's pages, so the log must never overwrite them. This file also tracks which records were appended
// recently, because Reader.AppendHead skips the checksums of such payloads.

// Extent is the tail of a payload that [Reader.AppendHead] has left in its segment file. It holds no open file and
// needs no closing. The zero value is empty.
type Extent struct {
	l      *Log
	seg    *segment
	off, n int64
}

// Len returns the extent's length in bytes.
func (e Extent) Len() int { return int(e.n) }

// WriteTo writes the extent to w, by sendfile(2) if w is a *net.TCPConn. It verifies no checksum, so call it soon after
// AppendHead. It writes nothing and returns ErrGone if the segment has since been removed, replaced or truncated, and
// ErrClosed if the log was closed. The segment's file is never recycled afterwards.
func (e Extent) WriteTo(w io.Writer) (int64, error) {
	if e.n == 0 {
		return 0, nil
	}
	if err := e.markSent(); err != nil {
		return 0, err
	}

	files := &e.l.flusher.files
	f, err := files.pin(&e.seg.file, openExisting)
	if err != nil {
		return 0, cmp.Or(e.markSent(), err) // ErrGone or ErrClosed explains the failure better
	}
	defer files.unpin(&e.seg.file)
	if err := e.markSent(); err != nil { // the file may have been recycled before it was opened
		return 0, err
	}

	sent := sendfile.Send(w, sendfile.Of(f), e.off, e.n)
	if sent == e.n {
		return sent, nil
	}
	n, err := io.CopyN(w, io.NewSectionReader(f, e.off+sent, e.n-sent), e.n-sent)
	return sent + n, err
}

// markSent keeps the extent's file from being recycled (reused for a new segment) or shortened. It fails if the log no
// longer has the extent, and WriteTo repeats the call only for that check.
func (e Extent) markSent() error {
	e.l.mu.Lock()
	defer e.l.mu.Unlock()
	switch {
	case e.l.closed:
		return ErrClosed
	case e.seg.dropped || e.off+e.n > e.seg.end:
		return ErrGone
	}
	e.seg.sentByKernel = true
	return nil
}

// recentMillis is how long after an append, at most, AppendHead trusts the page cache to hold its bytes.
const recentMillis = 30_000

// recentAppends holds two samples of the appends to a segment, the older sample first. A sample says that the records
// from a file offset on were appended at the given time or later.
type recentAppends [2]struct{ from, at int64 }

// note takes a sample of an append at the offset from, unless the newest sample is younger than half of recentMillis.
func (r *recentAppends) note(from, now int64) {
	if age := now - r[1].at; age >= recentMillis/2 || age < 0 {
		r[0] = r[1]
		r[1].from = from
		r[1].at = now
	}
}

// appendedRecently reports whether the record at off was appended within recentMillis, and the log has not failed.
func (l *Log) appendedRecently(s *segment, off int64) bool {
	now := l.now()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, sample := range s.recentAppends {
		fresh := now >= sample.at && now-sample.at < recentMillis
		if sample.from > 0 && off >= sample.from && fresh { // from is 0 in a sample that was never taken
			return l.poisonErr == nil
		}
	}
	return false
}
