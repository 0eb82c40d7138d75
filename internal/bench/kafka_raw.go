package bench

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// A raw batch has so many records of 1,000 bytes, and is just below the MiB that brokers take.
const rawRecords = 1030

func rawBatch() []byte {
	now := time.Now().UnixMilli()
	b := kmsg.RecordBatch{
		PartitionLeaderEpoch: -1, Magic: 2, LastOffsetDelta: rawRecords - 1, FirstTimestamp: now, MaxTimestamp: now,
		ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1, NumRecords: rawRecords,
	}
	for i := range int32(rawRecords) {
		r := kmsg.Record{OffsetDelta: i, Value: payload(1000)}
		r.Length = int32(len(r.AppendTo(nil)) - 1)
		b.Records = r.AppendTo(b.Records)
	}
	const lengthEnd, crcEnd = 12, 21
	raw := b.AppendTo(nil)
	b.Length, b.CRC = int32(len(raw)-lengthEnd), int32(crc32.Checksum(raw[crcEnd:], castagnoli))
	return b.AppendTo(nil)
}

// rawClient writes a batch that was built once, and reads batches without decoding them, by franz-go's connections.
type rawClient struct {
	*kgo.Client
	k     *kafka
	batch []byte
}

func newRawClient(l messageLog) (*rawClient, error) {
	k := l.(*kafka)
	c, err := k.client()
	return &rawClient{c, k, rawBatch()}, err
}

func (c *rawClient) close() error {
	c.Close()
	return c.k.Close()
}

func (c *rawClient) leader(partition int) *kgo.Broker {
	return c.Broker(int(c.k.topic.Partitions[partition].Leader))
}

func (c *rawClient) write(ctx context.Context, partition int) (int, error) {
	req := kmsg.NewPtrProduceRequest()
	req.Acks = -1
	req.Topics = []kmsg.ProduceRequestTopic{{
		Topic: mqTopic, TopicID: c.k.topic.ID, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: int32(partition), Records: c.batch}},
	}}
	resp, err := req.RequestWith(ctx, c.leader(partition))
	if err != nil {
		return 0, err
	}
	return len(c.batch), kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
}

// read fetches up to 8 MiB from an offset, and moves that on: behind the last batch, to the beginning.
func (c *rawClient) read(ctx context.Context, partition int, offset *int64) (int, error) {
	req, asked := kmsg.NewPtrFetchRequest(), kmsg.NewFetchRequestTopicPartition()
	asked.Partition, asked.FetchOffset, asked.PartitionMaxBytes = int32(partition), *offset, 8<<20
	req.Topics = []kmsg.FetchRequestTopic{{Topic: mqTopic, TopicID: c.k.topic.ID, Partitions: []kmsg.FetchRequestTopicPartition{asked}}}
	resp, err := req.RequestWith(ctx, c.leader(partition))
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err != nil {
		return 0, err
	}
	got := &resp.Topics[0].Partitions[0]
	if got.ErrorCode != 0 {
		return 0, kerr.ErrorForCode(got.ErrorCode)
	}
	n := 0
	for ; n+len(c.batch) <= len(got.RecordBatches); n += len(c.batch) {
		if base := int64(binary.BigEndian.Uint64(got.RecordBatches[n:])); base != *offset {
			return 0, fmt.Errorf("partition %d: a batch at offset %d, want %d", partition, base, *offset)
		}
		*offset += rawRecords
	}
	if *offset == got.HighWatermark {
		*offset = 1 // withTopic has written the first record
	}
	return n, nil
}

// megabytes calls fn in a closed loop on each of n goroutines, at least once, for dur or until the calls have moved limit bytes. It
// returns millions of bytes a second.
func megabytes(env *Env, n int, dur time.Duration, limit int64, fn func(goroutine int) (bytes int, err error)) (float64, error) {
	var g errgroup.Group
	var total atomic.Int64
	begin, seconds := time.Now(), env.stopwatch()
	for i := range n {
		g.Go(func() error {
			for {
				if moved, err := fn(i); err != nil || total.Add(int64(moved)) >= limit || time.Since(begin) >= dur {
					return err
				}
			}
		})
	}
	err := g.Wait()
	return float64(total.Load()) / 1e6 / seconds(), err
}

// writeBatches keeps one request in flight for each partition.
func writeBatches(_ context.Context, env *Env, l messageLog) (*Bench, error) {
	c, err := newRawClient(l)
	backMemory(3 * env.BytesMax)
	return &Bench{Close: c.close, Run: func(ctx context.Context) (float64, error) {
		return megabytes(env, mqPartitions, env.Dur, env.BytesMax, func(p int) (int, error) { return c.write(ctx, p) })
	}}, err
}

// readBatches likewise reads what was written before, again and again.
func readBatches(ctx context.Context, env *Env, l messageLog) (*Bench, error) {
	c, err := newRawClient(l)
	if err != nil {
		return nil, err
	}
	offsets := slices.Repeat([]int64{1}, mqPartitions)
	read := func(p int) (int, error) { return c.read(ctx, p, &offsets[p]) }
	if _, err = megabytes(env, mqPartitions, time.Hour, env.BytesMax, func(p int) (int, error) { return c.write(ctx, p) }); err == nil {
		_, err = megabytes(env, mqPartitions, env.Dur/4, env.BytesMax, read) // buffers grow to their working size
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return &Bench{Close: c.close, Run: func(context.Context) (float64, error) {
		return megabytes(env, mqPartitions, env.Dur, math.MaxInt64, read)
	}}, nil
}

// threeFiles appends raw batches to three files at once, syncs each, and says how many units of so many bytes that was a second. As
// with three replicas, a byte counts when it is there three times.
func threeFiles(unitBytes float64) func(context.Context, *Env) (*Bench, error) {
	return func(_ context.Context, env *Env) (*Bench, error) {
		dir, remove, err := env.TempDir()
		batch := rawBatch()
		backMemory(3 * env.BytesMax)
		return &Bench{Close: remove, Run: func(context.Context) (rate float64, err error) {
			var files [3]*os.File
			for i := range files {
				if files[i], err = os.Create(filepath.Join(dir, fmt.Sprint(i))); err != nil {
					return 0, err
				}
				defer files[i].Close()
			}
			rate, err = megabytes(env, len(files), env.Dur, env.BytesMax, func(i int) (int, error) {
				n, err := files[i].Write(batch)
				return n / len(files), errors.Join(err, unix.Fdatasync(int(files[i].Fd())))
			})
			return rate * 1e6 / unitBytes, err
		}}, err
	}
}

// threeSyncs writes a record over zeros in three files at once, and waits until all are synced.
func threeSyncs(_ context.Context, env *Env) (*Bench, error) {
	return &Bench{Run: func(context.Context) (float64, error) {
		var logs [3]walLog
		for i := range logs {
			dir, remove, err := env.TempDir()
			if err != nil {
				return 0, err
			}
			defer remove()
			if logs[i], err = openRaw(dir, walOptions{durable: true}); err != nil {
				return 0, err
			}
			defer logs[i].Close()
		}
		defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(runtime.NumCPU() + 2))
		record := payload(recordBytes)
		return latency(env.Dur, func(int) error {
			var g errgroup.Group
			for _, l := range logs[1:] {
				g.Go(func() error { return l.Put(record) })
			}
			return errors.Join(logs[0].Put(record), g.Wait())
		})
	}}, nil
}
