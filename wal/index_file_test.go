package wal

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// smallIndexes gives the small segments of the tests an index.
func smallIndexes(t testing.TB) {
	stride, least := indexStride, indexFileMin
	indexStride, indexFileMin = 128, 2
	t.Cleanup(func() { indexStride, indexFileMin = stride, least })
}

func indexFiles(t *testing.T, fs vfs.FS) []string {
	names, err := fs.ReadDir("d/log")
	require.NoError(t, err)
	return slices.DeleteFunc(names, func(n string) bool { return !strings.HasSuffix(n, indexSuffix) })
}

// indexedLog is a closed log of several segments with index files.
func indexedLog(t *testing.T) (*vfs.Mem, []Record) {
	fs := vfs.NewMem()
	l := openT(t, fs, Config{SegmentBytes: 4 << 10})
	want := recs(0, 30, seq(1, 150)...)
	for chunk := range slices.Chunk(want, 10) {
		require.NoError(t, l.Append(chunk...))
		require.NoError(t, l.Sync())
	}
	require.NoError(t, l.Close())
	require.Len(t, indexFiles(t, fs), len(l.Segments()))
	return fs, want
}

// TestIndexFiles: they are written when a segment is sealed and at Close, are
// used after Open, go with their segment, and are not needed.
func TestIndexFiles(t *testing.T) {
	smallIndexes(t)
	fs, want := indexedLog(t)
	l := openT(t, fs, Config{})
	require.Zero(t, l.Stats().IndexesLoaded, "Open reads none")
	for _, r := range want {
		k, ok, err := l.Floor(r.Key)
		require.NoError(t, err)
		require.True(t, ok)
		require.Equal(t, r.Key, k)
	}
	require.EqualValues(t, len(l.Segments()), l.Stats().IndexesLoaded)
	require.NoError(t, l.Append(recs(0, 30, 151)...))
	require.NoError(t, l.TruncateBefore(l.Segments()[2].First))
	require.Len(t, indexFiles(t, fs), len(l.Segments()))
	require.NoError(t, l.TruncateAfter(l.Segments()[1].First+3))
	require.Len(t, indexFiles(t, fs), 2)
	k, _, err := l.Floor(500)
	require.NoError(t, err)
	require.Equal(t, l.Segments()[1].Last, k)
	require.NoError(t, l.Close())

	for _, name := range indexFiles(t, fs) {
		require.NoError(t, fs.Remove("d/log/"+name))
	}
	l = openT(t, fs, Config{})
	k, _, err = l.Floor(want[len(want)/2].Key)
	require.NoError(t, err)
	require.Equal(t, min(want[len(want)/2].Key, l.Segments()[1].Last), k)
	require.NoError(t, l.Reset(0))
	require.Empty(t, indexFiles(t, fs))
}

// TestFirstSearchReadsLittle: the first search after Open reads a few stretches of
// a segment, and with an index one, whichever way the log came to be as it is.
func TestFirstSearchReadsLittle(t *testing.T) {
	const records = 16000 // 16 MB
	fill := func(l *Log, n int) {
		payload := make([]byte, 1000)
		for range n {
			require.NoError(t, l.Append(Record{l.Next(), payload}))
		}
	}
	closed := func(parts ...int) *vfs.Mem {
		fs := vfs.NewMem()
		for _, n := range parts {
			l := openT(t, fs, Config{SegmentBytes: 1 << 30})
			fill(l, n)
			require.NoError(t, l.Close())
		}
		return fs
	}
	lost := closed(records)
	require.NoError(t, lost.Remove("d/log/"+indexName(1)))
	lostThenMore := closed(records / 2)
	require.NoError(t, lostThenMore.Remove("d/log/"+indexName(1)))
	l := openT(t, lostThenMore, Config{SegmentBytes: 1 << 30})
	fill(l, records/2)
	require.NoError(t, l.Close())
	killed := vfs.NewMem()
	l = openT(t, killed, Config{SegmentBytes: 1 << 30})
	fill(l, records/2)
	require.NoError(t, l.Sync())
	fill(l, records/2)
	require.NoError(t, l.Sync())

	for _, c := range []struct {
		name string
		fs   *vfs.Mem
		most int
	}{
		{"closed", closed(records), 130 << 10},
		{"closed, opened and closed", closed(records/2, records/4, records/4), 130 << 10},
		{"without its index", lost, 1 << 20},
		{"without an index of its beginning", lostThenMore, 1 << 20},
		{"killed", killed.Clone(), 1 << 20},
	} {
		t.Run(c.name, func(t *testing.T) {
			read := 0
			l := openT(t, vfs.Inject(c.fs, func(op vfs.Op) error {
				if op.Kind == vfs.OpRead {
					read += op.Len
				}
				return nil
			}), Config{SegmentBytes: 1 << 30})
			require.Len(t, l.Segments(), 1)
			for i, key := range []uint64{records * 7 / 10, records / 5, records - 2, 1} {
				read = 0
				k, _, err := l.Floor(key)
				require.NoError(t, err)
				require.Equal(t, key, k)
				require.Less(t, read, c.most, "search %d", i)
				read = 0
				rec, err := l.NewReader(key).Prev()
				require.NoError(t, err)
				require.Equal(t, key-1, rec.Key)
				require.Less(t, read, 2*c.most, "search %d, backward", i)
			}
		})
	}
}

// TestDamagedIndexes: whatever becomes of an index file, the log finds its
// records: each byte flipped, cut at each length, of another segment, with
// entries that are wrong under a right checksum.
func TestDamagedIndexes(t *testing.T) {
	smallIndexes(t)
	fs, want := indexedLog(t)
	img := imageOf(t, fs, "d/log")
	name := indexName(1)
	whole := img[name]
	id := openT(t, fs, Config{}).Segments()[0].ID
	x, err := decodeIndex(whole, id)
	require.NoError(t, err)
	require.Greater(t, len(x.entries), 8)
	try := func(what string, b []byte) {
		img[name] = b
		l, err := Open("d/log", Config{FS: img.mount(t), NoLock: true})
		require.NoError(t, err)
		defer func() { require.NoError(t, l.Close()) }()
		last := int(l.Segments()[0].Last)
		for i := 0; i < last-1; i += 1 + last/4 {
			k, ok, err := l.Floor(want[i].Key)
			require.NoError(t, err, what)
			require.True(t, ok, what)
			require.Equal(t, want[i].Key, k, what)
			rec, err := l.NewReader(want[i].Key + 1).Prev()
			require.NoError(t, err, what)
			require.Equal(t, want[i], rec, what)
		}
	}
	for i := range whole {
		b := slices.Clone(whole)
		b[i] ^= 1 << (i % 8)
		try(fmt.Sprintf("flip at %d", i), b)
		try(fmt.Sprintf("cut at %d", i), whole[:i])
	}
	try("of another segment", img[indexName(2)])
	for i := range x.entries {
		for _, wrong := range []indexEntry{{x.entries[i].key, x.entries[i].off + 8}, {x.entries[i].key + 1, x.entries[i].off}} {
			y := sparseIndex{indexedEnd: x.indexedEnd, entries: slices.Clone(x.entries)}
			y.entries[i] = wrong
			try(fmt.Sprintf("entry %d is %v", i, wrong), encodeIndex(&y, id))
		}
	}
	try("covers too little", encodeIndex(&sparseIndex{indexedEnd: x.indexedEnd - 100, entries: x.entries[:3]}, id))
	try("covers too much", encodeIndex(&sparseIndex{indexedEnd: x.indexedEnd + 800, entries: x.entries}, id))
	try("covers what it does not", encodeIndex(&sparseIndex{indexedEnd: x.indexedEnd, entries: x.entries[:1]}, id))
}

// TestDamagedIndexBackward: a reader that goes backward through a large segment
// meets wrong entries on its way.
func TestDamagedIndexBackward(t *testing.T) {
	fs := vfs.NewMem()
	l := openT(t, fs, Config{})
	for k := range uint64(1000) {
		require.NoError(t, l.Append(recs(0, 150, k)...))
	}
	require.NoError(t, l.Close())
	l = openT(t, fs, Config{})
	_, _, err := l.Floor(500)
	require.NoError(t, err)
	require.EqualValues(t, 1, l.Stats().IndexesLoaded)
	x, id := l.segs[0].index, l.segs[0].id
	require.NoError(t, l.Close())
	for i := range x.entries {
		x.entries[i].off += 8 * int64(i%2)
	}
	require.NoError(t, vfs.WriteFile(fs, "d/log/"+indexName(1), encodeIndex(&x, id)))
	l = openT(t, fs, Config{})
	n := uint64(1000)
	for rec, err := range l.Backward(1000) {
		require.NoError(t, err)
		n--
		require.Equal(t, n, rec.Key)
	}
	require.Zero(t, n)
	require.EqualValues(t, 1, l.Stats().IndexesLoaded)
}
