package partition

import (
	"bytes"
	"encoding/binary"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// untimed makes a batch as sarama up to 1.45.0 does: without a maximal timestamp.
func untimed(n int, ts int64, c batch.Codec) []byte {
	b := build(batch.NewSpec(), n, 100, ts, c)
	batch.SetMaxTimestamp(b, batch.NoTimestamp)
	return b
}

// notGzip makes a batch of one record at ts that says that it is compressed.
func notGzip(ts int64) []byte {
	var b batch.Builder
	if err := b.Append(ts, nil, make([]byte, 100), nil); err != nil {
		panic(err)
	}
	s := batch.NewSpec()
	s.LeaderEpoch = 0
	out, err := b.BuildCompressed(s, batch.Gzip, func(dst, _ []byte) ([]byte, error) { return append(dst, "no gzip"...), nil })
	if err != nil {
		panic(err)
	}
	return bytes.Clone(out)
}

// TestHeaderTimestampsAreCorrected: the time of a batch is that of its records, whatever
// its producer wrote into the header.
func TestHeaderTimestampsAreCorrected(t *testing.T) {
	for c := batch.None; c <= batch.Zstd; c++ {
		b := newBench(t, vfs.NewMem(), nil).lead(0)
		for i := range int64(40) {
			rec := untimed(10, 1000*i, c)
			if i%2 == 0 {
				batch.SetMaxTimestamp(rec, 1<<50)
			}
			b.add(0, rec)
		}
		rest := b.all()
		for i := range int64(40) {
			h, one, after, err := batch.Cut(rest)
			require.NoError(t, err)
			require.NoError(t, h.VerifyCRC(one))
			require.Equal(t, 1000*i+9, h.MaxTimestamp)
			rest = after
		}
		found, ok, err := b.Reader.OffsetForTimestamp(33_004, math.MaxInt64)
		require.NoError(t, err)
		require.True(t, ok)
		require.Equal(t, Found{Offset: 334, Timestamp: 33_004}, found)
		_, ok, err = b.Reader.OffsetForTimestamp(40_000, math.MaxInt64)
		require.NoError(t, err)
		require.False(t, ok)

		b.Configure(Settings{RetentionMillis: 50_000})
		start, err := b.Retention.Apply(50_000, math.MaxInt64)
		require.NoError(t, err)
		require.Zero(t, start, "all records are young enough")
		b.sameAsReplay()
	}
}

// Records that no consumer could read are refused as invalid. They are not reported as corrupt, which would make the
// producer send them again.
func TestRecordsMustBeReadable(t *testing.T) {
	b := newBench(t, vfs.NewMem(), nil).lead(0)
	changed := func(c batch.Codec, change func(b []byte)) []byte {
		rec := build(batch.NewSpec(), 5, 100, 1000, c)
		change(rec)
		batch.SetMaxTimestamp(rec, 1004) // new CRC
		return rec
	}
	bomb := func(size int) []byte {
		var b batch.Builder
		require.NoError(t, b.Append(1, nil, make([]byte, size), nil))
		out, err := b.BuildCompressed(batch.NewSpec(), batch.Zstd, func(dst, src []byte) ([]byte, error) {
			return codec.Compress(dst, src, batch.Zstd, 0)
		})
		require.NoError(t, err)
		return out
	}
	for name, c := range map[string]struct {
		records []byte
		want    error
		says    string
	}{
		"key beyond the record": {changed(batch.None, func(b []byte) { b[batch.HeaderLen+5] = 250 }), ErrInvalidRecord, "record of length"},
		"offset delta":          {changed(batch.None, func(b []byte) { b[batch.HeaderLen+4] = 4 }), ErrInvalidRecord, "offset delta 2, want 0"},
		"one record less":       {changed(batch.None, func(b []byte) { b[26], b[60] = 3, 4 }), ErrInvalidRecord, "bytes after the last record"},
		"one record more":       {changed(batch.LZ4, func(b []byte) { b[26], b[60] = 5, 6 }), ErrInvalidRecord, "record length"},
		"more than last offset": {changed(batch.None, func(b []byte) { b[60] = 6 }), ErrInvalidRecord, "record count 6"},
		"other codec":           {changed(batch.LZ4, func(b []byte) { b[22] = byte(batch.Snappy) }), ErrInvalidRecord, "corrupt snappy data"},
		"not compressed":        {notGzip(1000), ErrInvalidRecord, "corrupt gzip data"},
		"unfolds to too much":   {bomb(codec.DefaultLimit), ErrMessageTooLarge, "decompressed size"},
	} {
		_, err := b.produce(0, c.records, 5000)
		require.ErrorIs(t, err, c.want, name)
		require.ErrorContains(t, err, c.says, name)
		require.NotErrorIs(t, err, batch.ErrCorrupt, name)
	}
	require.Zero(t, b.LEO())
	b.add(0, bomb(1<<19))
}

// TestInspectAllocations: what a batch costs in memory does not grow with its
// records.
func TestInspectAllocations(t *testing.T) {
	b := newBench(t, vfs.NewMem(), nil).lead(0)
	for c := batch.None; c <= batch.Zstd; c++ {
		rec := build(batch.NewSpec(), 2000, 100, 1000, c)
		require.Less(t, testing.AllocsPerRun(10, func() {
			if _, err := b.Inspect(rec, 5000, nil); err != nil {
				panic(err)
			}
		}), 100.0, c)
	}
}

// TestTimeLimitIsForRecords: message.timestamp.difference.max.ms looks at records,
// as Kafka does, and not at what a header leaves out.
func TestTimeLimitIsForRecords(t *testing.T) {
	b := newBench(t, vfs.NewMem(), func(c *Config) { c.Settings.TooOld, c.Settings.TooNew = 101, 101 }).lead(0)
	b.add(0, untimed(5, 5000, batch.None))
	b.add(0, untimed(1, batch.NoTimestamp, batch.None)) // a record without a time
	late := untimed(5, 5097, batch.None)
	batch.SetMaxTimestamp(late, 5000)
	_, err := b.produce(0, late, 5000)
	require.ErrorIs(t, err, ErrInvalidTimestamp)
}

// TestOldLogs: logs hold batches without a maximal timestamp, from before leaders
// looked at records. They are as old as their segments, and are found by time.
func TestOldLogs(t *testing.T) {
	for _, format := range []byte{formatV1, formatV2} {
		synctest.Test(t, func(t *testing.T) {
			b := newBench(t, vfs.NewMem(), nil).follow(0)
			start := time.Now()
			at := func(i int) int64 { return start.Add(time.Duration(i) * time.Minute).UnixMilli() }
			for i := range 200 {
				rec := untimed(1, time.Now().UnixMilli(), batch.Codec(i%5))
				batch.SetBaseOffset(rec, int64(i))
				batch.SetLeaderEpoch(rec, 0)
				_, err := b.AppendAsFollower(0, rec)
				require.NoError(t, err)
				time.Sleep(time.Minute)
			}
			require.NoError(t, b.Close())
			if format == formatV1 {
				asFormatV1(t, b)
			}
			b.open()
			for _, i := range []int{0, 1, 77, 199} {
				found, ok, err := b.Reader.OffsetForTimestamp(at(i), math.MaxInt64)
				require.NoError(t, err)
				require.True(t, ok)
				require.Equal(t, Found{Offset: int64(i), Timestamp: at(i)}, found)
			}
			_, ok, err := b.Reader.OffsetForTimestamp(at(200), math.MaxInt64)
			require.NoError(t, err)
			require.False(t, ok)

			b.Configure(Settings{RetentionMillis: time.Hour.Milliseconds()})
			first, err := b.Retention.Apply(at(60), math.MaxInt64)
			require.NoError(t, err)
			require.Zero(t, first, "nothing is older than an hour")
			first, err = b.Retention.Apply(at(160), math.MaxInt64)
			require.NoError(t, err)
			require.LessOrEqual(t, first, int64(100))
			require.Greater(t, first, int64(50), "they do not stay for ever")
			require.NoError(t, b.Close())
			require.NoError(t, b.flusher.Close())
		})
	}
}

// asFormatV1 writes the checkpoint of a closed partition anew as format 1 has it:
// without the last field, which is of two bytes here.
func asFormatV1(t *testing.T, b *bench) {
	name := b.store.dir.path(stateFile)
	file, err := vfs.ReadFile(b.fs, name, stateFileMax)
	require.NoError(t, err)
	_, body, err := unframeFile(stateMagic, formatV2, file)
	require.NoError(t, err)
	field := binary.AppendVarint(nil, 200)
	require.True(t, bytes.HasSuffix(body, field))
	v1 := frameFile(stateMagic, formatV1, func(b []byte) []byte { return append(b, bytes.TrimSuffix(body, field)...) })
	require.NoError(t, vfs.WriteFile(b.fs, name, v1))
}
