package backupfile

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// sample returns a stream with random znodes, and one frame of batches.
func sample(t testing.TB, rng *rand.Rand, batches []byte) (stream []byte, znodes []Znode) {
	var out bytes.Buffer
	w := NewWriter(&out)
	require.NoError(t, JSON(w, KindHeader, &Header{ID: "x", Zxid: 7}))
	for range 1 + rng.IntN(5) {
		z := Znode{
			Path: "/é", Data: [][]byte{nil, {}, {0, 1}}[rng.IntN(3)], ACL: []ACL{{rng.Int32(), "digest", "a:b"}}, Czxid: rng.Int64(), Mzxid: rng.Int64(),
			Pzxid: rng.Int64(), Ctime: -rng.Int64(), Mtime: rng.Int64(), Version: rng.Int32(), Aversion: -1, Creates: rng.Int32(),
			Container: rng.IntN(2) == 0, TTL: rng.Int64(),
		}
		require.NoError(t, w.Znode(&z))
		znodes = append(znodes, z)
	}
	require.NoError(t, w.Frame(KindPartition, []byte("{}")))
	require.NoError(t, w.Frame(KindBatches, batches))
	n, err := w.Close()
	require.NoError(t, err)
	require.EqualValues(t, out.Len(), n)
	return out.Bytes(), znodes
}

func readAll(stream []byte) (znodes []Znode, batches []byte, err error) {
	for r := NewReader(bytes.NewReader(stream)); err == nil; {
		kind, payload, failed := r.Next(nil)
		err = failed
		if kind == KindBatches {
			batches = payload
		} else if kind == KindZnodes {
			err = EachZnode(payload, func(z *Znode) error {
				znodes = append(znodes, *z)
				znodes[len(znodes)-1].ACL = slices.Clone(z.ACL)
				return nil
			})
		}
	}
	return znodes, batches, err
}

func TestRoundTrip(t *testing.T) {
	for seed := range byte(12) {
		source := rand.NewChaCha8([32]byte{seed})
		rng, batches := rand.New(source), make([]byte, 1000<<seed) // zeros are what compresses best
		if seed%2 == 0 {
			_, _ = source.Read(batches)
		}
		stream, znodes := sample(t, rng, batches)
		require.Equal(t, seed%2 == 0, len(stream) > len(batches), "seed %d", seed)
		gotZnodes, gotBatches, err := readAll(stream)
		require.Equal(t, io.EOF, err, "seed %d", seed)
		require.Equal(t, znodes, gotZnodes)
		require.True(t, bytes.Equal(batches, gotBatches))
	}
}

func TestEveryCutAndEveryFlippedBit(t *testing.T) {
	stream, _ := sample(t, rand.New(rand.NewPCG(1, 1)), make([]byte, 200))
	for at := range stream {
		_, _, err := readAll(stream[:at])
		require.ErrorIs(t, err, ErrDamaged, "cut at %d", at)
		for bit := range 8 {
			stream[at] ^= 1 << bit
			_, _, err = readAll(stream)
			require.ErrorIs(t, err, ErrDamaged, "bit %d of byte %d", bit, at)
			stream[at] ^= 1 << bit
		}
	}
}

// A frame beyond the bound of its kind is refused by its header.
func TestLimitsComeBeforeAllocation(t *testing.T) {
	for _, kind := range []Kind{KindHeader, KindZnodes, KindPartition, KindBatches, kindEnd} {
		stream := append([]byte(Magic), version)
		chain := crc32.Checksum(stream, castagnoli)
		add := func(kind Kind, length int64, stored string) {
			head := []byte{byte(kind), codecNone}
			for _, n := range []uint32{uint32(length), uint32(length), crc32.Checksum([]byte(stored), castagnoli)} {
				head = binary.BigEndian.AppendUint32(head, n)
			}
			chain = crc32.Update(chain, castagnoli, head)
			stream = append(binary.BigEndian.AppendUint32(append(stream, head...), chain), stored...)
		}
		add(KindHeader, 2, "{}")
		if kind == KindBatches {
			add(KindPartition, 2, "{}")
		}
		add(kind, kind.bytesMax()+1, "")
		_, _, err := readAll(stream)
		require.ErrorContains(t, err, "at most", "%c", kind)
	}
}

func FuzzReader(f *testing.F) {
	stream, znodes := sample(f, rand.New(rand.NewPCG(1, 1)), make([]byte, 200))
	f.Add(stream)
	f.Add(znodes[0].appendTo(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		_, _, err := readAll(b)
		if !bytes.Equal(b, stream) {
			require.ErrorIs(t, err, ErrDamaged)
		}
		if err := EachZnode(b, func(*Znode) error { return nil }); err != nil {
			require.ErrorIs(t, err, ErrDamaged)
		}
	})
}
