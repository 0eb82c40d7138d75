package bench

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// ScaleRow is a figure that is taken at several sizes. Smaller is better.
type ScaleRow struct {
	Name, Unit string
	Of         string // what its sizes count
}

// ScaleRows are the rows of command scale, in the order of its table.
var ScaleRows = []ScaleRow{
	{Name: "SendSync, others idle (p50)", Unit: "ms", Of: "partitions"},
	{Name: "first record to each partition", Unit: "s", Of: "partitions"},
	{Name: "idle, CPU time in 10 s", Unit: "s", Of: "partitions"},
	{Name: "killed, until all led and in sync", Unit: "s", Of: "partitions"},
	{Name: "64 KiB more to each, which gives it files of its own", Unit: "s", Of: "partitions"},
	{Name: "killed again, until all led and in sync", Unit: "s", Of: "partitions"},
	{Name: "create the directories and files of 3 replicas each, empty, and sync", Unit: "s", Of: "files"},
	{Name: "write their bytes, and sync", Unit: "s", Of: "files"},
	{Name: "read them, the segments from the disk", Unit: "s", Of: "files"},
	{Name: "create topics", Unit: "s", Of: "topics"},
	{Name: "delete topics", Unit: "s", Of: "topics"},
	{Name: "DeleteAll", Unit: "s", Of: "znodes"},
	{Name: "first reader from the middle of one segment", Unit: "s", Of: "megabytes"},
	{Name: "heap, 3 replicas in memory that retain 50 MB", Unit: "MB", Of: "megabytes"},
}

// The places of rows in ScaleRows.
const (
	rowSendSync = iota
	rowFirst
	rowIdle
	RowRestart
	rowGrow
	RowRestartGrown
	rowFilesCreate
	rowFilesWrite
	rowFilesRead
	rowCreate
	rowDelete
	rowDeleteAll
	rowMiddle
	rowHeap
)

// Scaling is a cluster of three brokers on a disk, as it is measured at one size.
type Scaling struct {
	Dir  string
	Size int
	Idle time.Duration // how long it is watched doing nothing
	Each time.Duration // bound of one figure
	// Tell is given each figure as it is known, or why there is none.
	Tell func(row int, figure float64, err error)

	*mq.Cluster
	client *mq.Client
}

const (
	scaleTopic   = "many"
	probeTopic   = "probe"
	probeRecords = 200
	// grownBytes is more than a packed partition holds.
	grownBytes = 64 << 10
	// chunkTopics is how many topics one request creates or deletes.
	chunkTopics = 500
)

// Start starts the cluster on what its directory holds.
func (s *Scaling) Start(ctx context.Context) error {
	var err error
	if s.Cluster, err = mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 3, DataDir: s.Dir}); err != nil {
		return err
	}
	if s.client, err = mq.Connect(ctx, mq.ClientConfig{Seeds: s.Addrs(), Network: s.Network(), RequestTimeout: s.Each}); err != nil {
		return errors.Join(err, s.Cluster.Close())
	}
	return nil
}

// Close ends it abruptly.
func (s *Scaling) Close() error { return errors.Join(s.client.Close(), s.Cluster.Close()) }

// measure tells a figure in seconds.
func (s *Scaling) measure(ctx context.Context, row int, fn func(context.Context) (time.Duration, error)) {
	ctx, cancel := context.WithTimeout(ctx, s.Each)
	defer cancel()
	took, err := fn(ctx)
	s.Tell(row, took.Seconds(), err)
}

// timed is how long fn takes.
func timed(fn func(context.Context) error) func(context.Context) (time.Duration, error) {
	return func(ctx context.Context) (time.Duration, error) {
		begin := time.Now()
		err := fn(ctx)
		return time.Since(begin), err
	}
}

// Partitions creates the partitions and takes the figures about them.
func (s *Scaling) Partitions(ctx context.Context) error {
	create, cancel := context.WithTimeout(ctx, s.Each)
	defer cancel()
	err := s.client.CreateTopics(create, mq.TopicSpec{Name: scaleTopic, Partitions: s.Size, Replicas: 3},
		mq.TopicSpec{Name: probeTopic, Partitions: 1, Replicas: 3})
	if err == nil {
		err = s.AwaitFull(create)
	}
	if err != nil {
		return fmt.Errorf("creating %d partitions: %w", s.Size, err)
	}
	p, err := s.client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	if err != nil {
		return err
	}
	s.measure(ctx, rowSendSync, func(ctx context.Context) (time.Duration, error) { return probe(ctx, p) })
	s.measure(ctx, rowFirst, timed(func(ctx context.Context) error { return s.writeAll(ctx, p, recordBytes) }))
	err = p.Close()
	s.measure(ctx, rowIdle, func(ctx context.Context) (time.Duration, error) {
		return s.idleTime(ctx), ctx.Err()
	})
	return err
}

// probe returns the median time of a record's way to all replicas.
func probe(ctx context.Context, p *mq.Producer) (time.Duration, error) {
	var took []time.Duration
	for range probeRecords {
		begin := time.Now()
		if err := p.SendSync(ctx, &mq.Record{Topic: probeTopic, Value: payload(recordBytes)}); err != nil {
			return 0, err
		}
		took = append(took, time.Since(begin))
	}
	slices.Sort(took)
	return took[len(took)/2] * 1000, nil // the row is in milliseconds
}

// Grow writes a second record to each partition, which is more than a packed one holds.
func (s *Scaling) Grow(ctx context.Context) error {
	p, err := s.client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	if err != nil {
		return err
	}
	s.measure(ctx, rowGrow, timed(func(ctx context.Context) error { return s.writeAll(ctx, p, grownBytes) }))
	return p.Close()
}

// writeAll writes one record to each partition.
func (s *Scaling) writeAll(ctx context.Context, p *mq.Producer, bytes int) error {
	errs, value := make(chan error, s.Size), payload(bytes)
	for i := range s.Size {
		r := &mq.Record{Topic: scaleTopic, Partition: int32(i), Value: value}
		if err := p.Send(ctx, r, func(_ *mq.Record, err error) { errs <- err }); err != nil {
			return err
		}
	}
	if err := p.Flush(ctx); err != nil {
		return err
	}
	for range s.Size {
		if err := <-errs; err != nil {
			return err
		}
	}
	return nil
}

// idleTime is the processor time of 10 idle seconds.
func (s *Scaling) idleTime(ctx context.Context) time.Duration {
	settle := time.NewTimer(s.Idle / 5)
	defer settle.Stop()
	select {
	case <-settle.C:
	case <-ctx.Done():
	}
	begin, used := time.Now(), ownSeconds()
	end := time.NewTimer(s.Idle)
	defer end.Stop()
	select {
	case <-end.C:
	case <-ctx.Done():
	}
	return time.Duration((ownSeconds() - used) / time.Since(begin).Seconds() * 10 * float64(time.Second))
}

// AwaitFull waits until every partition of the large topic has a leader and all its replicas in sync, as the brokers' metadata has it.
func (s *Scaling) AwaitFull(ctx context.Context) error {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for next := 0; next < s.Size; {
		if s.Leader(scaleTopic, int32(next)) >= 0 && len(s.InSync(scaleTopic, int32(next))) == 3 {
			next++
			continue
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("partition %d has leader %d and in sync %v: %w", next, s.Leader(scaleTopic, int32(next)), s.InSync(scaleTopic, int32(next)), ctx.Err())
		}
	}
	return nil
}

// AwaitServing waits until the leader of each partition tells of its records, for which all its in-sync replicas must have fetched from it. Metadata
// alone would still name the leaders of before a kill.
func (s *Scaling) AwaitServing(ctx context.Context, records int64) error {
	for {
		ends, err := s.client.ListOffsets(ctx, scaleTopic, mq.OffsetLatest)
		maps.DeleteFunc(ends, func(_ int32, end mq.ListedOffset) bool { return end.Offset != records })
		if len(ends) == s.Size {
			return s.AwaitFull(ctx)
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%d partitions serve their records: %w", len(ends), errors.Join(err, ctx.Err()))
		}
	}
}

// Topics creates topics of one partition, and deletes them.
func (s *Scaling) Topics(ctx context.Context) {
	specs, names := make([]mq.TopicSpec, s.Size), make([]string, s.Size)
	for i := range specs {
		names[i] = fmt.Sprintf("topic-%d", i)
		specs[i] = mq.TopicSpec{Name: names[i], Partitions: 1, Replicas: 3}
	}
	s.measure(ctx, rowCreate, timed(func(ctx context.Context) error {
		for chunk := range slices.Chunk(specs, chunkTopics) {
			if err := s.client.CreateTopics(ctx, chunk...); err != nil {
				return err
			}
		}
		return nil
	}))
	s.measure(ctx, rowDelete, timed(func(ctx context.Context) error {
		for chunk := range slices.Chunk(names, chunkTopics) {
			if err := s.client.DeleteTopics(ctx, chunk...); err != nil {
				return err
			}
		}
		return nil
	}))
}

// ScaleTable renders the rows of one kind: figures[row][i] is that of sizes[i], NaN where there is none. The last column says with which
// power of the size a figure grows between the two largest sizes: 0 is not at all, 1 in step, 2 quadratically.
func ScaleTable(what string, sizes []int, figures map[int][]float64) string {
	var b strings.Builder
	fmt.Fprintf(&b, "| %s |", what)
	for _, n := range sizes {
		fmt.Fprintf(&b, " %d |", n)
	}
	fmt.Fprintf(&b, " unit | grows with |\n|---|%s---|---|\n", strings.Repeat("---|", len(sizes)))
	for i, row := range ScaleRows {
		if row.Of != what {
			continue
		}
		fmt.Fprintf(&b, "| %s |", row.Name)
		for _, v := range figures[i] {
			if math.IsNaN(v) {
				b.WriteString(" failed |")
			} else {
				fmt.Fprintf(&b, " %.3g |", v)
			}
		}
		fmt.Fprintf(&b, " %s | %s |\n", row.Unit, Growth(sizes, figures[i]))
	}
	return b.String()
}

// Growth renders how the last figure relates to the one before it.
func Growth(sizes []int, figures []float64) string {
	n := len(figures)
	if n < 2 || n != len(sizes) || sizes[n-1] == sizes[n-2] {
		return ""
	}
	power := math.Log(figures[n-1]/figures[n-2]) / math.Log(float64(sizes[n-1])/float64(sizes[n-2]))
	if math.IsNaN(power) || math.IsInf(power, 0) {
		return ""
	}
	return fmt.Sprintf("size^%.1f", power)
}
