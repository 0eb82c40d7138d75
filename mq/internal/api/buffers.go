package api

import (
	"sync"
)

// Response buffers are pooled by size, so that a heartbeat does not take the large buffer that the next fetch needs.
var (
	smallBuffers = sync.Pool{New: func() any { b := make([]byte, 0, 512); return &b }}
	largeBuffers = sync.Pool{New: func() any { b := make([]byte, 0, largeBufferBytes); return &b }}
)

const (
	// largeBufferBytes is the smallest capacity of a large buffer.
	largeBufferBytes = 64 << 10
	// bufferKeepBytes is the largest buffer that goes back to its pool.
	bufferKeepBytes = 16 << 20
)

// getBuffer takes an empty buffer from smallBuffers or largeBuffers.
func getBuffer(pool *sync.Pool) *[]byte {
	b := pool.Get().(*[]byte)
	*b = (*b)[:0]
	return b
}

// putBuffer returns a buffer to its pool. Tests poison it first, to expose any use after that.
func putBuffer(b *[]byte) {
	if b == nil || cap(*b) > bufferKeepBytes {
		return
	}
	if poisonBuffers {
		full := (*b)[:cap(*b)]
		for i := range full {
			full[i] = 0xdb
		}
	}
	if cap(*b) >= largeBufferBytes {
		largeBuffers.Put(b)
		return
	}
	smallBuffers.Put(b)
}

// poisonBuffers is set by this package's tests.
var poisonBuffers bool
