package burst

import (
	"errors"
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
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// disk counts writes, and knows up to which of them a sync of everything has come.
type disk struct {
	written, durable, whole, single atomic.Int64
	takes                           time.Duration
	fail                            error // told once
}

func (d *disk) all() (err error) {
	d.whole.Add(1)
	upTo := d.written.Load()
	<-time.After(d.takes)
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
				<-time.After(time.Duration(i) * 20 * time.Microsecond)
				write, own := d.written.Add(1), false
				assert.NoError(t, r.sync(func() error {
					d.single.Add(1)
					<-time.After(5 * time.Millisecond)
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
				<-time.After(time.Second)
				running.Add(-1)
				done.Add(1)
			})
		}
		g.Wait()
		require.Positive(t, full.Load())
		require.EqualValues(t, 1000, done.Load())
	})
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
