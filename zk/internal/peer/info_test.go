package peer

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/identity"
)

// FuzzPeerInfo reads peerInfos that anybody may have written: no more memory than they have
// bytes, and what is read is written as it was.
func FuzzPeerInfo(f *testing.F) {
	f.Add((&Info{Flags: InfoCommitted | InfoVoters, Incarnation: 1, Serial: 2, VotersHash: 3, Ensemble: identity.EnsembleID{4}, Directory: "/data"}).append(nil))
	f.Add((&Info{}).append(nil))
	f.Add((&Info{Flags: InfoCommitted | InfoMoving, Ensemble: identity.EnsembleID{2}, Moves: []identity.Move{{From: identity.EnsembleID{1}, To: identity.EnsembleID{2}, At: 3}}}).append(nil))
	f.Add([]byte{0, 38})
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
