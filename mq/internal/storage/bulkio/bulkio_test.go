package bulkio

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// disk counts writes, and knows how many of them a sync of the file system has covered.
type disk struct {
	written, durable, whole, single atomic.Int64
	takes                           time.Duration
	fail                            error // told once
}

func (d *disk) all() (err error) {
	d.whole.Add(1)
	upTo := d.written.Load()
	testwait.Sleep(d.takes)
	if err, d.fail = d.fail, nil; err == nil {
		d.durable.Store(upTo)
	}
	return err
}

const chainLength = 10

// chains has callers write and sync again and again, and checks that no sync returns before its write is durable.
func (d *disk) chains(t *testing.T, callers int, covered bool) {
	r := newRounds(d.all)
	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() {
			for range chainLength {
				testwait.Sleep(time.Duration(i) * 20 * time.Microsecond)
				write, own := d.written.Add(1), false
				r.noteChange()
				assert.NoError(t, r.sync(func() error {
					d.single.Add(1)
					testwait.Sleep(5 * time.Millisecond)
					own = true
					return nil
				}, func() bool { return covered }))
				assert.True(t, own || d.durable.Load() >= write)
			}
		})
	}
	wg.Wait()
}

func TestRounds(t *testing.T) {
	run := func(d *disk, callers int, covered bool) (whole, single int) {
		synctest.Test(t, func(t *testing.T) { d.chains(t, callers, covered) })
		return int(d.whole.Load()), int(d.single.Load())
	}
	whole, single := run(&disk{takes: 3 * time.Millisecond}, 200, true)
	require.Less(t, whole+single, 200*chainLength/5, "many callers share their syncs")
	whole, _ = run(&disk{}, roundMin-1, true)
	require.Zero(t, whole, "a few do not")
	whole, _ = run(&disk{}, 200, false)
	require.Zero(t, whole, "nor those on another file system")
	whole, single = run(&disk{takes: 3 * time.Millisecond, fail: errors.New("I/O error")}, 200, true)
	require.Equal(t, []int{1, 200 * chainLength}, []int{whole, single}, "after a failure each file is asked")
	whole, _ = run(&disk{takes: time.Minute}, 200, true)
	require.LessOrEqual(t, whole, 2, "a file system that others keep busy is left alone")
}

func TestGroupIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Group
		var running, full, done atomic.Int64
		for range 1000 {
			g.Go(func() {
				n := int(running.Add(1))
				assert.LessOrEqual(t, n, descriptors.Burst())
				if n == descriptors.Burst() {
					full.Add(1)
				}
				testwait.Sleep(time.Second)
				running.Add(-1)
				done.Add(1)
			})
		}
		g.Wait()
		require.Positive(t, full.Load())
		require.EqualValues(t, 1000, done.Load())
	})
}

// Expect keeps the first functions from running one after the other, unless there are only a few.
func TestGroupExpects(t *testing.T) {
	for calls, want := range map[int]time.Duration{inline: inline * time.Second, inline + 1: time.Second} {
		if descriptors.Burst() < calls {
			continue
		}
		synctest.Test(t, func(t *testing.T) {
			var g Group
			begin := time.Now()
			g.Expect(calls)
			for range calls {
				g.Go(func() { testwait.Sleep(time.Second) })
			}
			g.Wait()
			require.Equal(t, want, time.Since(begin))
		})
	}
}

// After a round, no sync is needed until something changes. A change during the round counts too. After a failed round,
// syncs are always needed.
func TestSettled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var during func() error
		r := newRounds(func() error { return during() })
		syncsOwn := func(covered bool) (own bool) {
			require.NoError(t, r.sync(func() error { own = true; return nil }, func() bool { return covered }))
			return own
		}
		require.True(t, syncsOwn(true), "what the last process has left")
		require.False(t, r.join(roundMin-1))
		require.True(t, syncsOwn(true))

		during = func() error { r.noteChange(); return nil }
		require.True(t, r.join(roundMin))
		require.True(t, syncsOwn(true))

		during = func() error { return nil }
		require.True(t, r.join(roundMin))
		require.False(t, syncsOwn(true))
		require.True(t, syncsOwn(false), "a file on another file system")

		during = func() error { return errors.New("I/O error") }
		require.False(t, r.join(roundMin))
		require.True(t, syncsOwn(true))
	})
}

// Every kind of change needs a sync again, and reading does not.
func TestChangesAreCounted(t *testing.T) {
	root := t.TempDir()
	fsys, name := Open(root), filepath.Join(root, "file")
	defer fsys.Close()
	counted := func(do func() error) bool {
		before := fsys.coalescer.changes.Load()
		require.NoError(t, do())
		return fsys.coalescer.changes.Load() > before
	}
	var f vfs.File
	open := func(flag int) func() error {
		return func() (err error) { f, err = fsys.OpenFile(name, os.O_RDWR|flag, 0o600); return err }
	}
	for _, flag := range []int{os.O_CREATE, os.O_TRUNC, 0} {
		require.Equal(t, flag != 0, counted(open(flag)))
		require.True(t, counted(func() error { _, err := f.WriteAt([]byte("ab"), 0); return err }))
		require.Equal(t, flag == 0, f.(*file).syncsAlone.Load(), "an append to an existing file waits for no round")
		require.True(t, counted(func() error { return f.Truncate(1) }))
		require.NoError(t, f.Close())
	}
	require.False(t, counted(func() error { _, err := vfs.ReadFile(fsys, name, 1); return err }))
	require.True(t, counted(func() error { return fsys.Rename(name, name+"2") }))
	require.True(t, counted(func() error { return fsys.Remove(name + "2") }))
	require.True(t, counted(func() error { return fsys.MkdirAll(name, 0o700) }))
}

func TestOnDisk(t *testing.T) {
	root := t.TempDir()
	fsys := Open(root)
	defer fsys.Close()
	var g Group
	for i := range 100 {
		g.Go(func() {
			name := filepath.Join(root, strconv.Itoa(i), "file")
			assert.NoError(t, vfs.MakeDir(fsys, filepath.Dir(name)))
			assert.NoError(t, vfs.WriteFile(fsys, name, []byte(name)))
			got, err := vfs.ReadFile(fsys, name, 1<<16)
			assert.NoError(t, err)
			assert.Equal(t, name, string(got))
			assert.Error(t, fsys.SyncDir(name+"-missing"))
		})
	}
	g.Wait()
}
