package packfs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	simdisk "github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func record(key int) wal.Record {
	return wal.Record{Key: uint64(key), Payload: bytes.Repeat([]byte{byte(key + 1)}, 40)}
}

// count returns how many records a log has. They must be a prefix of those that were written.
func count(l *wal.Log) (int, error) {
	r := l.NewReader(0)
	defer r.Close()
	for n := 0; ; n++ {
		switch rec, err := r.Next(); {
		case errors.Is(err, io.EOF):
			return n, nil
		case err != nil || !bytes.Equal(rec.Payload, record(n).Payload):
			return n, fmt.Errorf("record %d is %v: %w", n, rec, err)
		}
	}
}

func stored(t *testing.T, f *FS, dir string) int {
	l, err := wal.Open(dir+"/log", wal.Config{FS: f, NoLock: true})
	require.NoError(t, err)
	defer l.Close()
	n, err := count(l)
	require.NoError(t, err)
	return n
}

// removed takes the place of a number of records for a directory that is gone.
const removed = -1

// story writes, unpacks and removes logs, and records what was reported as durable. It goes on after errors.
type story struct {
	f        *FS
	mu       sync.Mutex
	promised map[string]int
	syncAll  func(dir string, syncs int) bool
}

func (s *story) promise(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
}

// write appends records to a log, and unpacks it before the one at unpackAt.
func (s *story) write(dir string, records, unpackAt int) {
	if s.promised[dir] == removed {
		s.promise(func() { delete(s.promised, dir) })
	}
	if _, there := s.promised[dir]; !there && add(s.f, dir) != nil {
		return
	}
	l, err := wal.Open(dir+"/log", wal.Config{FS: s.f, NoLock: true, SegmentBytes: 256})
	if err != nil {
		return
	}
	defer l.Close()
	for i := range records {
		if l.Append(record(int(l.Next()))) != nil {
			continue
		}
		if i == unpackAt {
			_ = s.f.Find(dir).Unpack()
		}
		if l.Sync() == nil {
			n := int(l.Next())
			s.promise(func() { s.promised[dir] = n })
		}
	}
}

func (s *story) remove(dir string) bool {
	s.promise(func() { delete(s.promised, dir) })
	ok := removeAll(s.f, dir) == nil && s.f.SyncDir("root/t") == nil
	if ok {
		s.promise(func() { s.promised[dir] = removed })
	}
	return ok
}

func (s *story) run(disk vfs.FS, names vfs.NameSync) {
	s.f = open(disk)
	s.f.cfg.SyncAll = s.syncAll
	defer s.f.Close()
	s.write("root/quiet/0", 1, -1)
	for range 4 {
		s.write("root/t/0", 1, -1)
	}
	s.write("root/t/1", 1, 0)
	s.write("root/t/2", 5, 3) // more files than a copy keeps open
	if names != vfs.NamesByDir {
		return // removals are not durable there
	}
	if s.remove("root/t/1") {
		s.write("root/t/1", 1, -1)
	}
	s.remove("root/t/0")
	s.write("root/t/1", 2, -1)
}

// holds checks that a disk has all that was reported as durable, and can still be used.
func holds(t *testing.T, disk *vfs.Mem, promised map[string]int, rng *rand.Rand, rounds int) {
	s := &story{f: open(disk), promised: maps.Clone(promised)}
	defer s.f.Close()
	require.NoError(t, s.f.Err())
	for _, dir := range slices.Sorted(maps.Keys(promised)) {
		meta, err := vfs.ReadFile(s.f, dir+"/meta", 100)
		if promised[dir] == removed {
			_, err = s.f.ReadDir(dir)
			require.ErrorIs(t, err, os.ErrNotExist, dir)
			continue
		}
		require.NoError(t, err)
		require.Equal(t, dir, string(meta))
		n := stored(t, s.f, dir)
		require.GreaterOrEqual(t, n, promised[dir], dir)
		if rounds > 1 {
			s.write(dir, 1, rng.IntN(2))
			require.Equal(t, n+1, s.promised[dir], dir)
		}
	}
	if rounds > 1 {
		holds(t, disk.CrashClone(rng), s.promised, rng, rounds-1)
	}
}

// syncTree syncs everything in a directory.
func syncTree(t *testing.T, disk vfs.FS, name string) {
	if f, err := disk.OpenFile(name, os.O_RDWR, 0); err == nil {
		require.NoError(t, errors.Join(f.Sync(), f.Close()))
		return
	}
	names, err := disk.ReadDir(name)
	require.NoError(t, err)
	for _, base := range names {
		syncTree(t, disk, name+"/"+base)
	}
	require.NoError(t, disk.SyncDir(name))
}

// A copy that shares a sync of the file system needs only one more, for the name of its marker file.
func TestUnpackSharesItsSyncs(t *testing.T) {
	if descriptors.Burst() < 64 {
		t.Skip("with so few descriptors a copy syncs its files as it goes")
	}
	disk, syncs := vfs.NewMem(), 0
	s := &story{promised: map[string]int{}, f: open(vfs.Inject(disk, func(op vfs.Op) error {
		if (op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir) && strings.HasPrefix(filepath.ToSlash(op.Name), "root/t") {
			syncs++
		}
		return nil
	}))}
	defer s.f.Close()
	s.f.cfg.SyncAll = func(dir string, replaced int) bool {
		require.Equal(t, 7, replaced)
		require.NoError(t, disk.SyncDir("root"))
		syncTree(t, disk, "root/t")
		return true
	}
	s.write("root/t/0", 1, -1)
	syncs = 0
	require.NoError(t, s.f.Find("root/t/0").Unpack())
	require.Equal(t, 1, syncs)
	rng := rand.New(rand.NewPCG(1, 1))
	require.NoError(t, s.f.journal.flush())
	holds(t, disk.CrashClone(rng), map[string]int{"root/t/0": 1}, rng, 1)
}

// Before each change to the disk the process is killed, or the power fails; and it fails again later.
func TestCrashEverywhere(t *testing.T) {
	for _, names := range []vfs.NameSync{vfs.NamesByDir, vfs.NamesByRename, vfs.NamesByFile} {
		disk, rng, s := vfs.NewMemNames(names), rand.New(rand.NewPCG(1, 1)), &story{promised: map[string]int{}}
		var checks []func()
		calls := 0
		s.syncAll = func(string, int) bool { // one copy shares its sync, and one does not
			calls++
			if calls == 1 && names == vfs.NamesByDir {
				syncTree(t, disk, "root/t")
				require.NoError(t, disk.SyncDir("root")) // a sync of the file system covers the topic's name too
				return true
			}
			return false
		}
		s.run(vfs.Inject(disk, func(op vfs.Op) error {
			s.promise(func() {
				if !op.Changes() || (sim.Sampled() && rng.IntN(8) > 0) {
					return
				}
				promised := maps.Clone(s.promised)
				for _, after := range []*vfs.Mem{disk.Clone(), disk.CrashClone(rng), disk.CrashClone(rng)} {
					checks = append(checks, func() { holds(t, after, promised, rng, 2) })
				}
			})
			return nil
		}), names)
		first, _ := s.f.journal.log.Load().First()
		require.Greater(t, first, uint64(1), "the journal was trimmed")
		require.Len(t, s.promised, 4)
		for _, check := range checks {
			check()
		}
	}
}

// Each disk operation fails once, permanently or for lack of free space.
func TestErrorWalk(t *testing.T) {
	step := int64(1)
	if sim.Sampled() {
		step = 7
	}
	for _, fault := range []error{syscall.EIO, syscall.ENOSPC, simdisk.ErrUnwritten} {
		for at, reached := int64(1), true; reached; at += step {
			synctest.Test(t, func(t *testing.T) {
				disk, rng, s := vfs.NewMem(), rand.New(rand.NewPCG(uint64(at), 1)), &story{promised: map[string]int{}}
				var ops atomic.Int64
				s.run(vfs.Inject(disk, func(op vfs.Op) error {
					if op.Kind != vfs.OpClose && ops.Add(1) == at {
						return fault
					}
					return nil
				}), vfs.NamesByDir)
				reached = ops.Load() >= at
				holds(t, disk.CrashClone(rng), s.promised, rng, 1)
				if fault == simdisk.ErrUnwritten {
					holds(t, disk, s.promised, rng, 2) // the next process finds the page cache
				}
			})
		}
	}
}

// A log refuses appends while the journal's disk is full, and accepts them again afterwards.
func TestAppendsResumeAfterAFullDisk(t *testing.T) {
	var full atomic.Bool
	f := open(vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpWrite && full.Load() {
			return syscall.ENOSPC
		}
		return nil
	}))
	defer f.Close()
	require.NoError(t, add(f, "root/t/0"))
	l, err := wal.Open("root/t/0/log", wal.Config{FS: f, NoLock: true})
	require.NoError(t, err)
	defer l.Close()
	for key := range 20 {
		full.Store(true)
		require.ErrorIs(t, l.Append(record(key)), syscall.ENOSPC)
		require.ErrorIs(t, f.Find("root/t/0").Unpack(), syscall.ENOSPC)
		full.Store(false)
		require.NoError(t, l.Append(record(key)))
		require.NoError(t, l.Sync())
	}
}

// The journal is too full to record that a directory is unpacked. Later changes of it on the disk still count.
func TestJournalIsBehind(t *testing.T) {
	var full atomic.Bool
	disk, rng, s := vfs.NewMem(), rand.New(rand.NewPCG(1, 1)), &story{promised: map[string]int{}}
	s.f = open(vfs.Inject(disk, func(op vfs.Op) error {
		if op.Kind == vfs.OpWrite && full.Load() && strings.Contains(op.Name, JournalDir) {
			return syscall.ENOSPC
		}
		return nil
	}))
	defer s.f.Close()
	s.write("root/t/0", 1, -1)
	full.Store(true)
	require.NoError(t, s.f.Find("root/t/0").Unpack())
	s.write("root/t/0", 2, -1)
	holds(t, disk.CrashClone(rng), map[string]int{"root/t/0": 3}, rng, 2)
	full.Store(false)
	require.True(t, s.remove("root/t/0"))
	holds(t, disk.CrashClone(rng), s.promised, rng, 1)
}

// In the midst of its sync the journal is short of a descriptor, and a packed file is closed for it. That file is
// synced all the same.
func TestShortOfDescriptors(t *testing.T) {
	for range 20 { // in a third of the runs, a background sync is using the file just then
		syncShortOfDescriptors(t)
	}
}

func syncShortOfDescriptors(t *testing.T) {
	closeAll := func() { _ = descriptors.Retry(func() error { return syscall.EMFILE }, vfs.OutOfFiles) }
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		f := open(vfs.Inject(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpCreate && strings.Contains(op.Name, "MANIFEST") {
				closeAll()
			}
			return nil
		}))
		defer f.Close()
		require.NoError(t, add(f, "root/t/0"))
		l, err := wal.Open("root/t/0/log", wal.Config{FS: f, NoLock: true})
		require.NoError(t, err)
		defer l.Close()
		for key := range 30 {
			require.NoError(t, l.Append(record(key)))
			if key%2 == 0 {
				require.NoError(t, add(f, fmt.Sprint("root/u/", key)))
			}
			closeAll()
			require.NoError(t, l.Sync())
			rng := rand.New(rand.NewPCG(uint64(key), 1))
			holds(t, disk.CrashClone(rng), map[string]int{"root/t/0": key + 1}, rng, 1)
		}
	})
}

func TestMutants(t *testing.T) {
	sim.Mutants{Dir: ".", Tests: "Test(AsADisk|CrashEverywhere|Erase.*|ErrorWalk|ShortOfDescriptors|JournalIsBehind)"}.Test(t)
}
