package codec

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"sync"

	"github.com/klauspost/compress/gzip"
	"github.com/pierrec/lz4/v4"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// This file has gzip and LZ4, whose libraries work on streams. Their readers and writers are costly to create, and are
// pooled.

// guessedRatio is the compression ratio by which the output buffer is sized at first.
const guessedRatio = 4

// appender is an io.Writer that appends to a slice.
type appender struct{ b []byte }

func (a *appender) Write(p []byte) (int, error) {
	a.b = append(a.b, p...)
	return len(p), nil
}

// writeAndClose writes src as a compressor's whole stream, and returns the first error.
func writeAndClose(w io.WriteCloser, src []byte) error {
	_, err := w.Write(src)
	return cmp.Or(err, w.Close())
}

// appendAll appends to dst what r yields, at most limit bytes, starting with space
// for hint. Memory grows with what was really produced.
func appendAll(dst []byte, r io.Reader, hint, limit int) ([]byte, error) {
	start := len(dst)
	// One byte more than the limit, so that exceeding it shows.
	dst = grow(dst, min(hint, limit)+1)[:start]
	for {
		n, err := r.Read(dst[len(dst):cap(dst)])
		dst = dst[:len(dst)+n]
		produced := len(dst) - start
		if produced > limit {
			return dst, ErrTooLarge
		}
		if errors.Is(err, io.EOF) {
			return dst, nil
		}
		if err != nil {
			return dst, err
		}
		if len(dst) == cap(dst) {
			// Double the space, up to one byte beyond the limit.
			more := min(max(produced, 4096), limit+1-produced)
			dst = grow(dst, more)[:len(dst)]
		}
	}
}

type gzipReader struct {
	zr  gzip.Reader
	src bytes.Reader
}

type gzipWriter struct {
	zw  *gzip.Writer
	out appender
}

var (
	gzipReaders = sync.Pool{New: func() any { return new(gzipReader) }}
	gzipWriters [gzip.BestCompression + 1]sync.Pool // by level; 0 is the default
)

func compressGzip(dst, src []byte, level int) ([]byte, error) {
	level = min(max(level, 0), gzip.BestCompression)
	w, _ := gzipWriters[level].Get().(*gzipWriter)
	if w == nil {
		zw, err := gzip.NewWriterLevel(nil, cmp.Or(level, gzip.DefaultCompression))
		if err != nil {
			return dst, err
		}
		w = &gzipWriter{zw: zw}
	}

	w.out.b = dst
	w.zw.Reset(&w.out)
	err := writeAndClose(w.zw, src)
	dst = w.out.b
	w.out.b = nil
	gzipWriters[level].Put(w)
	return dst, err
}

// decompressGzip reads concatenated gzip streams, which RFC 1952 calls members. With anyForm the library reads them all
// in one pass of the loop. portableOnly refuses what other Kafka clients cannot read, so each pass then reads one
// member, to detect an empty one.
func decompressGzip(dst, src []byte, limit int, strict strictness) ([]byte, error) {
	r := gzipReaders.Get().(*gzipReader)
	defer func() {
		r.src.Reset(nil)
		gzipReaders.Put(r)
	}()

	r.src.Reset(src)
	start := len(dst)
	hint := guessedRatio * len(src)
	for {
		if err := r.zr.Reset(&r.src); err != nil {
			return dst, corrupt(batch.Gzip, err)
		}
		r.zr.Multistream(strict == anyForm)
		memberStart := len(dst)
		var err error
		dst, err = appendAll(dst, &r.zr, hint, limit-(memberStart-start))
		switch {
		case errors.Is(err, ErrTooLarge):
			return dst, err
		case err != nil:
			return dst, corrupt(batch.Gzip, err)
		case r.src.Len() == 0:
			return dst, nil
		case len(dst) == memberStart:
			return dst, corrupt(batch.Gzip, errEmptyMember)
		}
		hint = 0 // the first guess was for all members
	}
}

// errEmptyMember rejects an empty gzip member. Java's reader recurses for each one, so a run of them overflows its
// stack.
var errEmptyMember = errors.New("an empty member before another")

type lz4Reader struct {
	zr  *lz4.Reader
	src bytes.Reader
}

type lz4Writer struct {
	zw  *lz4.Writer
	out appender
}

var (
	lz4Readers = sync.Pool{New: func() any { return &lz4Reader{zr: lz4.NewReader(nil)} }}
	lz4Writers = sync.Pool{New: func() any { return &lz4Writer{zw: lz4.NewWriter(nil)} }}
	// lz4Levels are the library's names for fast (no level) and levels 1 to 9.
	lz4Levels = [...]lz4.CompressionLevel{
		lz4.Fast, lz4.Level1, lz4.Level2, lz4.Level3, lz4.Level4, lz4.Level5, lz4.Level6, lz4.Level7, lz4.Level8, lz4.Level9,
	}
)

func compressLZ4(dst, src []byte, level int) ([]byte, error) {
	w := lz4Writers.Get().(*lz4Writer)
	w.out.b = dst
	w.zw.Reset(&w.out)
	// Blocks of 64 KiB and no checksum of the content, as Java's producer writes.
	err := w.zw.Apply(
		lz4.CompressionLevelOption(lz4Levels[min(max(level, 0), len(lz4Levels)-1)]),
		lz4.BlockSizeOption(lz4.Block64Kb), lz4.ChecksumOption(false), lz4.ConcurrencyOption(1))
	if err != nil {
		return dst, err
	}

	err = writeAndClose(w.zw, src)
	dst = w.out.b
	w.out.b = nil
	lz4Writers.Put(w)
	return dst, err
}

func decompressLZ4(dst, src []byte, limit int) ([]byte, error) {
	r := lz4Readers.Get().(*lz4Reader)
	defer func() {
		r.src.Reset(nil)
		r.zr.Reset(nil)
		lz4Readers.Put(r)
	}()
	r.src.Reset(src)
	r.zr.Reset(&r.src)
	out, err := appendAll(dst, r.zr, guessedRatio*len(src), limit)
	if err != nil && !errors.Is(err, ErrTooLarge) {
		err = corrupt(batch.LZ4, err)
	}
	return out, err
}
