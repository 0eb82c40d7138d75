package server

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
)

// FuzzPeerCard reads cards that anybody may have written: no more memory than they have
// bytes, and what is read is written as it was.
func FuzzPeerCard(f *testing.F) {
	f.Add((&peerCard{flags: cardSure | cardVoters, incarnation: 1, serial: 2, electorate: 3, ensemble: ensembleID{4}, directory: "/data"}).append(nil))
	f.Add((&peerCard{}).append(nil))
	f.Add((&peerCard{flags: cardSure | cardMoving, ensemble: ensembleID{2}, moves: []move{{ensembleID{1}, ensembleID{2}, 3}}}).append(nil))
	f.Add([]byte{0, 38})
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := readCard(bytes.NewReader(b))
		if err != nil {
			return
		}
		again, err := readCard(bytes.NewReader(c.append(nil)))
		require.NoError(t, err)
		require.Equal(t, c, again)
		require.False(t, c.foreign(again))
	})
}
