// Package superseded finds the records of a log whose key occurs again later, even if no table could hold all keys.
//
// A Finder numbers the records, and sorts the hashes of their keys into buckets, which overflow into a temporary file.
// Equal keys meet in one bucket, so it needs a table for only one bucket at a time. The result is a bit for each
// record. The cost grows with the number of records, whereas a table that takes a part of the keys at a time would need
// a pass over the whole log for each part.
//
// The file has no name once it is open, so a crash leaves nothing. It is never synced.
package superseded

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"hash/maphash"
	"os"
	"slices"

	"github.com/vivarium-go/vivarium/internal/storage/writeback"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

const (
	buckets = 512
	// entryBytes is the size of a key's hash and its record's number.
	entryBytes = 24
	// blockBytes is how much of a bucket is in memory at most, and is written at once.
	blockBytes = 1024 * entryBytes
)

// ErrChanged is returned when the temporary file does not hold what was written.
var ErrChanged = errors.New("the temporary file of a compaction was damaged")

// Hash stands for a key. A collision would lose a record, but 128 unpredictable bits do not collide.
type Hash [2]uint64

// Hasher hashes keys.
type Hasher [2]maphash.Seed

// NewHasher returns a Hasher with random seeds.
func NewHasher() Hasher { return Hasher{maphash.MakeSeed(), maphash.MakeSeed()} }

// Hash returns the hash of a key.
func (h Hasher) Hash(key []byte) Hash {
	return Hash{maphash.Bytes(h[0], key), maphash.Bytes(h[1], key)}
}

// Finder takes the records of a log in order. It is not safe for concurrent use.
type Finder struct {
	fsys    vfs.FS
	name    string
	file    vfs.File // nil until a bucket overflows
	writer  *writeback.Writer
	size    int64
	hasher  Hasher
	records uint64
	buckets [buckets]bucket
}

// bucket holds entries in the order of their records: those of its blocks, then rest.
type bucket struct {
	blocks []block
	rest   []byte
}

type block struct {
	at       int64
	checksum uint32
}

// NewFinder returns a Finder that uses the named file if it needs one. The caller closes it.
func NewFinder(fsys vfs.FS, name string) *Finder {
	return &Finder{fsys: fsys, name: name, hasher: NewHasher()}
}

// Records returns how many records were added, which is the number of the next.
func (f *Finder) Records() uint64 { return f.records }

// Add takes the next record. One with a nil key neither supersedes nor is superseded.
func (f *Finder) Add(key []byte) error {
	number := f.records
	f.records++
	if key == nil {
		return nil
	}

	h := f.hasher.Hash(key)
	b := &f.buckets[h[0]%buckets]
	b.rest = binary.LittleEndian.AppendUint64(b.rest, h[0])
	b.rest = binary.LittleEndian.AppendUint64(b.rest, h[1])
	b.rest = binary.LittleEndian.AppendUint64(b.rest, number)
	if len(b.rest) < blockBytes {
		return nil
	}
	return f.overflow(b)
}

func (f *Finder) overflow(b *bucket) error {
	if f.file == nil {
		file, err := f.fsys.OpenFile(f.name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
		if err != nil {
			return err
		}
		f.file = file
		f.writer = writeback.NewWriter(file) // the system would write the file back in one burst
		_ = f.fsys.Remove(f.name)            // Close tries again, for a system that cannot remove an open file
	}

	if _, err := f.writer.WriteAt(b.rest, f.size); err != nil {
		return err
	}
	b.blocks = append(b.blocks, block{f.size, crc32.ChecksumIEEE(b.rest)})
	b.rest = b.rest[:0]
	f.size += blockBytes
	return nil
}

// Find returns the records that are superseded by a record whose number is from or higher. Only the keys of those later
// records need memory. pace is called with the bytes that were searched since its last call; its error ends the search.
func (f *Finder) Find(from uint64, pace func(bytes int) error) (Set, error) {
	found := make(Set, (f.records+63)/64)
	later := map[Hash]struct{}{}
	search := func(entries []byte) error { // backwards
		for end := len(entries); end > 0; end -= entryBytes {
			e := entries[end-entryBytes : end]
			h := Hash{binary.LittleEndian.Uint64(e), binary.LittleEndian.Uint64(e[8:])}
			number := binary.LittleEndian.Uint64(e[16:])
			if _, ok := later[h]; ok {
				found[number/64] |= 1 << (number % 64)
			} else if number >= from {
				later[h] = struct{}{}
			}
		}
		return pace(len(entries))
	}

	read := make([]byte, blockBytes)
	for i := range f.buckets {
		clear(later)
		if err := search(f.buckets[i].rest); err != nil {
			return nil, err
		}
		for _, b := range slices.Backward(f.buckets[i].blocks) {
			if n, err := f.file.ReadAt(read, b.at); n < len(read) {
				return nil, err
			}
			if crc32.ChecksumIEEE(read) != b.checksum {
				return nil, ErrChanged
			}
			if err := search(read); err != nil {
				return nil, err
			}
		}
	}
	return found, nil
}

// Close frees the file.
func (f *Finder) Close() {
	if f.file != nil {
		_ = f.file.Close()
		_ = f.fsys.Remove(f.name)
	}
}

// Set is a set of records, by their numbers.
type Set []uint64

// Has reports whether a record is in the set.
func (s Set) Has(number uint64) bool {
	return number/64 < uint64(len(s)) && s[number/64]&(1<<(number%64)) != 0
}
