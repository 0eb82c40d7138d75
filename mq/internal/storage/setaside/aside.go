// Package setaside keeps the records that a follower has to give up although they may have been acknowledged.
//
// Each tail is one file in the directory set-aside of a broker's data directory:
//
//	FIRSTOFFSET.TOPICID.PARTITION.UNIXMILLIS.log
//
// It holds record batches one after the other, as a segment of Apache Kafka does, so that dump-log reads it. The name
// has the date, so a file's age survives a restart. Other files are left alone.
package setaside

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/storage/writeback"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// DirName is the name of the directory within a data directory.
const DirName = "set-aside"

// Log is what Save needs of a partition's log.
type Log interface {
	// Read appends the whole batches that hold the offsets from from to below upTo.
	Read(dst []byte, from int64, maxBytes int, upTo int64) ([]byte, error)
}

// Tail is the part of a partition's log from From to below End.
type Tail struct {
	Topic     zklayout.ID
	Partition int32
	From, End int64
	// PreferredFrom is the offset from which records get the store's budget first.
	PreferredFrom int64
}

// Saved says what became of a tail.
type Saved struct {
	Path    string
	End     int64    // the file reaches to below this offset: the tail's end, unless the limit cut it short
	Records int64    // in the file
	Omitted int64    // how many offsets at the tail's beginning did not fit; if all, there is no file
	Evicted []string // older files that were deleted to stay within the limit
}

// Store is the set-aside directory of one data directory. Its methods are safe for concurrent use.
type Store struct {
	fs       vfs.FS
	dir      string
	bytesMax int64
	ageMax   time.Duration
	lock     chan struct{} // held across I/O; guards files
	files    []file        // oldest first; nil until the directory is listed

	published atomic.Pointer[[]File] // files, for those who must not wait for the lock
}

// File is a file of a Store.
type File struct {
	Path  string
	Topic zklayout.ID
}

type file struct {
	name   string
	topic  zklayout.ID
	millis int64
	bytes  int64
	// newest is the highest timestamp of the records, but at most millis. It is 0 until the file has been read.
	newest int64
}

// New returns the store of a data directory. Its files take bytesMax together, and stay for ageMax if that is positive.
func New(fsys vfs.FS, dataDir string, bytesMax int64, ageMax time.Duration) *Store {
	return &Store{fs: fsys, dir: path.Join(dataDir, DirName), bytesMax: bytesMax, ageMax: ageMax, lock: make(chan struct{}, 1)}
}

// locked calls do with the directory listed.
func (s *Store) locked(do func() error) error {
	s.lock <- struct{}{}
	defer func() { <-s.lock }()
	if s.files == nil {
		if err := s.list(); err != nil {
			return err
		}
	}
	defer s.publish()
	return do()
}

func (s *Store) publish() {
	var files []File
	for _, f := range s.files {
		files = append(files, File{Path: path.Join(s.dir, f.name), Topic: f.topic})
	}
	s.published.Store(&files)
}

// Files returns the files that the last call of another method has left, oldest first. It does not block.
func (s *Store) Files() []File {
	if files := s.published.Load(); files != nil {
		return *files
	}
	return nil
}

// Save durably writes a tail to a new file. If the tail exceeds the limit, Save keeps the beginning of its preferred
// records, and at least one batch. Earlier records only get free space.
func (s *Store) Save(log Log, tail Tail, now time.Time) (saved Saved, err error) {
	err = s.locked(func() error {
		from, err := firstToSave(log, tail, s.freeBytes())
		if err != nil {
			return err
		}
		saved.Omitted = from - tail.From
		saved.End = from
		tail.From = from
		if saved.Omitted > 0 && from == tail.End {
			return nil
		}

		f := file{topic: tail.Topic, millis: now.UnixMilli()}
		if n := len(s.files); n > 0 {
			f.millis = max(f.millis, s.files[n-1].millis+1) // makes the name unique, and the file the newest
		}
		f.name = fmt.Sprintf("%020d.%s.%d.%d.log", tail.From, tail.Topic, tail.Partition, f.millis)
		saved.Path = path.Join(s.dir, f.name)

		if err := vfs.MakeDir(s.fs, s.dir); err != nil {
			return err
		}
		err = vfs.ReplaceFile(s.fs, saved.Path, func(out vfs.File) (err error) {
			f.bytes, err = copyTail(writeback.NewWriter(out), log, tail, s.bytesMax, &saved)
			return err
		})
		if err != nil {
			return errors.Join(err, s.list()) // list deletes the partial file
		}

		s.files = append(s.files, f)
		saved.Evicted, _ = s.remove(s.excess()) // what cannot be deleted now goes with the next Expire
		return nil
	})
	return saved, err
}

// freeBytes returns how much of the limit the files leave.
func (s *Store) freeBytes() int64 {
	free := s.bytesMax
	for _, f := range s.files {
		free -= f.bytes
	}
	return free
}

// excess returns a predicate for the oldest files that must go so that the rest fit the limit. The newest file stays.
func (s *Store) excess() func(file) bool {
	total, keepFromMillis := int64(0), int64(0)
	for i, f := range slices.Backward(s.files) {
		total += f.bytes
		if total > s.bytesMax && i < len(s.files)-1 {
			keepFromMillis = f.millis + 1
			break
		}
	}
	return func(f file) bool { return f.millis < keepFromMillis }
}

// Expire deletes the files that are too old or beyond the limit, and returns their paths.
// A date may come from a clock that was slow, so correct maps it to the one from which it ages. retention returns a
// topic's limit of age in milliseconds, or 0 or less for none. That limit goes by the records' timestamps.
func (s *Store) Expire(now time.Time, correct func(millis int64) int64, retention func(zklayout.ID) int64) (deleted []string, err error) {
	err = s.locked(func() (err error) {
		if len(s.files) > 0 { // an operator may have removed some
			if err := s.list(); err != nil {
				return err
			}
		}
		for i, f := range s.files {
			if f.newest == 0 && retention(f.topic) > 0 {
				s.files[i].newest = s.newestTimestamp(f)
			}
		}

		isOlder := func(millis, ageMax int64) bool { return ageMax > 0 && now.UnixMilli()-correct(millis) > ageMax }
		excess := s.excess()
		deleted, err = s.remove(func(f file) bool {
			return excess(f) || isOlder(f.millis, s.ageMax.Milliseconds()) || isOlder(cmp.Or(f.newest, f.millis), retention(f.topic))
		})
		return err
	})
	return deleted, err
}

// newestTimestamp reads the headers of a file's batches. Where it learns nothing, it returns the date of the file.
func (s *Store) newestTimestamp(f file) (newest int64) {
	in, err := s.fs.OpenFile(path.Join(s.dir, f.name), os.O_RDONLY, 0)
	if err != nil {
		return f.millis
	}
	defer in.Close()

	header := make([]byte, batch.HeaderLen)
	for at := int64(0); at < f.bytes; {
		if _, err := in.ReadAt(header, at); err != nil {
			return f.millis
		}
		h, err := batch.ParseHeader(header)
		if err != nil || h.MaxTimestamp <= 0 {
			return f.millis
		}
		newest = max(newest, h.MaxTimestamp)
		at += int64(h.Size())
	}
	return min(newest, f.millis)
}

// DeleteTopic deletes the files of a topic.
func (s *Store) DeleteTopic(topic zklayout.ID) error {
	return s.locked(func() error {
		_, err := s.remove(func(f file) bool { return f.topic == topic })
		return err
	})
}

// remove deletes the files that are due, and returns their paths. A file that cannot be deleted stays in s.files.
func (s *Store) remove(due func(file) bool) (deleted []string, err error) {
	s.files = slices.DeleteFunc(s.files, func(f file) bool {
		if !due(f) {
			return false
		}
		name := path.Join(s.dir, f.name)
		removeErr := vfs.Remove(s.fs, name)
		if errors.Is(removeErr, fs.ErrNotExist) { // an earlier attempt may have only renamed the file
			removeErr = s.fs.Remove(name + ".tmp")
		}
		if errors.Is(removeErr, fs.ErrNotExist) { // gone under both names
			return true
		}
		if removeErr != nil {
			err = errors.Join(err, removeErr)
			return false
		}
		deleted = append(deleted, name)
		return true
	})
	return deleted, err
}

// list reads the directory. It deletes what an interrupted Save has left: the log still has those records.
func (s *Store) list() error {
	names, err := s.fs.ReadDir(s.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	files := []file{}
	for _, name := range names {
		whole, partial := strings.CutSuffix(name, ".tmp")
		f, ok := parseName(whole)
		if !ok {
			continue
		}
		if partial {
			if err := s.fs.Remove(path.Join(s.dir, name)); err != nil {
				return err
			}
			continue
		}
		if i := slices.IndexFunc(s.files, func(known file) bool { return known.name == name }); i >= 0 {
			files = append(files, s.files[i])
			continue
		}
		if f.bytes, err = s.size(name); err != nil {
			return err
		}
		files = append(files, f)
	}

	slices.SortFunc(files, func(a, b file) int { return cmp.Compare(a.millis, b.millis) })
	s.files = files
	return nil
}

func (s *Store) size(name string) (int64, error) {
	f, err := s.fs.OpenFile(path.Join(s.dir, name), os.O_RDONLY, 0)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return f.Size()
}

// IsOwnFile reports whether a Store may have made a file of this name.
func IsOwnFile(name string) bool {
	_, ok := parseName(strings.TrimSuffix(name, ".tmp"))
	return ok
}

func parseName(name string) (f file, ok bool) {
	parts := strings.Split(name, ".")
	if len(parts) != 5 || parts[4] != "log" {
		return f, false
	}
	topic, badTopic := zklayout.ParseID(parts[1])
	millis, badTime := strconv.ParseInt(parts[3], 10, 64)
	return file{name: name, topic: topic, millis: millis}, badTopic == nil && badTime == nil
}
