package apache

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/adler32"
	"io"
	"iter"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// nodes iterates over an image's znodes, parents first.
func (im *Image) nodes() iter.Seq2[string, *Node] {
	return func(yield func(string, *Node) bool) {
		for _, path := range im.Paths() {
			if !yield(path, im.Nodes[path]) {
				return
			}
		}
	}
}

// randomImage returns the state of a server that has some znodes of every kind.
func randomImage(r *rand.Rand) *Image {
	im := newImage(r.Int64())
	for range r.IntN(4) {
		im.Sessions[1+r.Int64N(1<<55)] = r.Int32()
	}
	owners := []int64{0, 0, Container.Owner(0), TTL.Owner(1 + r.Int64N(ownerTTLMax))}
	for id := range im.Sessions {
		owners = append(owners, Ephemeral.Owner(id))
	}
	lists := [][]jute.ACL{jute.OpenACL()}
	for range 3 {
		lists = append(lists, []jute.ACL{{Perms: r.Int32N(32), ID: jute.ID{Scheme: "ip", ID: fmt.Sprint(r.Uint32())}}, {Perms: 1, ID: jute.ID{Scheme: "sasl"}}})
	}
	paths := []string{""}
	for i := range 1 + r.IntN(40) {
		path := fmt.Sprintf("%s/%c-%d", paths[r.IntN(len(paths))], 'a'+rune(r.IntN(500)), i)
		if i == 0 {
			path = "/"
		}
		n := &Node{
			ACL: lists[r.IntN(len(lists))], Czxid: r.Int64(), Mzxid: r.Int64(), Pzxid: r.Int64(), Ctime: r.Int64(), Mtime: r.Int64(),
			Version: int32(r.Uint32()), Cversion: int32(r.Uint32()), Aversion: int32(r.Uint32()), Owner: owners[r.IntN(len(owners))],
		}
		if r.IntN(4) > 0 {
			n.Data = bytes.Repeat([]byte{byte(i)}, r.IntN(200))
		}
		im.add(path, n)
		if kind, _ := n.Kind(); kind != Ephemeral && i > 0 {
			paths = append(paths, path)
		}
	}
	return im
}

// TestWrittenIsRead round-trips random states, and checks that writing a loaded state yields the same bytes.
func TestWrittenIsRead(t *testing.T) {
	seed := rand.Uint64()
	r := rand.New(rand.NewPCG(seed, 0))
	for round := range 300 {
		im := randomImage(r)
		var file, again bytes.Buffer
		require.NoError(t, WriteSnapshot(&file, im.Zxid, im.Sessions, im.nodes()))
		got, err := ReadSnapshot(bytes.NewReader(file.Bytes()), im.Zxid)
		require.NoError(t, err, "seed %d, round %d", seed, round)
		require.Equal(t, im, got, "seed %d, round %d", seed, round)
		require.NoError(t, WriteSnapshot(&again, got.Zxid, got.Sessions, got.nodes()))
		require.Equal(t, file.Bytes(), again.Bytes(), "seed %d, round %d", seed, round)
	}
}

// TestDigest reproduces the digest that a server of release 3.8 wrote for the same znodes.
func TestDigest(t *testing.T) {
	const tail = 8 + 4 + 1 // of a checksum
	theirs := version2(t)["snapshot.11"].Data
	im, err := ReadSnapshot(bytes.NewReader(theirs), 0x11)
	require.NoError(t, err)
	var ours bytes.Buffer
	require.NoError(t, WriteSnapshot(&ours, im.Zxid, im.Sessions, im.nodes()))
	lastZxid := ours.Bytes()[ours.Len()-8-tail:]
	require.EqualValues(t, 0x11, binary.BigEndian.Uint64(lastZxid))
	digest := ours.Bytes()[:ours.Len()-8-tail]
	const size = 8 + 4 + 8
	require.Equal(t, theirs[len(theirs)-size-tail:len(theirs)-tail], digest[len(digest)-size-tail:len(digest)-tail])
}

// fullDisk accepts a limited number of bytes.
type fullDisk struct{ freeBytes int }

var errFull = errors.New("no space")

func (d *fullDisk) Write(p []byte) (int, error) {
	n := min(len(p), d.freeBytes)
	d.freeBytes -= n
	if n < len(p) {
		return n, errFull
	}
	return n, nil
}

// TestWriteFails checks that a write error is returned wherever it occurs.
func TestWriteFails(t *testing.T) {
	im := randomImage(rand.New(rand.NewPCG(1, 0)))
	im.Nodes["/"].Data = make([]byte, 600<<10)
	var whole bytes.Buffer
	require.NoError(t, WriteSnapshot(&whole, 1, im.Sessions, im.nodes()))
	for _, freeBytes := range []int{0, 300 << 10, 600 << 10, whole.Len() - 60, whole.Len() - 40, whole.Len() - 20, whole.Len() - 1} {
		require.ErrorIs(t, WriteSnapshot(&fullDisk{freeBytes}, 1, im.Sessions, im.nodes()), errFull, "%d of %d bytes", freeBytes, whole.Len())
	}
	require.NoError(t, WriteSnapshot(&fullDisk{whole.Len()}, 1, im.Sessions, im.nodes()))
}

// FuzzWrite writes whatever can be read, and reads the same. The input is what lies between a
// snapshot's header and its end: the checksum would keep most out.
func FuzzWrite(f *testing.F) {
	const header, end = 4 + 4 + 8, 5 + 13 + 20 + 13
	for _, name := range []string{"snapshot.0", "snapshot.11"} {
		b := version2(f)[name].Data
		f.Add(b[header : len(b)-end])
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		w := &writer{sum: adler32.New(), buf: appendInts(nil, snapshotMagic<<32|fileVersion, dbID)}
		var sealed, file bytes.Buffer
		w.out = bufio.NewWriter(io.MultiWriter(&sealed, w.sum))
		w.buf = jute.AppendString(append(w.buf, b...), "/")
		require.NoError(t, w.writeChecksum())
		im, err := ReadSnapshot(&sealed, 1)
		if err != nil {
			return
		}
		for _, n := range im.Nodes {
			if n.ACL == nil {
				return // a list that is nowhere, or has no entry: Load refuses it
			}
		}
		require.NoError(t, WriteSnapshot(&file, 1, im.Sessions, im.nodes()))
		got, err := ReadSnapshot(&file, 1)
		require.NoError(t, err)
		require.Equal(t, im.Sessions, got.Sessions)
		require.Equal(t, im.Nodes, got.Nodes)
	})
}
