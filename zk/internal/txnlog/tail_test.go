package txnlog_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/txnlog"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// twoEpochs returns a store with entries (1,1) to (1,5) and (2,1) to (2,5), and a snapshot at (1,4).
func twoEpochs(t *testing.T, fs vfs.FS) *opened {
	o, err := open(fs, 1)
	require.NoError(t, err)
	require.NoError(t, o.Append(entries(1, 1, 5)))
	require.NoError(t, o.SaveSnapshot(zab.MakeZxid(1, 4), text(zab.MakeZxid(1, 4))))
	require.NoError(t, o.SetEpochs(zab.Epochs{Accepted: 2, Current: 2, VoterMark: true}))
	require.NoError(t, o.Append(entries(2, 1, 5)))
	return o
}

func appendData(dst []byte, e zab.Entry) []byte { return append(append(dst, e.Data...), ' ') }

func TestSetAside(t *testing.T) {
	z := zab.MakeZxid
	for name, c := range map[string]struct {
		tail         txnlog.Tail
		text         string
		files        int
		acknowledged bool
	}{
		"nothing":        {tail: txnlog.Tail{After: z(2, 5)}},
		"gap behind all": {tail: txnlog.Tail{After: z(900, 1), Gaps: []txnlog.Gap{{After: z(2, 5), Epoch: 900}}}},
		"uncommitted":    {txnlog.Tail{After: z(2, 4), Committed: z(2, 4)}, "2/5 ", 1, false},
		"committed":      {txnlog.Tail{After: z(2, 3), Committed: z(2, 4)}, "2/4 2/5 ", 1, true},
		"skipped epochs": {txnlog.Tail{After: z(2, 4), Epoch: 900}, "2/5 ", 1, true},
		"in a gap":       {txnlog.Tail{After: z(900, 1), Epoch: 900, Gaps: []txnlog.Gap{{After: z(2, 3), Epoch: 900}}}, "2/4 2/5 ", 1, true},
		"in a snapshot":  {txnlog.Tail{After: z(1, 3)}, "1/4 1/5 2/1 2/2 2/3 2/4 2/5 ", 2, true},
	} {
		t.Run(name, func(t *testing.T) {
			fs := vfs.NewMem()
			o := twoEpochs(t, fs)
			defer o.Close()
			c.tail.AppendEntry = appendData
			a, err := o.SaveTail(c.tail, time.Now())
			require.NoError(t, err)
			require.Len(t, a.Files, c.files)
			require.Equal(t, c.acknowledged, a.Acknowledged)
			for i, want := range []string{c.text, "snapshot (1,4)"}[:c.files] {
				got, err := vfs.ReadFile(fs.CrashClone(rand.New(rand.NewPCG(1, 2))), a.Files[i], 1<<10)
				require.NoError(t, err)
				require.Equal(t, want, string(got))
			}
		})
	}
}

func TestPruneAside(t *testing.T) {
	fs, now := vfs.NewMem(), time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	o := twoEpochs(t, fs)
	defer o.Close()
	add := func(after zab.Zxid) string {
		now = now.Add(time.Minute)
		a, err := o.SaveTail(txnlog.Tail{After: after, Committed: zab.MakeZxid(2, 4), AppendEntry: appendData}, now)
		require.NoError(t, err)
		return filepath.ToSlash(a.Files[0])
	}
	left := func() (paths []string) {
		require.NoError(t, o.PruneSaved(now))
		names, err := fs.ReadDir("d/set-aside")
		require.NoError(t, err)
		for _, name := range names {
			paths = append(paths, "d/set-aside/"+name)
		}
		return paths
	}
	grow := func(path string) {
		f, err := fs.OpenFile(path, os.O_RDWR, 0)
		require.NoError(t, err)
		require.NoError(t, f.Truncate(256<<20+1))
		require.NoError(t, f.Close())
	}
	first := add(zab.MakeZxid(2, 1))
	for range 40 {
		add(zab.MakeZxid(2, 4))
	}
	require.Len(t, left(), 32)
	require.Contains(t, left(), first, "uncommitted proposals go first")
	grow(first)
	require.Equal(t, []string{first}, left(), "the newest acknowledged entries stay whatever their size")
	second := add(zab.MakeZxid(2, 1))
	require.Equal(t, []string{second}, left())
	require.NoError(t, vfs.WriteFile(fs, "d/set-aside/notes.txt", nil))
	add(zab.MakeZxid(2, 4))
	require.Len(t, left(), 3)
	now = now.Add(7 * 24 * time.Hour)
	require.Equal(t, []string{second, "d/set-aside/notes.txt"}, left(), "only uncommitted proposals expire")
}

// A crash anywhere in Clear leaves the old history with the old epochs, or none with the new ones.
func TestClearIsAtomic(t *testing.T) {
	mem, r := vfs.NewMem(), rand.New(rand.NewPCG(1, 2))
	var images []*vfs.Mem
	armed := false
	o := twoEpochs(t, vfs.Inject(mem, func(op vfs.Op) error {
		for i := 0; armed && op.Changes() && i < 4; i++ {
			images = append(images, mem.CrashClone(r))
		}
		return nil
	}))
	armed = true
	require.NoError(t, o.Clear(zab.Epochs{Accepted: 1, VoterMark: true}))
	armed = false
	images = append(images, mem.CrashClone(r))
	require.NoError(t, o.Close())
	seen := make(map[string]bool)
	for _, image := range images {
		o, err := open(image, 1)
		require.NoError(t, err)
		seen[fmt.Sprint(o.rec.AcceptedEpoch, o.rec.CurrentEpoch, o.rec.HasVoterMark, o.rec.Snapshot, len(o.rec.Entries))] = true
		if len(o.rec.Entries) == 0 {
			require.NoError(t, o.Append(entries(1, 1, 1)))
		}
		require.NoError(t, o.Close())
	}
	require.Equal(t, map[string]bool{"2 2 true (1,4) 6": true, "1 0 true (0,0) 0": true}, seen)
}

// The start of the current epoch outlives a loss of entries, and follows a truncation.
func TestEpochStart(t *testing.T) {
	fs := vfs.NewMem()
	require.NoError(t, twoEpochs(t, fs).Close())
	start := func(fs vfs.FS) zab.Zxid {
		o, err := open(fs, 1)
		require.NoError(t, err)
		require.NoError(t, o.Close())
		return o.rec.EpochStart
	}
	cut := fs.Clone()
	log, err := wal.Open("d/log", wal.Config{FS: cut})
	require.NoError(t, err)
	require.NoError(t, log.TruncateAfter(uint64(zab.MakeZxid(1, 4))))
	require.NoError(t, log.Close())
	require.Equal(t, zab.MakeZxid(1, 5), start(cut))

	o, err := open(fs, 1)
	require.NoError(t, err)
	require.NoError(t, o.Truncate(zab.MakeZxid(1, 4)))
	require.NoError(t, o.Close())
	require.Equal(t, zab.MakeZxid(1, 4), start(fs))

	// The format of older releases, and how they read this one.
	const older = "accepted=%d\ncurrent=%d\nvoter=%t\n"
	data, err := vfs.ReadFile(fs, "d/epochs", 256)
	require.NoError(t, err)
	var e zab.Epochs
	_, err = fmt.Sscanf(string(data), older, &e.Accepted, &e.Current, &e.VoterMark)
	require.NoError(t, err)
	require.NoError(t, vfs.WriteFile(fs, "d/epochs", fmt.Appendf(nil, older, e.Accepted, e.Current, e.VoterMark)))
	require.Zero(t, start(fs))
}
