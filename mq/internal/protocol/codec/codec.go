package codec

import (
	"errors"
	"fmt"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// DefaultLimit is the largest decompressed section, in bytes, that a limit of 0
// allows.
const DefaultLimit = 64 << 20

var (
	// ErrTooLarge is returned when the result would exceed the limit.
	ErrTooLarge = errors.New("codec: decompressed size exceeds the limit")
	// ErrCorrupt is wrapped by errors about bytes that the codec cannot read.
	ErrCorrupt = errors.New("codec: corrupt")
	// ErrUnknown is returned for codec numbers that the protocol does not define.
	ErrUnknown = errors.New("codec: unknown codec")
)

// Compress appends to dst src compressed with c and returns the extended slice.
// level is the codec's own: 1-9 for gzip, 1-12 for lz4, 1-22 for zstd; 0 means
// the codec's default, values out of range are clamped; snappy has none. None
// copies. dst and src must not overlap.
func Compress(dst, src []byte, c batch.Codec, level int) ([]byte, error) {
	switch c {
	case batch.None:
		return append(dst, src...), nil
	case batch.Gzip:
		return compressGzip(dst, src, level)
	case batch.Snappy:
		return compressXerial(dst, src), nil
	case batch.LZ4:
		return compressLZ4(dst, src, level)
	case batch.Zstd:
		return compressZstd(dst, src, level)
	}
	return dst, fmt.Errorf("%w %d", ErrUnknown, int8(c))
}

// Decompress appends to dst the result of decompressing src with c, and returns the extended slice. limit bounds the
// appended bytes; 0 means DefaultLimit. It returns ErrTooLarge beyond the limit, and an error wrapping ErrCorrupt for
// bytes that are not of the codec; dst is then returned as it was. None copies. dst and src must not overlap.
//
// The compression ratio is not limited, since a producer may write a batch of zeros.
func Decompress(dst, src []byte, c batch.Codec, limit int) ([]byte, error) {
	return decompressLimited(dst, src, c, limit, anyForm)
}

// decompressLimited implements Decompress and DecompressPortable. They differ in strict: the portable one also refuses
// the forms of gzip and snappy that Kafka's Java client cannot read.
func decompressLimited(dst, src []byte, c batch.Codec, limit int, strict strictness) ([]byte, error) {
	if limit <= 0 {
		limit = DefaultLimit
	}
	out, err := decompress(dst, src, c, limit, strict)
	if err != nil {
		return dst, err
	}
	return out, nil
}

func decompress(dst, src []byte, c batch.Codec, limit int, strict strictness) ([]byte, error) {
	switch c {
	case batch.None:
		if len(src) > limit {
			return dst, ErrTooLarge
		}
		return append(dst, src...), nil
	case batch.Gzip:
		return decompressGzip(dst, src, limit, strict)
	case batch.Snappy:
		return decompressSnappy(dst, src, limit, strict)
	case batch.LZ4:
		return decompressLZ4(dst, src, limit)
	case batch.Zstd:
		return decompressZstd(dst, src, limit)
	}
	return dst, fmt.Errorf("%w %d", ErrUnknown, int8(c))
}

func corrupt(c batch.Codec, err error) error {
	return fmt.Errorf("%w %s data: %w", ErrCorrupt, c, err)
}

// The batches of one request may inflate to RequestBytes plus RequestRatio times their compressed size. Producers put
// at most 100 MiB of records into a request by default.
const (
	RequestBytes = 128 << 20
	RequestRatio = 8
)

// ErrBudget is returned for a batch that was not looked at, because earlier ones have used up the request's budget.
var ErrBudget = errors.New("codec: the request's other batches have inflated to more than 128 MiB; send this one again")

// Budget bounds the work that the batches of one request cause together. The zero value is a whole budget; a nil Budget
// has no bound. It is safe for concurrent use, and decompresses one batch at a time.
type Budget struct {
	mu    sync.Mutex
	spent int64 // decompressed bytes, minus RequestRatio times the compressed bytes
}

// Decompress is DecompressPortable with DefaultLimit, unless the budget is used up. The batch that uses it up is still
// read whole, so that every request makes progress.
func (b *Budget) Decompress(dst, src []byte, c batch.Codec) ([]byte, error) {
	if b == nil {
		return DecompressPortable(dst, src, c, 0)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.spent >= RequestBytes {
		return dst, ErrBudget
	}
	out, err := DecompressPortable(dst, src, c, 0)
	inflated := len(out) - len(dst)
	if err != nil {
		inflated = DefaultLimit // the fault may have been at the very end
	}
	b.spent += int64(inflated) - RequestRatio*int64(len(src))
	return out, err
}
