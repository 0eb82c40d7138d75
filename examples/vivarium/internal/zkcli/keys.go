package zkcli

import (
	"bytes"
	"context"
	"io"
	"sync"
)

// ctrlC is what a raw terminal has in the place of a signal.
const ctrlC = 3

// keys reads a terminal all the time, so that Ctrl-C is heard while a command runs
// and nobody reads lines. What is typed meanwhile waits.
type keys struct {
	ctx  context.Context // ends every Read
	more chan struct{}   // has one when there is something new

	mu        sync.Mutex
	typed     []byte
	err       error  // behind typed
	interrupt func() // nil: Ctrl-C is a key like others
}

func newKeys(ctx context.Context, in io.Reader) *keys {
	k := &keys{ctx: ctx, more: make(chan struct{}, 1)}
	go k.pump(in)
	return k
}

// pump is a goroutine, which ends when the terminal does.
func (k *keys) pump(in io.Reader) {
	b := make([]byte, 4096)
	for {
		n, err := in.Read(b)
		k.take(b[:n], err)
		select {
		case k.more <- struct{}{}:
		default:
		}
		if err != nil {
			return
		}
	}
}

func (k *keys) take(b []byte, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if at := bytes.LastIndexByte(b, ctrlC); at >= 0 && k.interrupt != nil {
		k.interrupt()
		k.typed, b = nil, b[at+1:] // what was typed before is not meant any more
	}
	k.typed, k.err = append(k.typed, b...), err
}

// during says what Ctrl-C does from now on.
func (k *keys) during(interrupt func()) {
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
