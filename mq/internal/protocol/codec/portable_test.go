package codec_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
)

// form is a records section, and what becomes of it.
type form struct {
	name    string
	codec   batch.Codec
	section []byte
	fate    fate
}

type fate int

const (
	accepted   fate = iota
	storedOnly      // refused from producers, but read if a broker has stored it
	unreadable
)

func written(t testing.TB, src []byte, open func(io.Writer) (io.WriteCloser, error)) []byte {
	var b bytes.Buffer
	w, err := open(&b)
	require.NoError(t, err)
	_, err = w.Write(src)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return b.Bytes()
}

func lz4Frame(t testing.TB, src []byte, options ...lz4.Option) []byte {
	return written(t, src, func(b io.Writer) (io.WriteCloser, error) {
		w := lz4.NewWriter(b)
		return w, w.Apply(options...)
	})
}

func zstdFrame(t testing.TB, src []byte, options ...zstd.EOption) []byte {
	return written(t, src, func(b io.Writer) (io.WriteCloser, error) {
		return zstd.NewWriter(b, append(options, zstd.WithEncoderConcurrency(1), zstd.WithEncoderCRC(false))...)
	})
}

// lz4Blocks is a frame of the given compressed blocks, with the given descriptor and its checksum.
func lz4Blocks(descriptor string, blocks ...string) []byte {
	b := []byte("\x04\x22\x4d\x18" + descriptor)
	for _, block := range blocks {
		b = append(binary.LittleEndian.AppendUint32(b, uint32(len(block))), block...)
	}
	return append(b, 0, 0, 0, 0)
}

func xerial(version uint32, blocks ...[]byte) []byte {
	b := append(binary.BigEndian.AppendUint32([]byte("\x82SNAPPY\x00"), version), 0, 0, 0, 1)
	for _, block := range blocks {
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(block))), block...)
	}
	return b
}

// forms returns sections of src, and some made by hand. kafka-clients 4.1.0 reads all that are accepted.
func forms(t testing.TB, src []byte) []form {
	gz := func(src []byte) []byte {
		return written(t, src, func(b io.Writer) (io.WriteCloser, error) { return gzip.NewWriter(b), nil })
	}
	const plain = "\x60\x40\x82" // independent blocks of 64 KiB
	head, tail := src[:len(src)/3], src[len(src)/3:]
	skippable, repeat := []byte("\x50\x2a\x4d\x18\x01\x00\x00\x00x"), []byte("\x0c\x0cabcd\x01\x04\x01\x00")
	window := func(descriptor byte) []byte { return []byte{0x28, 0xb5, 0x2f, 0xfd, 0, descriptor, 9, 0, 0, 'x'} }
	return []form{
		{"gzip", batch.Gzip, gz(src), accepted},
		{"gzip members", batch.Gzip, slices.Concat(gz(head), gz(tail), gz(nil)), accepted},
		{"gzip empty members", batch.Gzip, slices.Concat(bytes.Repeat(gz(nil), 20_000), gz(src)), storedOnly},
		{"gzip trailing bytes", batch.Gzip, append(gz(src), 0), unreadable},
		{"snappy bare", batch.Snappy, s2.EncodeSnappy(nil, src), accepted},
		{"snappy best", batch.Snappy, s2.EncodeSnappyBest(nil, src), accepted},
		{"snappy xerial", batch.Snappy, xerial(1, snappy.Encode(nil, head), snappy.Encode(nil, nil), snappy.Encode(nil, tail)), accepted},
		{"snappy xerial 0", batch.Snappy, xerial(0, snappy.Encode(nil, src)), accepted},
		{"s2 bare", batch.Snappy, repeat, storedOnly},
		{"s2 in xerial", batch.Snappy, xerial(1, snappy.Encode(nil, src), repeat), storedOnly},
		{"snappy stream", batch.Snappy, written(t, src, func(b io.Writer) (io.WriteCloser, error) { return snappy.NewBufferedWriter(b), nil }), unreadable},
		{"lz4", batch.LZ4, lz4Frame(t, src, lz4.BlockSizeOption(lz4.Block64Kb), lz4.ChecksumOption(false)), accepted},
		{"lz4 level 9", batch.LZ4, lz4Frame(t, src, lz4.BlockSizeOption(lz4.Block64Kb), lz4.CompressionLevelOption(lz4.Level9)), accepted},
		{"lz4 all options", batch.LZ4, lz4Frame(t, src, lz4.BlockChecksumOption(true), lz4.SizeOption(uint64(len(src)))), accepted},
		{"lz4 by hand", batch.LZ4, lz4Blocks(plain, "\x44abcd\x04\x00\x50vwxyz", "\x10a"), accepted},
		{"lz4 linked", batch.LZ4, lz4Blocks("\x40\x40\xc0", "\x10a"), storedOnly},
		{"lz4 legacy", batch.LZ4, lz4Frame(t, src, lz4.LegacyOption(true)), storedOnly},
		{"lz4 two frames", batch.LZ4, slices.Concat(lz4Frame(t, head), lz4Frame(t, tail)), storedOnly},
		{"lz4 skippable", batch.LZ4, slices.Concat(skippable, lz4Frame(t, src)), storedOnly},
		{"lz4 short last literals", batch.LZ4, lz4Blocks(plain, "\x44abcd\x04\x00\x10z"), storedOnly},
		{"lz4 ends in a match", batch.LZ4, lz4Blocks(plain, "\x44abcd\x04\x00"), storedOnly},
		{"lz4 empty block", batch.LZ4, lz4Blocks(plain, "\x00", "\x10a"), storedOnly},
		{"zstd", batch.Zstd, zstdFrame(t, src), accepted},
		{"zstd small window", batch.Zstd, zstdFrame(t, src, zstd.WithWindowSize(1<<10)), accepted},
		{"zstd frames", batch.Zstd, slices.Concat(skippable, zstdFrame(t, head), zstdFrame(t, tail)), accepted},
		{"zstd largest window", batch.Zstd, window(17 << 3), accepted},
		{"zstd larger window", batch.Zstd, window(17<<3 | 1), unreadable},
		{"zstd dictionary", batch.Zstd, zstdFrame(t, src, zstd.WithEncoderDictRaw(7, head)), unreadable},
		{"zstd match in an earlier frame", batch.Zstd, slices.Concat(zstdFrame(t, head), zstdFrame(t, head, zstd.WithEncoderDictRaw(0, head))), unreadable},
		{"zstd trailing bytes", batch.Zstd, append(zstdFrame(t, src), 0, 0, 0, 0, 0), unreadable},
	}
}

func TestPortableForms(t *testing.T) {
	for _, f := range forms(t, text(200_000)) {
		t.Run(f.name, func(t *testing.T) {
			stored, err := codec.Decompress(nil, f.section, f.codec, 1<<20)
			require.Equal(t, f.fate == unreadable, err != nil, "stored: %v", err)
			got, err := codec.DecompressPortable(nil, f.section, f.codec, 1<<20)
			if f.fate != accepted {
				require.ErrorIs(t, err, codec.ErrCorrupt)
				return
			}
			require.NoError(t, err)
			require.True(t, bytes.Equal(stored, got))
		})
	}
}

// All 65,536 LZ4 frame descriptors, with the right checksum: Kafka has three flags and four block sizes.
func TestPortableLZ4Descriptors(t *testing.T) {
	taken := 0
	for d := range 1 << 16 {
		frame := []byte{0x04, 0x22, 0x4d, 0x18, byte(d >> 8), byte(d), 0}
		if _, err := codec.DecompressPortable(nil, frame, batch.LZ4, 0); bytes.HasSuffix([]byte(err.Error()), []byte("ends early")) {
			taken++
		}
	}
	require.Equal(t, 8*4, taken)
}

// patchwork is n bytes of runs, noise and repetitions, which gives compressors every kind of ending.
func patchwork(r *rand.Rand, n int) []byte {
	b := make([]byte, 1, n+300)
	for len(b) < n {
		from, noisy := r.IntN(len(b)), r.IntN(3) == 0
		for i := range 1 + r.IntN(1<<r.IntN(9)) {
			if noisy {
				b = append(b, byte(r.Uint32()))
			} else {
				b = append(b, b[from+i])
			}
		}
	}
	return b[:n]
}

// Whatever our own producers write is accepted, at every level and around the ends of blocks.
func TestOwnOutputIsPortable(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	for i := range 300 {
		src := patchwork(r, []int{1, 64<<10 - 20}[i%2]+r.IntN(40))
		for _, c := range []batch.Codec{batch.Snappy, batch.LZ4, codecs[i%len(codecs)]} {
			z, err := codec.Compress(nil, src, c, r.IntN(4))
			require.NoError(t, err)
			got, err := codec.DecompressPortable(nil, z, c, 0)
			require.NoError(t, err, "%d %v", i, c)
			require.True(t, bytes.Equal(src, got))
		}
	}
}

// What is accepted is also read once it is stored, and a snappy block is accepted exactly if a decoder without S2 reads
// it.
func FuzzPortable(f *testing.F) {
	for _, form := range forms(f, text(300)) {
		f.Add(form.section[:min(len(form.section), 1000)], byte(form.codec))
	}
	f.Fuzz(func(t *testing.T, data []byte, which byte) {
		const limit = 1 << 16
		c := batch.Codec(which % byte(len(codecs)))
		got, err := codec.DecompressPortable(nil, data, c, limit)
		stored, storedErr := codec.Decompress(nil, data, c, limit)
		if err == nil {
			require.NoError(t, storedErr)
			require.True(t, bytes.Equal(stored, got))
		}
		if c == batch.Snappy && storedErr == nil && !bytes.HasPrefix(data, []byte("\x82SNAPPY")) {
			_, strictErr := snappy.DecodeStrict(nil, data)
			require.Equal(t, strictErr == nil, err == nil)
		}
	})
}

func TestBudget(t *testing.T) {
	bomb, err := codec.Compress(nil, make([]byte, 33<<20), batch.Zstd, 1)
	require.NoError(t, err)
	plain, err := codec.Compress(nil, noise(4<<20), batch.Snappy, 0)
	require.NoError(t, err)
	buf := make([]byte, 0, 34<<20)
	read := func(b *codec.Budget, section []byte, c batch.Codec) (n int) {
		for ; n < 40; n++ {
			if _, err := b.Decompress(buf, section, c); err == codec.ErrBudget {
				break
			}
		}
		return n
	}
	require.Equal(t, 4, read(new(codec.Budget), bomb, batch.Zstd))
	require.Equal(t, 3, read(new(codec.Budget), []byte("broken"), batch.Gzip), "failures count as the most that they can have cost")
	require.Equal(t, 40, read(new(codec.Budget), plain, batch.Snappy), "160 MiB that were sent are no bomb")
}

func BenchmarkPortable(b *testing.B) {
	src := text(256 << 10)
	for _, c := range []batch.Codec{batch.Snappy, batch.LZ4} {
		z, err := codec.Compress(nil, src, c, 0)
		require.NoError(b, err)
		for i, decompress := range []func(dst, src []byte, c batch.Codec, limit int) ([]byte, error){codec.Decompress, codec.DecompressPortable} {
			b.Run(fmt.Sprintf("%v/portable=%t", c, i == 1), func(b *testing.B) {
				b.SetBytes(int64(len(src)))
				var buf []byte
				for b.Loop() {
					buf, err = decompress(buf[:0], z, c, 0)
				}
				require.NoError(b, err)
			})
		}
	}
}
