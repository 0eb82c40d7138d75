// Package writeback syncs a long file while it is written.
//
// A disk serves a log's sync only after the bytes that it was given before. A snapshot or a copy that is synced in one
// piece would therefore stall every log on that disk (R32).
package writeback

import "io"

// StepBytes is the most that a Writer leaves unsynced. A disk of 250 MB/s writes that much in 4 ms.
const StepBytes = 1 << 20

// File is what a Writer needs of a vfs.File or an os.File.
type File interface {
	io.WriterAt
	Sync() error
}

// Writer writes to a file, and syncs it after every StepBytes. The last step is durable only after a further sync.
//
// After a failed sync every call returns that error, because a later sync could succeed although the bytes were lost. A
// failed write may be retried. A Writer is for one goroutine at a time.
type Writer struct {
	file          File
	unsyncedBytes int
	syncErr       error
}

// NewWriter returns a Writer for a file, which the caller still has to close.
func NewWriter(file File) *Writer { return &Writer{file: file} }

// NewStream returns an io.Writer that fills a file from its start, through a Writer.
func NewStream(file File) io.Writer { return io.NewOffsetWriter(NewWriter(file), 0) }

// WriteAt implements io.WriterAt.
func (w *Writer) WriteAt(p []byte, off int64) (written int, err error) {
	if w.syncErr != nil {
		return 0, w.syncErr
	}
	for written < len(p) {
		if w.unsyncedBytes == StepBytes {
			if err := w.Sync(); err != nil {
				return written, err
			}
		}

		pieceBytes := min(len(p)-written, StepBytes-w.unsyncedBytes)
		n, err := w.file.WriteAt(p[written:written+pieceBytes], off+int64(written))
		written += n
		w.unsyncedBytes += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// Sync makes all that was written durable.
func (w *Writer) Sync() error {
	if w.syncErr == nil {
		w.syncErr = w.file.Sync()
		w.unsyncedBytes = 0
	}
	return w.syncErr
}
