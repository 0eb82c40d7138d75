package server

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
)

// FuzzPeerInfo reads peerInfos that anybody may have written: no more memory than they have
// bytes, and what is read is written as it was.
func FuzzPeerInfo(f *testing.F) {
	f.Add((&peerInfo{flags: infoSure | infoVoters, incarnation: 1, serial: 2, electorate: 3, ensemble: ensembleID{4}, directory: "/data"}).append(nil))
	f.Add((&peerInfo{}).append(nil))
	f.Add((&peerInfo{flags: infoSure | infoMoving, ensemble: ensembleID{2}, moves: []move{{ensembleID{1}, ensembleID{2}, 3}}}).append(nil))
	f.Add([]byte{0, 38})
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := readInfo(bytes.NewReader(b))
		if err != nil {
			return
		}
		again, err := readInfo(bytes.NewReader(c.append(nil)))
		require.NoError(t, err)
		require.Equal(t, c, again)
		require.False(t, c.foreign(again))
	})
}
