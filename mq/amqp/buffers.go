package amqp

import (
	"sync"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
)

// pooledBytes holds the largest frame, or many small ones of a busy connection.
const pooledBytes = frameMax + frame.Overhead

var pooledBuffers = sync.Pool{New: func() any { return new([pooledBytes]byte) }}

// readBuffers implements frame.Buffers. It charges each buffer to the connection's budget for incomplete input.
type readBuffers struct{ intake *exchange.Intake }

// Borrow returns a pooled buffer. While memory is tight it allocates only n bytes, and only if they are needed.
func (b readBuffers) Borrow(n int, needed bool) ([]byte, error) {
	tight := b.intake.Tight()
	if tight && !needed {
		return nil, nil
	}
	if !tight {
		n = pooledBytes
	}
	if err := b.intake.Reserve(n); err != nil {
		return nil, err
	}

	if n == pooledBytes {
		return pooledBuffers.Get().(*[pooledBytes]byte)[:], nil
	}
	return make([]byte, n), nil
}

func (b readBuffers) Return(buffer []byte) {
	b.intake.Release(len(buffer))
	if len(buffer) == pooledBytes {
		pooledBuffers.Put((*[pooledBytes]byte)(buffer))
	}
}
