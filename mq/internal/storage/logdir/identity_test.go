package logdir

import (
	"encoding/json"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// No flipped bit makes an identity file name another broker, directory, cluster or version.
func TestIdentityShowsEveryFlippedBit(t *testing.T) {
	id := identity{Version: packedVersion, Broker: 12, Directory: zklayout.NewID(rand.New(rand.NewPCG(1, 2))), Cluster: "a-cluster"}
	id.Checksum = id.checksum()
	data, err := json.Marshal(id)
	require.NoError(t, err)
	for bit := range 8 * len(data) {
		flipped := slices.Clone(data)
		flipped[bit/8] ^= 1 << (bit % 8)
		got, err := decodeIdentity(flipped)
		got.Checksum = id.Checksum
		if err == nil {
			require.Equal(t, id, got, "%s", flipped)
		} else {
			require.ErrorIs(t, err, ErrIdentityDamaged)
		}
	}
}

func TestIdentityOfAnEarlierRelease(t *testing.T) {
	id, err := decodeIdentity([]byte(`{"version":1,"broker":0,"directory":"sdkaefEGTNS-ahMCwYZ3TA"}`))
	require.NoError(t, err)
	require.Equal(t, "sdkaefEGTNS-ahMCwYZ3TA", id.Directory.String())
}
