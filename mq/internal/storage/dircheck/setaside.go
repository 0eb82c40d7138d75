package dircheck

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// checkSetAside checks the files in which a follower has saved the tails that it truncated from its logs. Each file is
// a sequence of record batches.
func (c *checker) checkSetAside() {
	dir := filepath.Join(c.root, setAsideDir)
	if !c.overlapsScope(dir) { // the user has asked only for another part of the data directory
		return
	}
	for _, name := range c.list(vfs.OS, dir, func(name string) bool { return strings.HasSuffix(name, ".log") }) {
		n, err := checkBatches(vfs.OS, name)
		c.checked(name, fmt.Sprintf("%s: %d batches\n", name, n), err)
	}
}

// checkBatches returns how many batches of a file are intact, up to the first that is not.
func checkBatches(disk vfs.FS, name string) (n int, _ error) {
	f, err := disk.OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return 0, err
	}

	file := batchFile{r: bufio.NewReaderSize(io.NewSectionReader(f, 0, size), 64<<10), bytesLeft: size}
	for ; file.bytesLeft > 0; n++ {
		if err := file.checkNext(); err != nil {
			return n, fmt.Errorf("position %d: %w", size-file.bytesLeft, err)
		}
	}
	return n, nil
}

// batchFile reads a file of consecutive record batches.
type batchFile struct {
	r          *bufio.Reader
	buf        []byte
	bytesLeft  int64 // after the last intact batch
	nextOffset int64
}

func (f *batchFile) checkNext() error {
	head, _ := f.r.Peek(batch.HeaderLen) // ParseHeader refuses a short one
	h, err := batch.ParseHeader(head)
	switch {
	case err != nil:
		return err
	case int64(h.Size()) > min(f.bytesLeft, wal.RecordBytesMax):
		return fmt.Errorf("a batch of %d bytes does not fit", h.Size())
	case h.BaseOffset < f.nextOffset: // no checksum covers the offset
		return fmt.Errorf("a batch of offset %d follows offset %d", h.BaseOffset, f.nextOffset-1)
	}

	f.buf = slices.Grow(f.buf[:0], h.Size())[:h.Size()]
	if _, err := io.ReadFull(f.r, f.buf); err != nil {
		return err
	}
	if err := h.VerifyCRC(f.buf); err != nil {
		return err
	}
	f.bytesLeft -= int64(h.Size())
	f.nextOffset = h.NextOffset()
	return nil
}
