package wal

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// redoLogs is the number of logs of a redoOwner.
const redoLogs = 4

func redoLogDir(i int) string { return filepath.Join("d", fmt.Sprint(i)) }

// ledger has the records that were reported as durable.
type ledger map[ledgerKey][]byte

type ledgerKey struct {
	log int
	key uint64
}

// redoOwner is a process whose logs share a redo log. It keeps the mark in a file.
type redoOwner struct {
	cfg     RedoConfig
	flusher *Flusher
	logs    [redoLogs]*Log

	mu      sync.Mutex
	acked   ledger
	appends int
	lost    []string
}

func newRedoOwner(disk vfs.FS) *redoOwner {
	o := &redoOwner{flusher: NewFlusher(16), acked: ledger{}}
	o.cfg = RedoConfig{
		FS: disk, Dir: "d/redo", Always: true,
		SetMark: func(id string) error { return vfs.WriteFile(disk, "d/mark", []byte(id)) },
		Lost: func(dir string, _ error) error {
			o.mu.Lock()
			defer o.mu.Unlock()
			o.lost = append(o.lost, dir)
			return nil
		},
	}
	return o
}

func (o *redoOwner) start() error {
	if err := vfs.MakeDir(o.cfg.FS, "d"); err != nil {
		return err
	}
	mark, err := vfs.ReadFile(o.cfg.FS, "d/mark", 100)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	o.cfg.Mark = string(mark)
	return o.flusher.OpenRedo(o.cfg)
}

func (o *redoOwner) stop() error {
	for i := range o.logs {
		o.closeLog(i)
	}
	return o.flusher.Close()
}

func (o *redoOwner) closeLog(i int) {
	if o.logs[i] != nil {
		_ = o.logs[i].Close()
		o.logs[i] = nil
	}
}

// use opens a log if necessary, and closes it after an error.
func (o *redoOwner) use(i int, do func(*Log) error) (err error) {
	if o.logs[i] == nil {
		o.logs[i], err = Open(redoLogDir(i), Config{FS: o.cfg.FS, Flusher: o.flusher, NoLock: true, SegmentBytes: 4 << 10})
		if err != nil {
			return err
		}
	}
	if err = do(o.logs[i]); err != nil {
		o.closeLog(i)
	}
	return err
}

// put appends a unique record of about size bytes, and waits until it is durable.
func (o *redoOwner) put(i, size int) error {
	o.mu.Lock()
	o.appends++
	payload := bytes.Repeat(fmt.Appendf(nil, "<%06d>", o.appends), size/8)
	o.mu.Unlock()
	return o.use(i, func(l *Log) error {
		key := l.Next()
		if err := l.Append(Record{Key: key, Payload: payload}); err != nil {
			return err
		}
		if err := l.Sync(); err != nil {
			return err
		}
		o.mu.Lock()
		defer o.mu.Unlock()
		if _, reused := o.acked[ledgerKey{i, key}]; !reused { // otherwise the first record will be missed
			o.acked[ledgerKey{i, key}] = payload
		}
		return nil
	})
}

// putAll puts a record into all logs at once, so many times.
func (o *redoOwner) putAll(times, size int) {
	for range times {
		var puts sync.WaitGroup
		for i := range o.logs {
			puts.Go(func() { _ = o.put(i, size) })
		}
		puts.Wait()
	}
}

// forget releases a log from keeping the keys in [from, end).
func (o *redoOwner) forget(i int, from, end uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.acked, func(k ledgerKey, _ []byte) bool { return k.log == i && from <= k.key && k.key < end })
}

// The changes that remove records or end a segment.
var redoChanges = []func(o *redoOwner, i int, l *Log) error{
	func(o *redoOwner, i int, l *Log) error {
		last := max(l.Next(), 2) - 2
		o.forget(i, last+1, KeyMax)
		return l.TruncateAfter(last)
	},
	func(_ *redoOwner, _ int, l *Log) error { return l.Roll() },
	func(o *redoOwner, i int, l *Log) error {
		o.forget(i, 0, KeyMax)
		return l.Reset(l.Next() / 2)
	},
	func(o *redoOwner, i int, l *Log) error {
		first := max(l.Next(), 1) - 1
		o.forget(i, 0, first)
		return l.TruncateBefore(first)
	},
}

func (o *redoOwner) change(i, which int) {
	_ = o.use(i, func(l *Log) error { return redoChanges[which](o, i, l) })
}

// passTime lets the watcher of a redo log work.
func passTime(d time.Duration) {
	synctest.Sleep(d) // virtual
}

// live takes the redo log through its whole life, whatever fails. It calls afterStep now and then.
func (o *redoOwner) live(afterStep func()) {
	if o.start() != nil {
		return
	}
	for _, step := range []func(){
		func() { _ = o.put(3, 4000) }, // rolls
		func() {
			for i := range o.logs {
				o.change(i, i)
			}
		},
		func() { passTime(16 * time.Second) }, // empties one half
		func() { passTime(16 * time.Second) }, // empties the other, and reuses the first
		func() { o.closeLog(0) },
		func() { passTime(time.Minute) }, // purges both
		func() { _ = o.flusher.redo.retire() },
		func() { _ = o.stop() },
	} {
		o.putAll(2, 300)
		afterStep()
		step()
		afterStep()
	}
}

// redoCrash is a disk after a crash, with the records that it must have.
type redoCrash struct {
	disk  *vfs.Mem
	acked ledger
}

// crash may be called from any goroutine.
func (o *redoOwner) crash(mem *vfs.Mem, rng *rand.Rand) redoCrash {
	o.mu.Lock()
	defer o.mu.Unlock()
	return redoCrash{mem.CrashClone(rng), maps.Clone(o.acked)}
}

// worstCrash loses all that is not synced.
func (o *redoOwner) worstCrash(mem *vfs.Mem) redoCrash {
	synctest.Wait()
	return redoCrash{onlySynced(mem), maps.Clone(o.acked)}
}

func onlySynced(mem *vfs.Mem) *vfs.Mem {
	for first := range mem.Crashes(vfs.CrashOptions{}) {
		return first
	}
	return nil
}

func (c redoCrash) clone() redoCrash { return redoCrash{c.disk.Clone(), c.acked} }

// missing counts the records that the logs' own files lack. Those must be valid.
func (c redoCrash) missing(t *testing.T) int {
	t.Helper()
	missing := len(c.acked)
	for i := range redoLogs {
		l, err := Open(redoLogDir(i), Config{FS: c.disk, NoLock: true, ReadOnly: true})
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		require.NoError(t, err)
		for rec, err := range l.All(0) {
			require.NoError(t, err)
			if bytes.Equal(rec.Payload, c.acked[ledgerKey{i, rec.Key}]) {
				missing--
			}
		}
		require.NoError(t, l.Close())
	}
	return missing
}

// replay starts on a view of the disk, and loses power at once. It returns what was reported as lost.
func (c *redoCrash) replay(t *testing.T, hook func(vfs.Op) error) (lost []string) {
	t.Helper()
	o := newRedoOwner(vfs.Inject(c.disk, hook))
	require.NoError(t, o.start())
	c.disk = onlySynced(c.disk)
	require.NoError(t, o.stop())
	return o.lost
}

func noFault(vfs.Op) error { return nil }

func (c redoCrash) requireRecovers(t *testing.T, hook func(vfs.Op) error) {
	t.Helper()
	require.Empty(t, c.replay(t, hook))
	require.Zero(t, c.missing(t), "durable records are lost")
}

// filesBelow lists the files below a directory.
func filesBelow(disk vfs.FS, dir string) (files []string) {
	names, err := disk.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return []string{dir}
	}
	for _, name := range names {
		files = append(files, filesBelow(disk, filepath.Join(dir, name))...)
	}
	return files
}
