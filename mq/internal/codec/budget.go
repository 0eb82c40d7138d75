package codec

import (
	"errors"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
)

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
	spent int64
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
