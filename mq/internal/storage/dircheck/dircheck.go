// Package dircheck reads a stopped broker's data directory and reports damage. Check changes nothing. Repair
// also names the records that are lost, and on request keeps all that is intact.
package dircheck

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Names in a broker's data directory.
const (
	lockFile     = "lock"
	identityFile = "broker.json"
	stagesFile   = "moves"
	offsetsFile  = "offsets"
	cleanFile    = "clean"
	topicsDir    = "topics"
	setAsideDir  = "set-aside"
)

const (
	// depthMax is how far a partition's log lies below the data directory.
	depthMax = 4
	// jsonBytesMax bounds a file of JSON.
	jsonBytesMax = 64 << 20
)

// checker is one call of Check.
type checker struct {
	ctx     context.Context
	root    string // the data directory
	scope   string // what was asked for: root, or a path below it
	checked func(path, summary string, err error)
}

// Check checks a data directory, a path in one down to a partition, or a partition's directory that lies elsewhere.
// It returns false if path is none of these.
func Check(ctx context.Context, path string, checked func(path, summary string, err error)) bool {
	scope, err := filepath.Abs(path)
	if err != nil {
		checked(path, "", err)
		return true
	}

	c := &checker{ctx: ctx, root: scope, scope: scope, checked: func(name, summary string, err error) {
		rel, _ := filepath.Rel(scope, name) // both are absolute
		given := filepath.Join(path, rel)
		checked(given, strings.Replace(summary, name, given, 1), err)
	}}
	for depth := 0; !exists(filepath.Join(c.root, identityFile)) && !exists(filepath.Join(c.root, topicsDir, packfs.JournalDir)); depth++ {
		if depth == depthMax {
			return c.checkLonePartition()
		}
		c.root = filepath.Dir(c.root)
	}
	if !c.inScope(c.root) && !c.overlapsScope(filepath.Join(c.root, topicsDir)) && !c.overlapsScope(filepath.Join(c.root, setAsideDir)) {
		return false
	}

	if lock, err := vfs.LockShared(vfs.OS, filepath.Join(c.root, lockFile)); err == nil {
		defer lock.Close()
	} else if !errors.Is(err, fs.ErrNotExist) { // a copy need not have the file
		checked(c.scope, "", fmt.Errorf("the broker must not run: %w", err))
		return true
	}

	c.checkJSON(identityFile, true)
	c.checkJSON(stagesFile, false)
	c.partitions(c.watermarks())
	c.checkSetAside()
	return true
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// within says whether path is dir or lies below it.
func within(dir, path string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(rel)
}

// inScope reports whether a path lies within the scope. overlapsScope also accepts the directories above the scope.
func (c *checker) inScope(path string) bool { return c.ctx.Err() == nil && within(c.scope, path) }

func (c *checker) overlapsScope(path string) bool { return c.inScope(path) || within(path, c.scope) }

func (c *checker) checkLonePartition() bool {
	if !exists(filepath.Join(c.scope, partition.MarkerFile)) || !exists(filepath.Join(c.scope, "log")) {
		return false
	}
	partition.Check(vfs.OS, c.scope, 0, c.checked)
	return true
}

func (c *checker) checkJSON(base string, needed bool) {
	name := filepath.Join(c.root, base)
	if !c.inScope(name) || (!needed && !exists(name)) {
		return
	}
	b, err := vfs.ReadFile(vfs.OS, name, jsonBytesMax)
	if err == nil && !json.Valid(b) {
		err = errors.New("it is not JSON")
	}
	c.checked(name, "", err)
}

// watermarks returns the saved high watermarks, by the directories of their partitions.
func (c *checker) watermarks() map[string]int64 {
	name := filepath.Join(c.root, offsetsFile)
	offsets, err := partition.LoadOffsets(vfs.OS, name)
	if c.inScope(name) && exists(name) {
		c.checked(name, "", err)
	}
	all := map[string]int64{}
	for _, o := range offsets {
		all[filepath.Join(c.root, topicsDir, zklayout.ID(o.TopicID).String(), strconv.Itoa(int(o.Partition)))] = o.Offset
	}
	return all
}

// journal checks the journal of the packed partitions, and returns the disk with those in their places.
func (c *checker) journal(topics string) (disk vfs.FS, done func() error) {
	dir := filepath.Join(topics, packfs.JournalDir)
	if !exists(dir) {
		return vfs.OS, func() error { return nil }
	}
	packed := packfs.Open(packfs.Config{Disk: vfs.OS, Root: topics, MarkerFile: partition.MarkerFile, ReadOnly: true})
	if c.inScope(dir) || !exists(filepath.Join(c.scope, partition.MarkerFile)) { // otherwise the scope is one unpacked partition
		if report, err := wal.Check(vfs.OS, dir); err != nil {
			c.checked(dir, "", err)
		} else {
			c.checked(dir, report.String(), cmp.Or(report.Err(), packed.Err()))
		}
	}
	if packed.Err() != nil {
		return vfs.OS, packed.Close
	}
	return packed, packed.Close
}

func (c *checker) partitions(watermarks map[string]int64) {
	topics := filepath.Join(c.root, topicsDir)
	if !c.overlapsScope(topics) {
		return
	}

	disk, done := c.journal(topics)
	defer done()
	for _, topic := range c.list(disk, topics, func(name string) bool { _, err := zklayout.ParseID(name); return err == nil }) {
		for _, dir := range c.list(disk, topic, func(name string) bool { _, err := strconv.ParseUint(name, 10, 31); return err == nil }) {
			if isPartition(disk, dir) {
				partition.Check(disk, dir, watermarks[dir], c.checked)
				delete(watermarks, dir)
			}
		}
	}

	if !exists(filepath.Join(c.root, cleanFile)) { // the watermarks may be older than a deletion
		return
	}
	for _, dir := range slices.Sorted(maps.Keys(watermarks)) {
		if watermarks[dir] > 0 && c.inScope(dir) {
			c.checked(dir, "", fmt.Errorf("the partition is missing, and has had records up to offset %d", watermarks[dir]))
		}
	}
}

// isPartition reports whether a directory has a partition's files, or may have. A crash may leave it without any.
func isPartition(disk vfs.FS, dir string) bool {
	names, err := disk.ReadDir(dir)
	if err != nil || slices.Contains(names, partition.MarkerFile) {
		return true
	}
	return partition.HasLog(disk, dir)
}

// list returns the paths in a directory that overlap the scope, and for whose names named returns true.
func (c *checker) list(disk vfs.FS, dir string, named func(string) bool) (paths []string) {
	names, err := disk.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.checked(dir, "", err)
	}
	for _, name := range names {
		if path := filepath.Join(dir, name); named(name) && !litter.Is(name) && c.overlapsScope(path) {
			paths = append(paths, path)
		}
	}
	return paths
}

// checkSetAside checks the tails of logs that a follower has given up: files of record batches, one after the other.
func (c *checker) checkSetAside() {
	dir := filepath.Join(c.root, setAsideDir)
	if !c.overlapsScope(dir) {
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

	r := bufio.NewReaderSize(io.NewSectionReader(f, 0, size), 64<<10)
	var b []byte
	for at, next := int64(0), int64(0); at < size; at, n = at+int64(len(b)), n+1 {
		head, _ := r.Peek(batch.HeaderLen) // ParseHeader refuses a short one
		h, err := batch.ParseHeader(head)
		switch {
		case err != nil:
		case int64(h.Size()) > min(size-at, wal.RecordBytesMax):
			err = fmt.Errorf("a batch of %d bytes does not fit", h.Size())
		case h.BaseOffset < next: // no checksum covers the offset
			err = fmt.Errorf("a batch of offset %d follows offset %d", h.BaseOffset, next-1)
		default:
			b = slices.Grow(b[:0], h.Size())[:h.Size()]
			next = h.NextOffset()
			if _, err = io.ReadFull(r, b); err == nil {
				err = h.VerifyCRC(b)
			}
		}
		if err != nil {
			return n, fmt.Errorf("position %d: %w", at, err)
		}
	}
	return n, nil
}
