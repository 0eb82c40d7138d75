package codec

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// TestZstdStreamed decompresses frames that do not say their size, as librdkafka writes them, also where the result is
// many times larger than the first guess.
func TestZstdStreamed(t *testing.T) {
	for _, lines := range []int{1, 400, 4_000, 100_000} {
		var text, frame bytes.Buffer
		w, err := zstd.NewWriter(&frame)
		require.NoError(t, err)
		for i := range lines {
			fmt.Fprintf(&text, "k%d:value-%04d\n", i%7, i)
		}
		for b := text.Bytes(); len(b) > 0; b = b[min(len(b), 100_000):] {
			_, err = w.Write(b[:min(len(b), 100_000)])
			require.NoError(t, err)
			require.NoError(t, w.Flush())
		}
		require.NoError(t, w.Close())
		var h zstd.Header
		require.NoError(t, h.Decode(frame.Bytes()))
		require.False(t, h.HasFCS)
		got, err := Decompress(nil, frame.Bytes(), batch.Zstd, 0)
		require.NoError(t, err)
		require.Equal(t, text.Bytes(), got)
		if lines > 1 {
			_, err = Decompress(nil, frame.Bytes(), batch.Zstd, text.Len()-1)
			require.ErrorIs(t, err, ErrTooLarge)
		}
	}
}

// TestZstdLacksSpaceAtAnyByte lets the space for a streamed frame end at every byte of the result. decompressZstd
// retries only if the library reports that as ErrDecoderSizeExceeded, and would otherwise call a valid frame corrupt.
func TestZstdLacksSpaceAtAnyByte(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	var lines, noise, letters []byte
	for i := range 600 {
		lines = fmt.Appendf(lines, "k%d:%d\n", i%7, i)
		noise = append(noise, byte(r.Uint32()))
		letters = append(letters, 'a'+byte(r.IntN(26)))
	}
	blocks := [][]byte{lines, noise, letters, make([]byte, 600), lines}
	text := slices.Concat(blocks...)

	var frame bytes.Buffer
	w, err := zstd.NewWriter(&frame, zstd.WithEncoderConcurrency(1), zstd.WithAllLitEntropyCompression(true))
	require.NoError(t, err)
	for _, block := range blocks {
		_, err = w.Write(block)
		require.NoError(t, err)
		require.NoError(t, w.Flush())
	}
	require.NoError(t, w.Close())

	for limit := 1; limit < len(text); limit++ {
		_, err := decompressZstd(nil, frame.Bytes(), limit)
		require.ErrorIs(t, err, ErrTooLarge, "limit %d", limit)
	}
	got, err := decompressZstd(nil, frame.Bytes(), len(text))
	require.NoError(t, err)
	require.Equal(t, text, got)
}
