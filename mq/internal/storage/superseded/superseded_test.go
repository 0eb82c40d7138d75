package superseded

import (
	"bytes"
	"math/rand/v2"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/storage/writeback"
	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func free(int) error { return nil }

func TestFind(t *testing.T) {
	const records, from = 20_000, 5000
	rng, mem := rand.New(rand.NewPCG(1, 2)), vfs.NewMem()
	f := NewFinder(mem, "keys")
	defer f.Close()
	keys, last := make([][]byte, records), map[string]int{}
	for i := range keys {
		switch rng.IntN(8) {
		case 0: // no key
		case 1:
			keys[i] = []byte{} // a key, and so frequent that its bucket overflows
		default:
			keys[i] = []byte(strconv.Itoa(rng.IntN(records / 2)))
		}
		if keys[i] != nil && i >= from {
			last[string(keys[i])] = i
		}
		require.NoError(t, f.Add(keys[i]))
	}
	require.Positive(t, f.size)
	names, err := mem.ReadDir(".")
	require.NoError(t, err)
	require.Empty(t, names, "a crash would leave the file")
	found, err := f.Find(from, free)
	require.NoError(t, err)
	for i, key := range keys {
		if want := key != nil && last[string(key)] > i; found.Has(uint64(i)) != want {
			t.Fatalf("record %d is superseded: %v, want %v", i, !want, want)
		}
	}
	require.False(t, found.Has(2*records))

	_, err = f.file.WriteAt(bytes.Repeat([]byte{0xff}, entryBytes), 0)
	require.NoError(t, err)
	_, err = f.Find(from, free)
	require.ErrorIs(t, err, ErrChanged)
}

func TestFileSyncsAsItGoes(t *testing.T) {
	disk := unsynced.NewDisk()
	f := NewFinder(disk.FS, "keys")
	defer f.Close()
	for range 100_000 {
		require.NoError(t, f.Add([]byte("one bucket")))
	}
	disk.RequireAtMost(t, writeback.StepBytes)
}
