package crcfix

import (
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMend(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 500 {
		body := make([]byte, 2+rng.IntN(600))
		for i := range body {
			body[i] = byte(rng.Uint32())
		}
		init := rng.Uint32()
		sum := func(b []byte) uint32 { return crc32.Update(init, table, b) }
		mask, at := byte(1+rng.IntN(255)), rng.IntN(len(body)-1)

		b := slices.Clone(body)
		b[at] ^= mask
		require.True(t, Mend(b, sum(b), sum(body)))
		require.Equal(t, body, b)

		require.True(t, Mend(b, sum(b), sum(body)^uint32(mask)<<(at%4*8)), "the stored checksum is wrong")
		require.Equal(t, body, b)

		b[at] ^= mask
		b[at+1] ^= 1
		require.False(t, Mend(b, sum(b), sum(body)), "two bytes are wrong")
	}
}
