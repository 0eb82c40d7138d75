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
	// sampleBytes is how much of a large payload is compressed on trial, to see whether compressing all of it pays.
	sampleBytes = 32 << 10
	// joinBytes is the longest payload that is copied to its header, to save a write.
	joinBytes = 16 << 10
)

// Writer writes a stream. It compresses frames in parallel, and one goroutine writes them in order until Close or
// Abort. Its methods are for one goroutine, and may report the error of an earlier frame.
type Writer struct {
	free, queue chan *frame   // unused frames; and frames to write, in order
	done        chan struct{} // closed when the writing goroutine has ended
	znodes      []byte        // not in a frame yet

	// The writing goroutine owns these until done is closed.
	written int64
	err     error
}

// frame has the buffers of one frame. It goes round: acquire takes it from Writer.free; submit queues it; seal
// compresses it on a goroutine of its own; run waits for seal, writes the frame, and returns it to Writer.free.
type frame struct {
	head              [frameHeader]byte
	plain, compressed []byte
	sealed            chan []byte // gets the bytes to store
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

// run writes the queued frames. It ends each header with the chain, a running checksum of all headers so far.
func (w *Writer) run(to io.Writer) {
	defer close(w.done)
	prefix := append([]byte(Magic), version) // precedes the stored bytes; the first frame's includes the magic
	chain := crc32.Checksum(prefix, castagnoli)
	for f := range w.queue {
		stored := <-f.sealed
		chain = crc32.Update(chain, castagnoli, f.head[:chainAt])
		prefix = binary.BigEndian.AppendUint32(append(prefix, f.head[:chainAt]...), chain)
		if len(stored) <= joinBytes {
			prefix = append(prefix, stored...)
			w.err = w.write(to, prefix)
		} else {
			w.err = w.write(to, prefix, stored)
		}
		if w.err != nil {
			return
		}

		prefix = prefix[:0]
		if cap(f.plain) > LargeBytes { // do not keep huge buffers for reuse
			f.plain = nil
			f.compressed = nil
		}
		w.free <- f
	}
}

func (w *Writer) write(to io.Writer, pieces ...[]byte) error {
	for _, piece := range pieces {
		n, err := to.Write(piece)
		w.written += int64(n)
		if err != nil {
			return err
		}
		if n < len(piece) {
			return io.ErrShortWrite
		}
	}
	return nil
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
	w.znodes = z.appendTo(w.znodes)
	if len(w.znodes) < znodesBytes {
		return nil
	}
	return w.flushZnodes()
}

func (w *Writer) flushZnodes() error {
	payload := w.znodes
	w.znodes = w.znodes[:0] // before Frame, which calls flushZnodes again
	if len(payload) == 0 {
		return nil
	}
	return w.Frame(KindZnodes, payload)
}

// Frame writes a frame. It does not keep payload.
func (w *Writer) Frame(kind Kind, payload []byte) error {
	f, err := w.acquire(kind, len(payload))
	if f == nil {
		return err
	}
	f.plain = append(f.plain[:0], payload...)
	w.submit(f, kind)
	return nil
}

// Take is Frame without a copy. It keeps payload, up to its capacity, and returns a buffer that it no longer needs.
func (w *Writer) Take(kind Kind, payload []byte) (free []byte, err error) {
	f, err := w.acquire(kind, len(payload))
	if f == nil {
		return nil, err
	}
	free = f.plain[:0]
	f.plain = payload
	w.submit(f, kind)
	return free, nil
}

// acquire queues the pending znodes, and waits for an unused frame for a payload of that length. The frame is nil after
// an error, or if the writer has ended.
func (w *Writer) acquire(kind Kind, length int) (*frame, error) {
	if err := w.flushZnodes(); err != nil {
		return nil, err
	}
	if int64(length) > kind.bytesMax() {
		return nil, fmt.Errorf("a frame of %d bytes, and a backup takes %d in one of kind %q", length, kind.bytesMax(), byte(kind))
	}
	if length > LargeBytes { // a large frame waits for all earlier ones, which bounds the memory
		return w.awaitFree(framesAtOnce)
	}
	return w.awaitFree(1)
}

// awaitFree waits until n frames are unused, and keeps only one of them.
func (w *Writer) awaitFree(n int) (*frame, error) {
	taken := make([]*frame, 0, framesAtOnce)
	for range n {
		select {
		case f := <-w.free:
			taken = append(taken, f)
		case <-w.done:
			return nil, w.err
		}
	}
	for _, f := range taken[1:] {
		w.free <- f
	}
	return taken[0], nil
}

func (w *Writer) submit(f *frame, kind Kind) {
	go f.seal(kind)
	w.queue <- f
}

// seal compresses the payload if that pays, and fills in the header except for the chain.
func (f *frame) seal(kind Kind) {
	payload := f.plain
	stored, codec := payload, byte(codecNone)
	worthTrying := len(payload) <= 2*sampleBytes || f.compress(payload[len(payload)/2:][:sampleBytes])
	if worthTrying && f.compress(payload) {
		stored, codec = f.compressed, codecSnappy
	}
	f.head[kindAt] = byte(kind)
	f.head[codecAt] = codec
	binary.BigEndian.PutUint32(f.head[storedAt:], uint32(len(stored)))
	binary.BigEndian.PutUint32(f.head[lengthAt:], uint32(len(payload)))
	binary.BigEndian.PutUint32(f.head[checksumAt:], crc32.Checksum(stored, castagnoli))
	f.sealed <- stored
}

// compress compresses src into f.compressed, and reports whether that saves an eighth.
func (f *frame) compress(src []byte) bool {
	most := s2.MaxEncodedLen(len(src))
	f.compressed = s2.EncodeSnappy(slices.Grow(f.compressed[:0], most)[:most], src)
	return len(f.compressed) < len(src)-len(src)/8
}

// Close completes the stream, and returns its length.
func (w *Writer) Close() (written int64, err error) {
	err = w.Frame(kindEnd, nil)
	w.Abort() // the end is queued, so this only waits for the writes
	if err != nil {
		return w.written, err
	}
	return w.written, w.err
}

// Abort leaves a stream that readers refuse, unless Close has been called. It waits for the writes under way.
func (w *Writer) Abort() {
	if w.free != nil { // nil marks a writer that has ended
		close(w.queue)
		<-w.done
		w.free = nil
	}
}
