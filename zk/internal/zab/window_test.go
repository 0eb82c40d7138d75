package zab

import (
	"runtime"
	"testing"
	"weak"

	"github.com/stretchr/testify/require"
)

// appendEntries appends n entries of a size to a window, one at a time.
func appendEntries(w *window, n, size int) {
	for range n {
		w.append(Entry{Zxid: MakeZxid(1, uint32(w.end()+1)), Data: make([]byte, size)})
	}
}

// A restarted server trims its replayed log at once. A leader trims in steps, as a learner catches up.
func TestWindowFreesWhatItHasTrimmed(t *testing.T) {
	const replayed, kept = 10_000, 1000
	for _, step := range []uint64{replayed - kept, 100} {
		var w window
		appendEntries(&w, replayed, 600)
		early := weak.Make(&w.entries[replayed/2].Data[0])
		for len(w.entries) > kept {
			w.trim(w.start + step)
		}

		runtime.GC()
		require.Nil(t, early.Value(), "in steps of %d", step)
		require.Equal(t, MakeZxid(1, replayed-kept+1), w.entries[0].Zxid)
		require.Equal(t, MakeZxid(1, replayed), w.lastZxid())
	}
}

func TestSteadyLoadDoesNotCopyTheWindowWhenItTrims(t *testing.T) {
	const kept = 8192
	for _, batch := range []int{1, 300, kept / 4} {
		var w window
		appendEntries(&w, kept, 600)
		for range 5 * kept / batch {
			appendEntries(&w, batch, 600)
			last := &w.entries[len(w.entries)-1]
			w.trim(w.end() - kept)
			require.True(t, last == &w.entries[kept-1], "in batches of %d", batch)
		}
	}
}
