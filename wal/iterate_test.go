package wal_test

import (
	"bytes"
	"iter"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func TestIteratorsYieldBytesThatTheCallerOwns(t *testing.T) {
	l, err := wal.Open("log", wal.Config{FS: vfs.NewMem()})
	require.NoError(t, err)
	defer l.Close()
	payload := func(key uint64) []byte { return bytes.Repeat([]byte{byte(key)}, 4000) }
	const records = 1000
	for key := range uint64(records) {
		require.NoError(t, l.Append(wal.Record{Key: key, Payload: payload(key)}))
	}

	for _, all := range []iter.Seq2[wal.Record, error]{l.All(0), l.Backward(math.MaxUint64)} {
		var kept []wal.Record
		for rec, err := range all {
			require.NoError(t, err)
			kept = append(kept, rec)
		}
		require.Len(t, kept, records)
		for _, rec := range kept {
			require.Equal(t, payload(rec.Key), rec.Payload)
		}
	}
}

func TestReplayFromATruncatedKeyFails(t *testing.T) {
	cfg := wal.Config{FS: vfs.NewMem(), SegmentBytes: 256}
	l, err := wal.Open("log", cfg)
	require.NoError(t, err)
	defer func() { require.NoError(t, l.Close()) }()
	firstError := func(from uint64) error {
		for _, err := range l.All(from) {
			return err
		}
		return nil
	}
	// requireLowest checks the lowest key above 0 at which a replay may start, before and after a repair.
	requireLowest := func(key uint64) {
		t.Helper()
		for range 2 {
			require.NoError(t, firstError(0))
			require.NoError(t, firstError(key))
			if key > 1 {
				require.ErrorIs(t, firstError(key-1), wal.ErrGone)
			}
			require.NoError(t, l.Close())
			require.NoError(t, wal.Repair("log", wal.RepairConfig{FS: cfg.FS}))
			l, err = wal.Open("log", cfg)
			require.NoError(t, err)
		}
	}

	const gap = 10
	for key := uint64(100); key < 1000; key += gap {
		require.NoError(t, l.Append(wal.Record{Key: key, Payload: make([]byte, 50)}))
	}
	requireLowest(1)

	require.NoError(t, l.TruncateBefore(500))
	first, _ := l.First()
	requireLowest(first - gap + 1)

	require.NoError(t, l.Reset(5000))
	requireLowest(991)

	require.NoError(t, l.TruncateAfter(300))
	requireLowest(301)

	require.NoError(t, l.Reset(1))
	requireLowest(1)
}
