package zkcli

import (
	"bytes"
	"context"
	"io"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/wake"
)

// ctrlC is the byte that a raw terminal delivers instead of SIGINT.
const ctrlC = 3

// keys reads a terminal continuously, so that Ctrl-C is noticed while a command runs. Other input is buffered.
type keys struct {
	ctx  context.Context // ends every Read
	more chan struct{}   // signals new input

	mu        sync.Mutex
	typed     []byte
	err       error  // returned once typed is empty
	interrupt func() // nil: Ctrl-C is a key like others
}

func newKeys(ctx context.Context, in io.Reader) *keys {
	k := &keys{ctx: ctx, more: make(chan struct{}, 1)}
	go k.pump(in)
	return k
}

// pump reads in until it fails or ends.
func (k *keys) pump(in io.Reader) {
	b := make([]byte, 4096)
	for {
		n, err := in.Read(b)
		k.take(b[:n], err)
		wake.Up(k.more)
		if err != nil {
			return
		}
	}
}

// take buffers the result of one read, and calls the handler of Ctrl-C if the input has that key.
func (k *keys) take(b []byte, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if at := bytes.LastIndexByte(b, ctrlC); at >= 0 && k.interrupt != nil {
		k.interrupt()
		k.typed = nil // Ctrl-C discards what was typed before it
		b = b[at+1:]
	}
	k.typed = append(k.typed, b...)
	k.err = err
}

// setInterrupt makes Ctrl-C call interrupt from now on.
func (k *keys) setInterrupt(interrupt func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.interrupt = interrupt
}

func (k *keys) Read(p []byte) (int, error) {
	for {
		if n, err := k.read(p); n > 0 || err != nil {
			return n, err
		}
		select {
		case <-k.more:
		case <-k.ctx.Done():
			return 0, context.Cause(k.ctx)
		}
	}
}

func (k *keys) read(p []byte) (int, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.typed) == 0 {
		return 0, k.err
	}
	n := copy(p, k.typed)
	k.typed = k.typed[n:]
	return n, nil
}
