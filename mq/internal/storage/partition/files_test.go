package partition

import (
	"encoding/hex"
	"math"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// goldenState is a state with something in every field.
func goldenState(tb testing.TB) *state {
	st := newState(3, 50)
	s := batch.NewSpec()
	s.ProducerID, s.ProducerEpoch, s.BaseSequence = 77, 2, 0
	for i := range int32(7) {
		s.BaseOffset, s.LeaderEpoch = st.end, i/2
		if i == 6 {
			s.ProducerID, s.Attributes = 78, batch.Transactional
			s.BaseSequence = math.MaxInt32
		}
		b := build(s, 2, 5, 1000*int64(i), batch.None)
		h, err := batch.Check(b)
		require.NoError(tb, err)
		require.NoError(tb, st.apply(&h, b))
		s.BaseSequence += 2
	}
	return st
}

// goldenMarker ends a producer's transaction.
func goldenMarker(tb testing.TB, st *state, producer int64, how batch.ControlType) {
	s := batch.Spec{BaseOffset: st.end, LeaderEpoch: st.lastEpoch, ProducerID: producer, ProducerEpoch: 3}
	b := batch.AppendMarker(nil, s, batch.Marker{Type: how, CoordinatorEpoch: 4, Timestamp: 7000})
	h, err := batch.Check(b)
	require.NoError(tb, err)
	require.NoError(tb, st.apply(&h, b))
}

// TestGoldenFiles: the bytes of the files, which later versions must read.
func TestGoldenFiles(t *testing.T) {
	m := meta{topicID: [16]byte{0xaa, 15: 0xbb}, logStart: 5, end: 1 << 33, dirty: true}
	const wantMeta = "5656504d01aa0000000000000000000000000000bb0000000000000005000000020000000001c9338258"
	const wantState = "5656505301221e062c8da5f7e25d040006020e0416061e029a0104924e01010504060a0ed20f080a0e12a21f0c0e1216f22e" +
		"1012161ac23e14161a1e924e9c0104e25d1e0101feffffff0f001e22e25d060a020ed20f12a21f16f22e1ac23e1e924eb201" +
		"915608c9"
	const wantStateV2 = "5656505302221e062c8da5f7e25d040006020e0416061e029a0104924e01010504060a0ed20f080a0e12a21f0c0e1216f22e" +
		"1012161ac23e14161a1e924e9c0104e25d1e0101feffffff0f001e22e25d060a020ed20f12a21f16f22e1ac23e1e924eb201" +
		"1e8e414fa2"
	require.Equal(t, wantMeta, hex.EncodeToString(m.encode()))
	got, err := decodeMeta(m.encode())
	require.NoError(t, err)
	require.Equal(t, m, got)

	st := goldenState(t)
	st.untimedBelow = 15
	require.Equal(t, wantStateV2, hex.EncodeToString(st.encode()))
	back, err := decodeState(st.encode())
	require.NoError(t, err)
	back.indexEvery = st.indexEvery
	require.Equal(t, st, back)

	v1, err := hex.DecodeString(wantState)
	require.NoError(t, err)
	back, err = decodeState(v1)
	require.NoError(t, err)
	back.indexEvery, st.untimedBelow = st.indexEvery, st.end
	require.Equal(t, st, back, "all times of format 1 are in doubt")
	_, err = decodeState(frameFile(stateMagic, formatV3+1, func(b []byte) []byte { return b }))
	require.ErrorContains(t, err, "format 4, this program knows 3")

	const wantStateV3 = "56565053032624061bb38f94b06d040006020e0416061e029a0106b06d0108009c0106b06d010800080a020ed20f12a21f16f22e" +
		"1ac23e1e924e22e25d24b06d9c01002422011e22019c011e22247617566d"
	st = goldenState(t)
	goldenMarker(t, st, 78, batch.Abort)
	goldenMarker(t, st, 77, batch.Commit)
	require.Equal(t, wantStateV3, hex.EncodeToString(st.encode()))
	back, err = decodeState(st.encode())
	require.NoError(t, err)
	back.indexEvery = st.indexEvery
	st.txns.open = nil // empty, but not nil
	require.Equal(t, st, back)
}

func FuzzFiles(f *testing.F) {
	m := meta{topicID: [16]byte{1}, logStart: 5, end: 9}
	f.Add(m.encode()[5:])
	f.Add(goldenState(f).encode()[5:])
	ended := goldenState(f)
	goldenMarker(f, ended, 78, batch.Abort)
	f.Add(ended.encode()[5:])
	f.Fuzz(func(t *testing.T, body []byte) {
		// With a right checksum, so that the fields behind it are reached.
		sealed := func(magic string, format byte) []byte {
			return frameFile(magic, format, func(b []byte) []byte { return append(b, body...) })
		}
		file := sealed(metaMagic, formatV1)
		if m, err := decodeMeta(file); err == nil {
			require.Equal(t, file, m.encode())
		}
		for _, format := range []byte{formatV1, formatV2, formatV3} {
			if st, err := decodeState(sealed(stateMagic, format)); err == nil {
				again, err := decodeState(st.encode())
				require.NoError(t, err)
				require.Equal(t, st, again)
			}
		}
		_, _ = decodeMeta(body)
		_, _ = decodeState(body)
	})
}

// FuzzLogContent opens a partition whose log holds records that are no batches,
// or batches that do not follow one another: an error, never a panic.
func FuzzLogContent(f *testing.F) {
	f.Add(uint64(0), placed(0, 0, 2), uint64(2), placed(2, 0, 2))
	f.Add(uint64(5), placed(5, 9, 2), uint64(6), placed(6, 0, 2))
	f.Add(uint64(0), []byte("x"), uint64(1<<63), placed(2, 0, 2))
	f.Fuzz(func(t *testing.T, k1 uint64, b1 []byte, k2 uint64, b2 []byte) {
		if k1 >= k2 || k2 > wal.KeyMax {
			return
		}
		fsys := vfs.NewMem()
		require.NoError(t, fsys.MkdirAll("data/t-0", 0o700))
		l, err := wal.Open("data/t-0/log", wal.Config{FS: fsys, NoLock: true})
		require.NoError(t, err)
		require.NoError(t, l.Append(wal.Record{Key: k1, Payload: b1}, wal.Record{Key: k2, Payload: b2}))
		require.NoError(t, l.Close())
		m := meta{dirty: true}
		require.NoError(t, vfs.WriteFile(fsys, "data/t-0/meta", m.encode()))
		p, err := Open(Config{Dir: "data/t-0", FS: fsys})
		if err != nil {
			return
		}
		defer p.Abort()
		out, err := p.Read(nil, p.LogStart(), math.MaxInt32, math.MaxInt64)
		require.NoError(t, err)
		require.Len(t, out, len(b1)+len(b2))
		_, _, _ = p.Reader.OffsetForTimestamp(0, math.MaxInt64)
		require.NoError(t, p.StartEpoch(math.MaxInt32))
		_, _ = p.produce(math.MaxInt32, plain(1, 1, 0), 0)
		require.NoError(t, p.Err())
	})
}

// scenario is a life of a partition with every kind of change in it. It stops at
// the first error.
func scenario(p *Partition) (synced int64, err error) {
	steps := []func() error{
		func() error { return p.StartEpoch(1) },
		func() error { _, err := p.produce(1, plain(3, 100, 0), 0); return err },
		func() error { _, err := p.produce(1, idempotent(1, 0, 0, 3), 0); return err },
		p.Flush,
		func() error { return p.Checkpoints.writeIfGrownBy(anyChange) },
		func() error { _, err := p.produce(1, plain(3, 600, 0), 0); return err },
		func() error { return p.Follow(2) },
		func() error { _, err := p.AppendAsFollower(2, placed(9, 2, 3)); return err },
		p.Flush,
		func() error { return p.Retention.DeleteRecordsBefore(4) },
		func() error { return p.Checkpoints.writeIfGrownBy(anyChange) },
		func() error { _, err := p.TruncateTo(2, 10); return err },
		func() error { _, err := p.AppendAsFollower(2, placed(9, 2, 2)); return err },
		p.Flush,
		func() error { return p.TruncateFullyAndStartAt(2, 20, 0, nil) },
		func() error { _, err := p.AppendAsFollower(2, placed(20, 2, 2)); return err },
		p.Close,
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return synced, err
		}
	}
	return p.LEO(), nil
}

// Each disk operation fails in turn, and the caller gets the error. After a crash at that moment the partition opens,
// its state equals a replay of its log, and its log is one that the scenario has passed through.
func TestErrorWalk(t *testing.T) {
	for name, names := range map[string]vfs.NameSync{
		"synced directories": vfs.NamesByDir, "renames go through": vfs.NamesByRename, "only files are synced": vfs.NamesByFile,
	} {
		t.Run(name, func(t *testing.T) {
			errorWalk(t, names, vfs.ErrLocked) // any error
			errorWalk(t, names, unsynced.ErrUnwritten)
		})
	}
}

func errorWalk(t *testing.T, names vfs.NameSync, fault error) {
	valid := map[int64]bool{}
	for _, end := range []int64{0, 3, 6, 9, 11, 12, 20, 22} {
		valid[end] = true
	}
	for at := 0; ; at++ {
		mem := vfs.NewMemNames(names)
		var (
			mu    sync.Mutex // the flusher works too
			n     int
			image *vfs.Mem
		)
		rng := rand.New(rand.NewPCG(uint64(at), 5))
		fsys := vfs.Inject(mem, func(op vfs.Op) error {
			if !op.Changes() {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			n++
			if n-1 == at {
				image = mem.CrashClone(rng)
				return fault
			}
			return nil
		})
		f := wal.NewFlusher(1)
		p, err := Open(Config{Dir: "data/t-0", FS: fsys, Flusher: f, Settings: Settings{SegmentBytes: 1 << 10}})
		require.NoError(t, err)
		_, err = scenario(p)
		p.Abort()
		require.NoError(t, f.Close())
		if image == nil {
			require.NoError(t, err)
			require.Greater(t, at, 50)
			break
		}
		for _, disk := range []*vfs.Mem{image, mem.CrashClone(rng), mem} {
			b := newBench(t, disk, func(c *Config) { c.TopicID = [16]byte{}; c.Settings.SegmentBytes = 1 << 10 })
			require.True(t, valid[b.LEO()], "operation %d: log end %d", at, b.LEO())
			b.sameAsReplay()
			b.all()
			b.follow(7)
			_, err := b.AppendAsFollower(7, placed(b.LEO(), 7, 2))
			require.NoError(t, err)
			b.reopen()
			b.sameAsReplay()
			end := b.LEO()
			b.crash(disk.Clone()) // has lost what only the page cache showed
			require.Equal(t, end, b.LEO(), "operation %d", at)
			b.all()
			b.Abort()
		}
	}
}

// A start after a kill opens only the files that are there, each once.
func TestRecoveryOpensOnlyWhatIsThere(t *testing.T) {
	mem := vfs.NewMem()
	b := newBench(t, mem, nil).lead(0)
	_, err := b.produce(0, plain(1, 10, 1000), 1000)
	require.NoError(t, err)
	require.NoError(t, b.Flush())
	var opened []string
	b.crash(vfs.Inject(mem.Clone(), func(op vfs.Op) error {
		if op.Kind == vfs.OpOpen {
			opened = append(opened, filepath.Base(op.Name))
		}
		return nil
	}))
	require.EqualValues(t, 1, b.LEO())
	require.Equal(t, []string{metaFile, "MANIFEST", "00000001.seg"}, opened)
}
