package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/zk"
)

// Znodes creates znodes in the cluster's ensemble, and deletes them.
func (s *Scaling) Znodes(ctx context.Context) error {
	c, err := s.Ensemble().Connect(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err := c.Create(ctx, "/tree", nil, zk.Persistent); err != nil {
		return err
	}
	var creating errgroup.Group
	creating.SetLimit(256)
	for i := range s.Size {
		creating.Go(func() error {
			_, err := c.Create(ctx, "/tree/"+strconv.Itoa(i), nil, zk.Persistent)
			return err
		})
	}
	if err := creating.Wait(); err != nil {
		return err
	}
	s.measure(ctx, rowDeleteAll, timed(func(ctx context.Context) error { return c.DeleteAll(ctx, "/tree") }))
	return nil
}

// Megabytes takes the figures that depend on how much was written. They need no cluster on a disk.
func (s *Scaling) Megabytes(ctx context.Context) {
	s.measure(ctx, rowMiddle, s.readMiddle)
	heap, err := s.retainedHeap(ctx)
	s.Tell(rowHeap, float64(heap)/1e6, err)
}

// readMiddle writes one segment, takes its index away as a crash does, and times the way to the record in its middle.
func (s *Scaling) readMiddle(ctx context.Context) (time.Duration, error) {
	cfg := wal.Config{SegmentBytes: 16 << 30}
	l, err := wal.Open(s.Dir, cfg)
	if err != nil {
		return 0, err
	}
	value, megabyte := payload(1000), make([]wal.Record, 1000)
	for n := 0; n < s.Size && err == nil; n++ {
		for i := range megabyte {
			megabyte[i] = wal.Record{Key: uint64(n*len(megabyte) + i), Payload: value}
		}
		err = errors.Join(l.Append(megabyte...), ctx.Err())
	}
	middle := l.Next() / 2
	err = errors.Join(err, l.Close())
	indexes, _ := filepath.Glob(filepath.Join(s.Dir, "*.idx"))
	if err != nil || len(indexes) != 1 {
		return 0, errors.Join(err, fmt.Errorf("%d index files", len(indexes)))
	}
	if err := os.Remove(indexes[0]); err != nil {
		return 0, err
	}
	begin := time.Now()
	if l, err = wal.Open(s.Dir, cfg); err != nil {
		return 0, err
	}
	defer l.Close()
	r := l.NewReader(middle)
	defer r.Close()
	rec, err := r.Next()
	if err == nil && rec.Key != middle {
		err = fmt.Errorf("read record %d for %d", rec.Key, middle)
	}
	return time.Since(begin), err
}

// retainedHeap writes to three replicas in memory that retain 50 MB each, and returns the live heap.
func (s *Scaling) retainedHeap(ctx context.Context) (uint64, error) {
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{})
	if err != nil {
		return 0, err
	}
	defer cluster.Close()
	client, err := cluster.Connect(ctx)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	err = client.CreateTopic(ctx, mq.TopicSpec{Name: probeTopic, Partitions: 1, Replicas: 3, Configs: map[string]string{"retention.bytes": "50000000"}})
	if err != nil {
		return 0, err
	}
	p, err := client.NewProducer(mq.ProducerConfig{})
	half := make([]byte, 500_000)
	for n := 0; n < 2*s.Size && err == nil; n++ {
		err = p.SendSync(ctx, &mq.Record{Topic: probeTopic, Value: half})
	}
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapAlloc, err
}
