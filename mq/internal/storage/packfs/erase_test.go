package packfs

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// budget calls its function for Reserve and for Pace.
type budget func() error

func (b budget) Reserve(int64) error { return b() }
func (b budget) Pace(int) error      { return b() }

var unlimited = budget(func() error { return nil })

// onDisk hides that a file system is in memory, where logs keep no spare files.
type onDisk struct{ vfs.FS }

const secretFile = "root/t/0/secret"

func holdsSecret(t *testing.T, disk vfs.FS) bool {
	return strings.Contains(dump(t, disk, "root"), fmt.Sprintf("%x", "private"))
}

// withSecret returns an FS that has a file with a secret in one packed directory.
func withSecret(t *testing.T, disk vfs.FS) (*FS, vfs.File) {
	f := Open(Config{Disk: onDisk{disk}, Root: "root", MarkerFile: "meta", RemoveCopy: removeAll, Wanted: func() bool { return true }, SegmentBytes: 2 << 10})
	t.Cleanup(func() { _ = f.Close() })
	require.NoError(t, add(f, "root/t/0"))
	file, err := f.OpenFile(secretFile, os.O_RDWR|os.O_CREATE, 0o600)
	require.NoError(t, err)
	t.Cleanup(func() { _ = file.Close() })
	_, err = file.WriteAt([]byte("open private"), 0)
	require.NoError(t, err)
	return f, file
}

func TestErase(t *testing.T) {
	for name, discard := range map[string]func(f *FS, file vfs.File) error{
		"removed":   func(f *FS, _ vfs.File) error { return f.Remove(secretFile) },
		"cut off":   func(_ *FS, file vfs.File) error { return file.Truncate(4) },
		"directory": func(f *FS, _ vfs.File) error { return removeAll(f, "root/t/0") },
		"overwritten": func(_ *FS, file vfs.File) error {
			_, err := file.WriteAt([]byte("public "), 5)
			return err
		},
		"removed before a trim": func(f *FS, file vfs.File) error { // a replay skips the changes that the trim leaves
			rolled := f.journal.log.Load().Roll()
			_, err := file.WriteAt([]byte("private"), 20)
			return errors.Join(rolled, err, f.Remove(secretFile), f.rewrite(f.journal.lastKey.Load()+1, unlimited.Pace))
		},
		"removed after unpacking": func(f *FS, _ vfs.File) error {
			return errors.Join(f.Find("root/t/0").Unpack(), f.Remove(secretFile))
		},
	} {
		t.Run(name, func(t *testing.T) {
			disk := vfs.NewMem()
			f, file := withSecret(t, disk)
			full := budget(func() error { return os.ErrInvalid })
			require.NoError(t, f.Erase(full), "there is nothing to rewrite yet")
			require.NoError(t, discard(f, file))
			require.ErrorIs(t, f.Erase(full), os.ErrInvalid)
			require.True(t, holdsSecret(t, disk))
			want, killed := dump(t, f, "root"), open(onDisk{disk.Clone()})
			defer killed.Close()
			for _, f := range []*FS{f, killed} {
				require.NoError(t, f.Erase(unlimited))
				require.False(t, holdsSecret(t, f.disk))
				require.Equal(t, want, dump(t, f, "root"))
				require.NoError(t, f.Erase(full), "there is nothing to rewrite any more")
			}
		})
	}
}

// Before each change that Erase makes to the disk, the process is killed or the power fails. The next process has all
// files, those written meanwhile too, and finishes the work.
func TestEraseCrashes(t *testing.T) {
	for _, names := range []vfs.NameSync{vfs.NamesByDir, vfs.NamesByRename, vfs.NamesByFile} {
		disk, rng := vfs.NewMemNames(names), rand.New(rand.NewPCG(1, 1))
		var mu sync.Mutex
		var crashes []*vfs.Mem
		f, _ := withSecret(t, vfs.Inject(disk, func(op vfs.Op) error {
			mu.Lock()
			defer mu.Unlock()
			if crashes != nil && op.Changes() {
				crashes = append(crashes, disk.Clone(), disk.CrashClone(rng))
			}
			return nil
		}))
		s := &story{f: f, promised: map[string]int{}}
		for i := range 3 {
			s.write(fmt.Sprint("root/u/", i), 3, -1)
		}
		require.NoError(t, vfs.Remove(f, secretFile))
		require.NoError(t, f.journal.flush())
		mu.Lock()
		crashes = []*vfs.Mem{}
		mu.Unlock()
		require.NoError(t, f.Erase(budget(func() error { return vfs.WriteFile(f, "root/u/2/other", []byte("x")) })))
		require.NoError(t, f.Close())
		require.Greater(t, len(crashes), 40)
		for _, crashed := range crashes {
			after := open(onDisk{crashed})
			require.NoError(t, after.Err())
			require.NoError(t, after.Erase(unlimited))
			require.NoError(t, after.Close())
			require.False(t, holdsSecret(t, crashed))
			holds(t, crashed, s.promised, rng, 1)
		}
	}
}
