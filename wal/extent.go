package wal

import (
	"io"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/sendfile"
)

// Extent is the end of a payload that [Reader.AppendHead] has left in its
// file. It holds no file and needs no closing. The zero value is empty.
type Extent struct {
	l      *Log
	seg    *segment
	off, n int64
}

// Len is its length in bytes.
func (e Extent) Len() int { return int(e.n) }

// WriteTo writes the bytes, to a *net.TCPConn by sendfile(2). It does not check
// them, so it is to be called soon. It writes nothing and returns ErrGone if their
// segment was removed, replaced or cut since, ErrClosed if the log was closed. The
// segment's file is never recycled afterwards.
func (e Extent) WriteTo(w io.Writer) (int64, error) {
	if e.n == 0 {
		return 0, nil
	}
	if err := e.lend(); err != nil {
		return 0, err
	}
	files := &e.l.flusher.files
	f, err := files.pin(&e.seg.file, 0)
	if err == nil {
		defer files.unpin(&e.seg.file)
	}
	if gone := e.lend(); gone != nil { // the name may have been another file's when it was opened
		return 0, gone
	}
	if err != nil {
		return 0, err
	}
	sent := sendfile.Send(w, sendfile.Of(f), e.off, e.n)
	if sent == e.n {
		return sent, nil
	}
	n, err := io.CopyN(w, io.NewSectionReader(f, e.off+sent, e.n-sent), e.n-sent)
	return sent + n, err
}

// lend keeps the bytes from being overwritten, if the log still has them.
func (e Extent) lend() error {
	e.l.mu.Lock()
	defer e.l.mu.Unlock()
	switch {
	case e.l.closed:
		return ErrClosed
	case e.seg.dropped || e.off+e.n > e.seg.end:
		return ErrGone
	}
	e.seg.lent = true
	return nil
}

// recentMillis is for how long at most AppendHead trusts the page cache with an append.
const recentMillis = 30_000

// recent has two places of a segment from which on this process has appended, and when it
// began there, the older one first.
type recent [2]struct{ from, at int64 }

func (r *recent) note(from, now int64) {
	if age := now - r[1].at; age >= recentMillis/2 || age < 0 {
		r[0] = r[1]
		r[1].from, r[1].at = from, now
	}
}

// appendedRecently reports whether the record at a place was, by a log that has not failed.
func (l *Log) appendedRecently(s *segment, at int64) bool {
	now := time.Now().UnixMilli()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range s.recent {
		if r.from > 0 && at >= r.from && now >= r.at && now-r.at < recentMillis {
			return l.err == nil
		}
	}
	return false
}
