package wal

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

var secret = bytes.Repeat([]byte("secret"), 60)

func holdsSecret(t *testing.T, disk vfs.FS) bool {
	names, err := disk.ReadDir("d/log")
	require.NoError(t, err)
	for _, name := range names {
		b, err := vfs.ReadFile(disk, "d/log/"+name, 1<<20)
		require.NoError(t, err)
		if bytes.Contains(b, secret[:12]) {
			return true
		}
	}
	return false
}

// leavers remove the record with key 2, each so that its bytes stay in another place. The log has the key 1 before it
// in the same segment.
var leavers = map[string]func(t *testing.T, l *Log){
	"spare file": func(t *testing.T, l *Log) {
		require.NoError(t, l.Roll())
		require.NoError(t, l.Append(recs(0, 8, 3)...))
		require.NoError(t, l.TruncateBefore(3))
	},
	"recycled file": func(t *testing.T, l *Log) {
		require.NoError(t, l.Reset(3))
		require.NoError(t, l.Append(recs(0, 8, 3)...))
	},
	"recycled file that is sealed": func(t *testing.T, l *Log) {
		require.NoError(t, l.Reset(3))
		require.NoError(t, l.Append(recs(0, 8, 3)...))
		require.NoError(t, l.Append(recs(0, 1000, 4)...))
	},
	"tail of a file that a socket may read": func(t *testing.T, l *Log) {
		require.NoError(t, Extent{l: l, seg: l.segs[0]}.markSent())
		require.NoError(t, l.TruncateAfter(1))
	},
}

func leaveSecret(t *testing.T, disk vfs.FS, leave func(*testing.T, *Log)) *Log {
	l := openT(t, disk, Config{SegmentBytes: 1 << 10})
	require.NoError(t, l.Append(Record{Key: 1, Payload: make([]byte, 100)}, Record{Key: 2, Payload: secret}))
	require.NoError(t, l.Sync())
	leave(t, l)
	require.NoError(t, l.Sync())
	require.True(t, holdsSecret(t, disk))
	return l
}

func requirePurge(t *testing.T, l *Log, age time.Duration, wantLeft bool) {
	t.Helper()
	want := contents(t, l)
	left, err := l.Purge(age)
	require.NoError(t, err)
	require.Equal(t, wantLeft, left)
	require.Equal(t, wantLeft, holdsSecret(t, l.fs))
	require.Equal(t, want, contents(t, l))
}

// Removed records leave the files at the given age, or at once after a restart.
func TestPurge(t *testing.T) {
	for name, leave := range leavers {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := vfs.NewMem()
				l := leaveSecret(t, disk, leave)
				requirePurge(t, openT(t, disk.Clone(), Config{}), time.Hour, false)
				testwait.Sleep(59 * time.Second)
				requirePurge(t, l, time.Minute, true)
				testwait.Sleep(time.Second)
				requirePurge(t, l, time.Minute, false)
				require.NoError(t, l.Append(recs(0, 8, 9)...))
				require.NoError(t, l.Sync())
				crashed := openT(t, disk.CrashClone(rand.New(rand.NewPCG(1, 1))), Config{})
				requirePurge(t, crashed, time.Hour, false)
				require.Equal(t, contents(t, l), contents(t, crashed))
			})
		})
	}
}

func TestPurgeRetries(t *testing.T) {
	for name, leave := range leavers {
		t.Run(name, func(t *testing.T) {
			failing := false
			l := leaveSecret(t, vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
				if failing && op.Changes() {
					return errInjected
				}
				return nil
			}), leave)
			require.NoError(t, l.flusher.Close()) // so that nothing else uses the disk
			failing = true
			left, err := l.Purge(0)
			require.ErrorIs(t, err, errInjected)
			require.True(t, left)
			failing = false
			requirePurge(t, l, 0, false)
		})
	}
}

// The power fails at each operation of a log that is purged between unsynced appends.
func TestPurgeCrashes(t *testing.T) {
	eachNameSync(t, func(t *testing.T, names vfs.NameSync) {
		c := crasher{mem: vfs.NewMemNames(names), exhaustive: 3, random: 1, every: 5, rng: rand.New(rand.NewPCG(4, 4))}
		m := newModel(vfs.Inject(c.mem, c.hook))
		c.m = m
		purge := func() error {
			_, err := m.l.Purge(0)
			return err
		}
		for i, step := range []func() error{
			m.open,
			func() error { return m.append(120, 1, 2, 3, 4) },
			func() error { return m.truncateBefore(4) },
			func() error { return m.reset(10) },
			func() error { return m.append(10, 10) },
			m.sync,
			func() error { return m.append(10, 11) },
			purge, // cuts the recycled file behind unsynced records
			func() error { return m.append(120, 12, 13, 14, 15) },
			func() error { return m.truncateBefore(15) },
			purge, // removes the spare file
			func() error { return m.append(120, 16, 17) },
			m.sync,
			m.close,
		} {
			require.NoError(t, step(), "step %d", i)
		}
		require.Greater(t, c.checked, 50)
	})
}
