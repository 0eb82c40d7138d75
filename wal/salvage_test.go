package wal

import (
	"bytes"
	"errors"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// salvageLog writes a log of several segments with the keys 10, 20, …, and returns its disk after a close or a kill.
func salvageLog(t testing.TB, rng *rand.Rand, closed bool) (*vfs.Mem, map[uint64]string) {
	m, want := vfs.NewMem(), map[uint64]string{}
	l, err := Open("log", Config{FS: m, SegmentBytes: 400})
	require.NoError(t, err)
	for key := uint64(10); key <= 140; key += 10 {
		payload := make([]byte, 1+rng.IntN(80))
		for i := range payload {
			payload[i] = byte(rng.Uint32())
		}
		require.NoError(t, l.Append(Record{key, payload}))
		require.NoError(t, l.Sync())
		want[key] = string(payload)
	}
	killed := m.Clone()
	require.NoError(t, l.Close())
	if closed {
		return m, want
	}
	return killed, want
}

func logFiles(t testing.TB, m vfs.FS) map[string][]byte {
	names, err := m.ReadDir("log")
	require.NoError(t, err)
	files := map[string][]byte{}
	for _, name := range names {
		files[name], err = vfs.ReadFile(m, path.Join("log", name), 1<<20)
		require.NoError(t, err)
	}
	return files
}

func overwrite(t testing.TB, m vfs.FS, name string, off int, b []byte) {
	f, err := m.OpenFile(path.Join("log", name), os.O_RDWR, 0)
	require.NoError(t, err)
	_, err = f.WriteAt(b, int64(off))
	require.NoError(t, errors.Join(err, f.Close()))
}

func salvageAll(t testing.TB, m vfs.FS) (got map[uint64]string, losses []Loss, out Salvaged) {
	got = map[uint64]string{}
	out, err := Salvage(m, "log", func(r Record) error {
		got[r.Key] = string(r.Payload)
		return nil
	}, func(l Loss) error {
		l.Payload, l.Likely = slices.Clone(l.Payload), slices.Clone(l.Likely)
		losses = append(losses, l)
		return nil
	})
	require.NoError(t, err)
	return got, losses, out
}

// requireRepaired repairs the log, and compares what it then holds.
func requireRepaired(t testing.TB, m vfs.FS, want map[uint64]string) {
	require.NoError(t, Repair("log", RepairConfig{FS: m}))
	requireHolds(t, m, want)
}

func requireHolds(t testing.TB, m vfs.FS, want map[uint64]string) {
	report, err := Check(m, "log")
	require.NoError(t, err)
	require.NoError(t, report.Err())
	l, err := Open("log", Config{FS: m})
	require.NoError(t, err)
	got := map[uint64]string{}
	for r, err := range l.All(0) {
		require.NoError(t, err)
		got[r.Key] = string(r.Payload)
	}
	require.Equal(t, want, got)
	require.NoError(t, l.Close())
}

// One wrong byte, wherever it is, costs one record at most, and Salvage names that one.
func TestSalvageEveryByte(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 0))
	for _, closed := range []bool{true, false} {
		disk, want := salvageLog(t, rng, closed)
		files := logFiles(t, disk)
		for _, name := range slices.Sorted(maps.Keys(files)) {
			for off, b := range files[name] {
				m := disk.Clone()
				overwrite(t, m, name, off, []byte{b ^ byte(1+rng.IntN(255))})
				got, losses, out := salvageAll(t, m)
				require.LessOrEqual(t, len(losses), 1)
				require.NotEmpty(t, out.Findings, "%s at %d", name, off)
				require.EqualValues(t, 141, out.Next)
				rest := maps.Clone(want)
				for _, l := range losses {
					require.Equal(t, want[l.First], string(l.Likely))
					delete(rest, l.First)
				}
				require.Equal(t, rest, got, "%s at %d", name, off)
				if off%7 == 0 {
					requireRepaired(t, m, rest)
				}
			}
		}
	}
}

// Whatever happens to one file, every record whose bytes are untouched is kept.
func TestSalvageWideDamage(t *testing.T) {
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 1))
		m, want := salvageLog(t, rng, seed%2 == 0)
		before := logFiles(t, m)
		delete(before, lockName)
		name := slices.Sorted(maps.Keys(before))[rng.IntN(len(before))]
		from := rng.IntN(len(before[name]))
		to := min(from+2+rng.IntN(150), len(before[name]))
		switch rng.IntN(3) {
		case 0:
			from, to = 0, len(before[name])
			require.NoError(t, m.Remove(path.Join("log", name)))
		case 1:
			to = len(before[name])
			require.NoError(t, vfs.WriteFile(m, path.Join("log", name), before[name][:from]))
		default:
			overwrite(t, m, name, from, bytes.Repeat([]byte{0xa5}, to-from))
		}
		got, losses, _ := salvageAll(t, m)
		for key, payload := range want {
			at := bytes.Index(before[name], []byte(payload))
			switch _, kept := got[key]; {
			case kept:
				require.Equal(t, payload, got[key])
			case len(payload) > 4:
				require.True(t, at >= 0 && at-recHeaderBytes < to && at+padded(len(payload)) > from, "seed %d: key %d was whole", seed, key)
				require.True(t, len(losses) > 0 || seed%2 == 1, "seed %d: no loss was reported", seed)
			}
		}
		requireRepaired(t, m, got)
	}
}

// A payload holds a copy of the segment so far, and a record that is forged for its very position.
func TestSalvageTakesNoPayloadForARecord(t *testing.T) {
	m := vfs.NewMem()
	l, err := Open("log", Config{FS: m})
	require.NoError(t, err)
	require.NoError(t, l.Append(Record{1, []byte("first")}))
	seg := l.Segments()[0]
	forged := make([]byte, recordBytes(6))
	putRecord(forged, seedOf(seg.ID), seg.Bytes+recHeaderBytes, 5, []byte("forged"), 0)
	copied := logFiles(t, m)[seg.File][:seg.Bytes]
	require.NoError(t, l.Append(Record{2, slices.Concat(forged, copied)}, Record{3, copied}, Record{9, []byte("last")}))
	require.NoError(t, l.Close())
	data := logFiles(t, m)[seg.File]
	for off := int(seg.Bytes); off < len(data); off++ {
		c := m.Clone()
		overwrite(t, c, seg.File, off, []byte{^data[off]})
		got, _, _ := salvageAll(t, c)
		require.NotContains(t, got, uint64(5), off)
		require.Len(t, got, max(len(got), 3))
	}
	overwrite(t, m, seg.File, int(seg.Bytes+recordBytes(len(forged)+len(copied))), make([]byte, recHeaderBytes))
	got, _, _ := salvageAll(t, m)
	require.Equal(t, []uint64{1, 2, 9}, slices.Sorted(maps.Keys(got)))
}

func TestSalvageWithoutManifestKeepsATruncation(t *testing.T) {
	m, want := salvageLog(t, rand.New(rand.NewPCG(1, 1)), true)
	l, err := Open("log", Config{FS: struct{ vfs.FS }{m}, SegmentBytes: 400})
	require.NoError(t, err)
	require.NoError(t, l.TruncateAfter(15))
	require.NoError(t, l.Append(Record{500, []byte("new")}))
	require.NoError(t, l.Close())
	require.NoError(t, m.Remove("log/"+manifestName))
	requireRepaired(t, m, map[uint64]string{10: want[10], 500: "new"})
}

func TestSalvageBehindAnUnreadableSector(t *testing.T) {
	m := vfs.NewMem()
	l, err := Open("log", Config{FS: m})
	require.NoError(t, err)
	long := strings.Repeat("x", 3*pageBytes)
	require.NoError(t, l.Append(Record{1, []byte("a")}, Record{2, []byte(long)}, Record{3, []byte("c")}))
	require.NoError(t, l.Close())
	requireRepaired(t, vfs.Inject(m, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && op.Off <= 5000 && op.Off+int64(op.Len) > 5000 {
			return syscall.EIO
		}
		return nil
	}), map[uint64]string{1: "a", 3: "c"})
}

// After a power failure at any step, a second Repair ends where one would have, and the original is kept.
func TestRepairSurvivesCrashes(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 0))
	for _, manifestLost := range []bool{false, true} {
		m, want := salvageLog(t, rng, true)
		overwrite(t, m, segName(1), segHeaderBytes+recHeaderBytes, []byte{^want[10][0]})
		if manifestLost {
			require.NoError(t, m.Remove("log/"+manifestName))
		}
		m = m.Clone()
		original := logFiles(t, m)[segName(1)]
		maps.DeleteFunc(want, func(key uint64, _ string) bool { return key == 10 || key == 70 })
		want[5], want[140], want[150] = "head", "replaced", "tail"
		cfg := RepairConfig{
			Keep: func(key uint64) bool { return key != 70 }, Aside: func(name string) string { return name + ".old" },
			Put: []Record{{5, []byte("head")}, {140, []byte("replaced")}, {150, []byte("tail")}},
		}
		var crashes []*vfs.Mem
		cfg.FS = vfs.Inject(m, func(op vfs.Op) error {
			if op.Changes() {
				crashes = append(crashes, m.Clone(), m.CrashClone(rng))
			}
			return nil
		})
		require.NoError(t, Repair("log", cfg))
		for _, c := range append(crashes, m) {
			cfg.FS = c
			require.NoError(t, Repair("log", cfg))
			requireHolds(t, c, want)
			kept, err := vfs.ReadFile(c, segName(1)+".old", 1<<20)
			require.NoError(t, err)
			require.Equal(t, original, kept)
		}
	}
}

func TestSalvageRefuses(t *testing.T) {
	m := vfs.NewMem()
	l, err := Open("log", Config{FS: m})
	require.NoError(t, err)
	_, err = Salvage(m, "log", nil, nil)
	require.ErrorIs(t, err, ErrLocked)
	require.ErrorIs(t, Repair("log", RepairConfig{FS: m}), ErrLocked)
	require.NoError(t, l.Close())
	require.ErrorIs(t, Repair("log", RepairConfig{FS: m, Put: []Record{{Key: 2}, {Key: 1}}}), ErrKeyOrder)
	require.ErrorIs(t, Repair(".", RepairConfig{FS: m}), errNoLog)
}

// Whatever bytes stand in a log's files, Salvage yields only records that were appended, and Repair makes a log of
// them.
func FuzzSalvage(f *testing.F) {
	disk, want := salvageLog(f, rand.New(rand.NewPCG(1, 2)), true)
	files := logFiles(f, disk)
	names := slices.Sorted(maps.Keys(files))
	f.Add(uint8(0), uint16(70), []byte("damage"), false)
	f.Add(uint8(1), uint16(0), files[names[0]], true)
	f.Add(uint8(len(names)-1), uint16(40), make([]byte, 9), false)
	f.Fuzz(func(t *testing.T, file uint8, off uint16, junk []byte, noManifest bool) {
		m, name := disk.Clone(), names[int(file)%len(names)]
		overwrite(t, m, name, int(off)%(len(files[name])+1), junk)
		if noManifest {
			require.NoError(t, m.Remove("log/"+manifestName))
		}
		got, _, _ := salvageAll(t, m)
		for key, payload := range got {
			require.Equal(t, want[key], payload)
		}
		requireRepaired(t, m, got)
	})
}
