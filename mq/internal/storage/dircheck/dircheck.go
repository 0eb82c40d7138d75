// Package dircheck reads a stopped broker's data directory and reports damage. Check changes nothing. Repair
// also names the records that are lost, and on request keeps all that is intact.
package dircheck

import (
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
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Names in a broker's data directory.
const (
	lockFile     = "lock"
	identityFile = "broker.json"
	movesFile    = "moves"   // lists the partitions that are being moved between data directories
	offsetsFile  = "offsets" // the saved high watermarks
	cleanFile    = "clean"   // exists only between a graceful stop and the next start
	topicsDir    = "topics"
	setAsideDir  = "set-aside" // the tails that a follower has truncated from its logs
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
	disk    vfs.FS // shows the logs as they are after a replay of the redo log
	root    string // the data directory
	scope   string // what was asked for: root, or a path below it
	checked func(path, summary string, err error)
}

// Check checks a data directory, a path in one down to a partition, or a partition's directory that lies elsewhere.
// It returns false if path is none of these. It calls checked for each file or log, with the damage if there is any.
func Check(ctx context.Context, path string, checked func(path, summary string, err error)) bool {
	scope, err := filepath.Abs(path)
	if err != nil {
		checked(path, "", err)
		return true
	}

	// The checker works with absolute paths, but reports them in the form that the caller has used.
	c := &checker{ctx: ctx, disk: vfs.OS, root: scope, scope: scope, checked: func(name, summary string, err error) {
		rel, _ := filepath.Rel(scope, name) // both are absolute
		given := filepath.Join(path, rel)
		checked(given, strings.Replace(summary, name, given, 1), err)
	}}
	// Walk up from the path to its data directory.
	for depth := 0; !isDataDir(c.root); depth++ {
		if depth == depthMax {
			return c.checkLonePartition()
		}
		c.root = filepath.Dir(c.root)
	}
	checkable := c.inScope(filepath.Join(c.root, logdir.RedoDir)) || c.overlapsScope(filepath.Join(c.root, topicsDir)) || c.overlapsScope(filepath.Join(c.root, setAsideDir))
	if !checkable {
		return false
	}

	unlock, err := lockIfPresent(vfs.LockShared, vfs.OS, c.root)
	if err != nil {
		checked(c.scope, "", fmt.Errorf("the broker must not run: %w", err))
		return true
	}
	defer unlock()

	pending, err := logdir.FindReplay(vfs.OS, c.root)
	if err = cmp.Or(logdir.CheckVersion(vfs.OS, c.root), err); err != nil {
		c.checked(c.scope, "", err)
		return true
	}
	if readable := c.checkRedo(pending); !readable {
		return true
	}

	c.checkJSON(identityFile)
	if exists(filepath.Join(c.root, movesFile)) {
		c.checkJSON(movesFile)
	}
	c.checkPartitions(c.watermarks())
	c.checkSetAside()
	return true
}

// lockIfPresent locks a data directory with takeLock. A missing lock file is no error, since a copy may lack it.
func lockIfPresent(takeLock func(vfs.FS, string) (io.Closer, error), disk vfs.FS, dir string) (unlock func(), _ error) {
	lock, err := takeLock(disk, filepath.Join(dir, lockFile))
	if errors.Is(err, fs.ErrNotExist) {
		return func() {}, nil
	}
	if err != nil {
		return nil, err
	}
	return func() { _ = lock.Close() }, nil
}

func isDataDir(dir string) bool {
	return exists(filepath.Join(dir, identityFile)) || exists(filepath.Join(dir, topicsDir, packfs.JournalDir))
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

// inScope reports whether a path is to be checked: it lies within the scope, and the check has not been canceled.
func (c *checker) inScope(path string) bool { return c.ctx.Err() == nil && within(c.scope, path) }

// overlapsScope is like inScope, but also accepts the directories that lead to the scope.
func (c *checker) overlapsScope(path string) bool { return c.inScope(path) || within(path, c.scope) }

// checkLonePartition checks a partition that was copied out of its data directory. It returns false if the scope is no
// partition.
func (c *checker) checkLonePartition() bool {
	if !exists(filepath.Join(c.scope, partition.MarkerFile)) || !exists(filepath.Join(c.scope, "log")) {
		return false
	}
	partition.Check(vfs.OS, c.scope, 0, c.checked)
	return true
}

func (c *checker) checkJSON(base string) {
	name := filepath.Join(c.root, base)
	if !c.inScope(name) {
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

// openJournal checks the journal into which small partitions are packed. If the journal is readable, the returned disk
// shows those partitions as ordinary directories.
func (c *checker) openJournal(topics string) (disk vfs.FS, done func() error) {
	dir := filepath.Join(topics, packfs.JournalDir)
	if !exists(dir) {
		return c.disk, func() error { return nil }
	}
	packed := packfs.Open(packfs.Config{Disk: c.disk, Root: topics, MarkerFile: partition.MarkerFile, ReadOnly: true})
	scopeIsUnpackedPartition := !c.inScope(dir) && exists(filepath.Join(c.scope, partition.MarkerFile))
	if !scopeIsUnpackedPartition {
		if report, err := wal.Check(vfs.OS, dir); err != nil {
			c.checked(dir, "", err)
		} else {
			c.checked(dir, report.String(), cmp.Or(report.Err(), packed.Err()))
		}
	}
	if packed.Err() != nil {
		return c.disk, packed.Close
	}
	return packed, packed.Close
}

func isTopicID(name string) bool {
	_, err := zklayout.ParseID(name)
	return err == nil
}

func isPartitionIndex(name string) bool {
	_, err := strconv.ParseUint(name, 10, 31)
	return err == nil
}

// checkPartitions checks the logs, and reports the partitions that have a high watermark but no files.
func (c *checker) checkPartitions(watermarks map[string]int64) {
	topics := filepath.Join(c.root, topicsDir)
	if !c.overlapsScope(topics) {
		return
	}

	disk, done := c.openJournal(topics)
	defer done()
	for _, topic := range c.list(disk, topics, isTopicID) {
		for _, dir := range c.list(disk, topic, isPartitionIndex) {
			if isPartition(disk, dir) {
				partition.Check(disk, dir, watermarks[dir], c.checked)
				delete(watermarks, dir)
			}
		}
	}

	if !exists(filepath.Join(c.root, cleanFile)) { // after a crash the watermarks may still list deleted partitions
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
