package peer

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// FuzzPeerInfo reads peerInfos that anybody may have written: no more memory than they have
// bytes, and what is read is written as it was.
func FuzzPeerInfo(f *testing.F) {
	f.Add((&Info{Flags: InfoCommitted | InfoVoters, Incarnation: 1, Serial: 2, VotersHash: 3, Ensemble: identity.EnsembleID{4}, Directory: "/data"}).append(nil))
	f.Add((&Info{}).append(nil))
	f.Add((&Info{Flags: InfoCommitted | InfoMoving, Ensemble: identity.EnsembleID{2}, Moves: []identity.Move{{From: identity.EnsembleID{1}, To: identity.EnsembleID{2}, At: 3}}}).append(nil))
	f.Add((&Info{Release: release.Current, Lineage: identity.Lineage{Committed: 5, Marks: []identity.Mark{{Epoch: 1, After: 2, Nonce: 3}}}}).append(nil))
	f.Add([]byte{0, 38})
	f.Add([]byte{0xff, 0xff, 2, 'n', 'o'})
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := readInfo(bytes.NewReader(b))
		if err != nil {
			return
		}
		again, err := readInfo(bytes.NewReader(c.append(nil)))
		require.NoError(t, err)
		require.Equal(t, c, again)
		require.False(t, c.isForeignTo(again))
	})
}

// Earlier releases hang up on an Info of more than 8 KiB.
func TestLargestInfoFitsEarlierReleases(t *testing.T) {
	info := &Info{
		Voters: make([]zab.ServerID, 255), Directory: strings.Repeat("d", 1<<16), Moves: identity.DecodeMoves(make([]byte, 1<<16)),
		Release: release.Current, Lineage: identity.Lineage{Marks: identity.DecodeMarks(make([]byte, 1<<16))},
	}
	require.LessOrEqual(t, len(info.append(nil)), 8<<10)
}

func TestInfoTellsTheRelease(t *testing.T) {
	for tail, want := range map[string]release.Number{"": 0, "\x00": 0, "\x00\x01": 0, "\x00\x01\x00\x0c" + strings.Repeat("\x00", 9): 12} {
		info, err := decodeInfo(append(make([]byte, infoHead+2), tail...))
		require.NoError(t, err)
		require.Equal(t, want, info.Release, "%x", tail)
	}

	written := (&Info{Release: release.Current}).append(nil)
	require.Equal(t, []byte{0, 1}, written[2+infoHead+2:][:2], "no moves, and the byte before the number")
}
