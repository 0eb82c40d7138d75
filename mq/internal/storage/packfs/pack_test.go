package packfs

import (
	"bytes"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/storage/sweep"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func open(disk vfs.FS) *FS {
	return Open(Config{Disk: disk, Root: "root", MarkerFile: "meta", RemoveCopy: removeAll, Wanted: func() bool { return true }, SegmentBytes: 512})
}

// add creates a packed directory with its marker file.
func add(f *FS, dir string) error {
	if _, err := f.Add(dir, 0); err != nil {
		return err
	}
	if err := vfs.MakeDir(f, dir); err != nil {
		return err
	}
	return vfs.WriteFile(f, dir+"/meta", []byte(dir))
}

// dump describes everything below a name.
func dump(t *testing.T, disk vfs.FS, name string) string {
	if data, err := vfs.ReadFile(disk, name, fileBytesMax); err == nil {
		return fmt.Sprintf("%s %x\n", name, data)
	}
	names, err := disk.ReadDir(name)
	require.NoError(t, err)
	var text strings.Builder
	text.WriteString(name + "/\n")
	for _, base := range names {
		text.WriteString(dump(t, disk, name+"/"+base))
	}
	return text.String()
}

// user applies the random operations of a seed to a file system, and records their results.
type user struct {
	disk  vfs.FS
	rng   *rand.Rand
	files []vfs.File
}

func (u *user) step() string {
	dir := fmt.Sprintf("root/t/%d%s", u.rng.IntN(2), []string{"", "/sub"}[u.rng.IntN(2)])
	name, other := fmt.Sprint(dir, "/", u.rng.IntN(2)), fmt.Sprint(dir, "/", u.rng.IntN(3))
	data, offset := bytes.Repeat([]byte{byte(u.rng.IntN(3))}, 1+u.rng.IntN(20)), u.rng.Int64N(40)
	op := u.rng.IntN(10)
	if op < 2 || len(u.files) == 0 {
		f, err := u.disk.OpenFile(name, os.O_RDWR|[]int{0, os.O_CREATE, os.O_CREATE | os.O_EXCL, os.O_CREATE | os.O_TRUNC}[u.rng.IntN(4)], 0o600)
		if err == nil {
			u.files = append(u.files, f)
		}
		return fmt.Sprint("open ", name, os.IsExist(err), os.IsNotExist(err))
	}
	f := u.files[u.rng.IntN(len(u.files))]
	switch op {
	case 2:
		return fmt.Sprint("mkdir ", dir, u.disk.MkdirAll(dir, 0o700))
	case 3:
		return fmt.Sprint("remove ", name, u.disk.Remove(name) == nil, u.disk.Remove(dir) == nil)
	case 4:
		return fmt.Sprint("rename ", name, other, name == other || u.disk.Rename(name, other) == nil)
	case 5:
		return fmt.Sprint("truncate ", f.Truncate(offset))
	case 6:
		n, err := f.ReadAt(data, offset)
		return fmt.Sprint("read ", data[:n], err)
	}
	return fmt.Sprint(f.WriteAt(data, offset))
}

// Packed or unpacked on the way, and after a kill, directories behave as those of a disk do.
func TestAsADisk(t *testing.T) {
	for seed := range uint64(100) {
		disk, plain, rng := vfs.NewMem(), vfs.NewMem(), rand.New(rand.NewPCG(seed, 1))
		f := open(disk)
		for _, dir := range []string{"root/t/0", "root/t/1"} {
			require.NoError(t, add(f, dir))
			require.NoError(t, vfs.MakeDir(plain, dir))
			require.NoError(t, vfs.WriteFile(plain, dir+"/meta", []byte(dir)))
		}
		got, want := user{disk: f, rng: rand.New(rand.NewPCG(seed, 2))}, user{disk: plain, rng: rand.New(rand.NewPCG(seed, 2))}
		for range 300 {
			require.Equal(t, want.step(), got.step(), "seed %d", seed)
			switch event := rng.IntN(200); {
			case event == 0:
				require.NoError(t, f.Find("root/t/0").Unpack())
			case event < 5:
				disk = disk.Clone()
				require.NoError(t, f.Close())
				f = open(disk)
				got.disk, got.files, want.files = f, nil, nil
			}
		}
		require.Equal(t, dump(t, plain, "root"), dump(t, f, "root"), "seed %d", seed)
		require.NoError(t, f.Close())
	}
}

// Logs are written, read and unpacked side by side, while the journal is trimmed.
func TestConcurrentUse(t *testing.T) {
	disk := vfs.NewMem()
	f := open(disk)
	defer f.Close()
	const dirs, records = 16, 50
	var all errgroup.Group
	for i := range dirs {
		all.Go(func() error {
			dir := fmt.Sprintf("root/%d/%d", i%3, i)
			if err := add(f, dir); err != nil {
				return err
			}
			l, err := wal.Open(dir+"/log", wal.Config{FS: f, NoLock: true, SegmentBytes: 256})
			for key := 0; key < records && err == nil; key++ {
				if key == 5*i {
					all.Go(f.Find(dir).Unpack)
				}
				if err = l.Append(record(key)); err == nil {
					_, err = count(l)
				}
			}
			if err != nil {
				return err
			}
			return l.Close()
		})
	}
	require.NoError(t, all.Wait())
	after := open(disk.CrashClone(rand.New(rand.NewPCG(1, 1))))
	defer after.Close()
	for i := range dirs {
		require.Equal(t, records, stored(t, after, fmt.Sprintf("root/%d/%d", i%3, i)))
	}
}

func TestBounds(t *testing.T) {
	var names atomic.Int64
	disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpCreate || op.Kind == vfs.OpMkdir || op.Kind == vfs.OpSyncDir {
			names.Add(1)
		}
		return nil
	})
	f := Open(Config{Disk: disk, Root: "/", MarkerFile: "meta"})
	require.NoError(t, f.Close())
	require.Zero(t, names.Load(), "no journal before its first directory")

	f = Open(Config{Disk: disk, Root: "root", MarkerFile: "meta", RemoveCopy: removeAll, Wanted: func() bool { return true }, DirBytes: 1000, TotalBytes: 20_000, SegmentBytes: 32 << 10})
	defer f.Close()
	for i := range 100 {
		_, err := f.Add(fmt.Sprint("root/t/", i), 0)
		require.NoError(t, err)
		require.NoError(t, f.SyncDir("root/t"))
	}
	require.Less(t, names.Load(), int64(20), "a packed directory has no name on the disk")
	onDisk, err := disk.ReadDir("root")
	require.NoError(t, err)
	require.Equal(t, []string{JournalDir}, onDisk, "nor has its parent")
	listed, err := f.ReadDir("root")
	require.NoError(t, err)
	require.Equal(t, []string{"t"}, listed)

	large, err := f.Add("root/t/large", 1001)
	require.NoError(t, err)
	require.Nil(t, large)
	require.False(t, f.Find("root/t/0").Outgrows(900))
	require.True(t, f.Find("root/t/0").Outgrows(1000))
	for i := range 3000 {
		require.NoError(t, vfs.WriteFile(f, fmt.Sprintf("root/t/%d/meta", i%100), bytes.Repeat([]byte{1}, 70)))
		require.Less(t, f.journal.log.Load().Size(), int64(120_000))
	}
	require.True(t, f.Find("root/t/0").Outgrows(300), "all together are at their bound")
}

// With a damaged journal, unpacked directories still open. Any other directory fails, and does not look as if it had
// never been written.
func TestDamagedJournal(t *testing.T) {
	for name, damage := range map[string]func(disk vfs.FS, segment string) error{
		"a segment is missing": vfs.FS.Remove,
		"a byte is wrong": func(disk vfs.FS, segment string) error {
			f, err := disk.OpenFile(segment, os.O_RDWR, 0)
			require.NoError(t, err)
			_, err = f.WriteAt([]byte{0xff}, 90)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			disk := vfs.NewMem()
			f := open(disk)
			require.NoError(t, add(f, "root/t/0"))
			require.NoError(t, add(f, "root/t/1"))
			require.NoError(t, f.Find("root/t/1").Unpack())
			require.NoError(t, f.Close())
			require.NoError(t, damage(disk, "root/packed/00000001.seg"))
			f = open(disk)
			defer f.Close()
			_, err := vfs.ReadFile(f, "root/t/0/meta", 100)
			require.ErrorContains(t, err, "00000001.seg")
			require.NotErrorIs(t, err, fs.ErrNotExist)
			data, err := vfs.ReadFile(f, "root/t/1/meta", 100)
			require.NoError(t, err)
			require.Equal(t, "root/t/1", string(data))
		})
	}
}

// golden has a change of each kind but drop, as journals hold them.
const golden = "\x03t/0" + "\x01\x00\x00\x00" + "\x03\x01d\x00\x00" + "\x04\x03d/a\x00\x00" + "\x05\x03d/a\x01\x02hi" + "\x06\x03d/a\x04\x00" +
	"\x07\x03d/a\x00\x03d/b" + "\x04\x01c\x00\x00" + "\x08\x01c\x00\x00"

func TestFormat(t *testing.T) {
	f := open(vfs.NewMem())
	defer f.Close()
	require.NoError(t, f.replayRecord(wal.Record{Payload: []byte(golden)}))
	require.Equal(t, "root/t/0/\nroot/t/0/d/\nroot/t/0/d/b 00686900\n", dump(t, f, "root/t/0"))
	require.NoError(t, f.replayRecord(wal.Record{Payload: []byte("\x03t/0\x02\x00\x00\x00")}))
	require.Nil(t, f.Find("root/t/0"))
	require.ErrorContains(t, f.replayRecord(wal.Record{Payload: []byte("\x03t/0\x09")}), "kind 9")
	require.ErrorContains(t, f.replayRecord(wal.Record{Payload: appendRecord(nil, "../0", change{kind: beginDir})}), "malformed")
}

// The snapshot of a directory rebuilds the same directory, whatever record has made it.
func FuzzRecord(f *testing.F) {
	f.Add([]byte(golden))
	f.Fuzz(func(t *testing.T, b []byte) {
		first, second := open(vfs.NewMem()), open(vfs.NewMem())
		if first.replayRecord(wal.Record{Payload: b}) != nil {
			return
		}
		for name, d := range first.mu.dirs {
			whole := appendRecord(nil, name, d.tree.snapshot()...)
			require.NoError(t, second.replayRecord(wal.Record{Payload: whole}))
			require.True(t, bytes.Equal(whole, appendRecord(nil, name, second.mu.dirs[name].tree.snapshot()...)))
		}
	})
}

func TestSweptParentIsForgotten(t *testing.T) {
	f := open(vfs.NewMem())
	defer f.Close()
	require.NoError(t, add(f, "root/topic/0"))
	for _, dir := range []string{"root/topic/0", "root/topic"} {
		require.NoError(t, sweep.Dir(f, dir, func(string) bool { return true }))
	}
	require.NotContains(t, f.mu.parents, "topic")
}

// removeAll removes a file, or a directory with all that is in it.
func removeAll(disk vfs.FS, name string) error {
	refused := disk.Remove(name)
	if refused == nil {
		return nil
	}
	names, err := disk.ReadDir(name)
	if err != nil {
		return refused
	}
	for _, base := range names {
		if err := removeAll(disk, name+"/"+base); err != nil {
			return err
		}
	}
	return disk.Remove(name)
}
