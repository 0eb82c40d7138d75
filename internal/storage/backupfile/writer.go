package backupfile

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"github.com/klauspost/compress/s2"
)

const (
	// framesAtOnce is how many frames are being compressed or wait to be written.
	framesAtOnce = 4
	// znodesBytes is the usual size of a frame of znodes.
	znodesBytes = 256 << 10
	// sampleBytes of a large payload tell whether compressing it pays.
	sampleBytes = 32 << 10
)

// Writer writes a stream. It compresses frames in parallel, and one goroutine writes them in order until Close or
// Abort. Its methods are for one goroutine, and may report the error of an earlier frame.
type Writer struct {
	free, queue chan *frame
	done        chan struct{} // closed when the writing goroutine has ended
	znodes      []byte        // not in a frame yet

	// The writing goroutine owns these until done is closed.
	written int64
	err     error
}

// frame has the buffers of one frame, which begin with space for its header.
type frame struct {
	plain, packed []byte
	sealed        chan []byte // gets the buffer to write
}

// NewWriter returns a writer of a stream to w. The caller must call Close or Abort.
func NewWriter(w io.Writer) *Writer {
	out := &Writer{free: make(chan *frame, framesAtOnce), queue: make(chan *frame, framesAtOnce), done: make(chan struct{})}
	for range framesAtOnce {
		out.free <- &frame{sealed: make(chan []byte, 1)}
	}
	go out.run(w)
	return out
}

func (w *Writer) run(to io.Writer) {
	defer close(w.done)
	magic := append([]byte(Magic), version)
	chain := crc32.Checksum(magic, castagnoli)
	for f := range w.queue {
		b := <-f.sealed
		chain = crc32.Update(chain, castagnoli, b[:14])
		binary.BigEndian.PutUint32(b[14:], chain)
		if w.written == 0 {
			b = append(magic, b...)
		}
		n, err := to.Write(b)
		if w.written += int64(n); err == nil && n < len(b) {
			err = io.ErrShortWrite
		}
		if w.err = err; err != nil {
			return
		}
		w.free <- f
	}
}

// JSON writes a frame with a Header, or with what describes a partition.
func JSON[T any](w *Writer, kind Kind, value *T) error {
	payload, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return w.Frame(kind, payload)
}

// Znode adds a znode, whose parent has been added before.
func (w *Writer) Znode(z *Znode) error {
	if w.znodes = z.appendTo(w.znodes); len(w.znodes) < znodesBytes {
		return nil
	}
	return w.flushZnodes()
}

func (w *Writer) flushZnodes() error {
	payload := w.znodes
	if w.znodes = w.znodes[:0]; len(payload) == 0 {
		return nil
	}
	return w.Frame(KindZnodes, payload)
}

// Frame writes a frame. It does not keep payload.
func (w *Writer) Frame(kind Kind, payload []byte) error {
	if err := w.flushZnodes(); err != nil {
		return err
	}
	if len(payload) > FrameBytesMax {
		return fmt.Errorf("a frame of %d bytes, and a backup takes %d", len(payload), FrameBytesMax)
	}
	select {
	case f := <-w.free:
		f.plain = append(append(f.plain[:0], make([]byte, frameHeader)...), payload...)
		go f.seal(kind)
		w.queue <- f
		return nil
	case <-w.done:
		return w.err
	}
}

// seal compresses the payload if that pays, and fills in the header except for the chain.
func (f *frame) seal(kind Kind) {
	b, payload, codec := f.plain, f.plain[frameHeader:], byte(codecNone)
	if (len(payload) <= 2*sampleBytes || f.pack(payload[len(payload)/2:][:sampleBytes])) && f.pack(payload) {
		b, codec = f.packed, codecSnappy
	}
	b[0], b[1] = byte(kind), codec
	binary.BigEndian.PutUint32(b[2:], uint32(len(b)-frameHeader))
	binary.BigEndian.PutUint32(b[6:], uint32(len(payload)))
	binary.BigEndian.PutUint32(b[10:], crc32.Checksum(b[frameHeader:], castagnoli))
	f.sealed <- b
}

// pack compresses src into f.packed, and reports whether that saves an eighth.
func (f *frame) pack(src []byte) bool {
	most := frameHeader + s2.MaxEncodedLen(len(src))
	f.packed = slices.Grow(f.packed[:0], most)[:most]
	n := len(s2.EncodeSnappy(f.packed[frameHeader:], src))
	f.packed = f.packed[:frameHeader+n]
	return n < len(src)-len(src)/8
}

// Close completes the stream, and returns its length.
func (w *Writer) Close() (written int64, err error) {
	err = w.Frame(kindEnd, nil)
	if w.Abort(); err == nil {
		err = w.err
	}
	return w.written, err
}

// Abort leaves a stream that readers refuse, unless Close has been called. It waits for the writes under way.
func (w *Writer) Abort() {
	if w.free != nil {
		close(w.queue)
		<-w.done
		w.free = nil
	}
}
