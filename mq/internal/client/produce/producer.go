// Package produce writes records to a cluster: in batches, in order, and at most once. It implements mq.Producer, and
// the protocol of mq.Transaction. A record takes this way:
//
//  1. [Producer.Reserve] takes buffer space, and [Partition.Add] appends the record to a partition's open batch.
//  2. The sink (the sender) for the partition's leader puts the batch into a produce request (sink.go).
//  3. The response finishes the batch, or has it sent again (recovery.go).
//  4. One goroutine, the finisher, runs the record's callback (wait.go).
//
// Lock order: Producer.mu, Partition.mu, and then either sink.mu, or transactor.mu and Txn.mu.
package produce

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/mq/internal/client/callback"
	"github.com/vivarium-go/vivarium/mq/internal/client/kafka"
	"github.com/vivarium-go/vivarium/mq/internal/client/mqerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Acks has the values of mq.Acks.
type Acks int8

// What a producer may ask for.
const (
	AcksAll Acks = iota
	AcksLeader
	AcksNone
)

// Config is a valid mq.ProducerConfig with its defaults. That type documents the first group of fields.
type Config struct {
	Acks                                 Acks
	DisableIdempotence                   bool
	Compression                          batch.Codec
	Linger                               time.Duration
	BatchBytesMax, BufferBytesMax        int
	InFlightMax                          int
	AwaitCallbacks, AutoCreateTopics     bool
	DeliveryTimeout, UnknownTopicTimeout time.Duration
	TransactionalID                      string
	TransactionTimeout                   time.Duration

	CompressionLevel int          // 0: the codec's default
	ForQueues        bool         // share groups read its records; see apacheQueueBatchBytes
	SpareIDs         *SpareIDs    // producer ids for reuse; may be nil
	Timestamps       *clock.Clock // a node's clock, or nil for the machine's
}

// Host learns what concerns the whole client. A partition's mutex is held during each call.
type Host interface {
	// BatchFinished reports a batch that is written or has failed.
	BatchFinished(topic string)
	// RecordsLost reports failed records for which their Entry.Owner does not answer.
	RecordsLost(count int64, err error)
	// RefusedForSpace reports that a full disk has refused a batch.
	RefusedForSpace()
}

// Record is the caller's record. A partition's mutex is held during each call.
type Record interface {
	// Accept gives the record its partition, and returns its timestamp if it has one.
	Accept(partition int32) (millis int64, hasTime bool)
	// Written reports a success. The offset and the broker's time are -1 if they are unknown.
	Written(offset int64, leaderEpoch int32, appendMillis int64)
}

// Callback learns a record's outcome, on the finisher's goroutine.
type Callback interface{ Call(Record, error) }

// Header is a record's header, of whichever package.
type Header interface {
	~struct {
		Key   string
		Value []byte
	}
}

// Producer writes records. All methods are safe for concurrent use.
type Producer struct {
	Ctx    context.Context // ends with the producer
	c      *kafka.Client
	host   Host
	cfg    Config
	cancel context.CancelFunc
	wg     sync.WaitGroup // all goroutines of the producer

	topics     atomic.Pointer[topics] // copied on write, under mu
	buffered   buffer
	finisher   finisher
	identity   identity
	transactor *transactor // nil without a TransactionalID
	waitPool   sync.Pool   // of *Wait; per producer, since channels belong to a synctest bubble

	mu struct {
		sync.Mutex
		closed    bool
		clusterID string // of the last metadata; empty: none yet
		sinks     map[int32]*sink
	}
	syncSenders  atomic.Int32 // goroutines between BeginSyncSend and EndSyncSend
	requestCount atomic.Int64 // numbers the produce requests
	// expiry calls expire periodically while records wait, and once more after the last has finished.
	expiry struct {
		timer *time.Timer
		set   atomic.Bool
	}
	flushing       atomic.Int32      // calls of Flush in progress: nothing lingers meanwhile
	sealed         atomic.Bool       // see Seal
	heldUpWarnings loglimit.Throttle // about records that wait long
}

// New returns a producer, which connects on first use.
func New(c *kafka.Client, host Host, cfg Config) *Producer {
	p := &Producer{c: c, host: host, cfg: cfg}
	p.Ctx, p.cancel = context.WithCancel(context.Background())
	p.topics.Store(&topics{})
	p.buffered.init(int64(cfg.BufferBytesMax))
	p.finisher.init(p)
	p.waitPool.New = newSyncWait
	p.identity.init()
	p.expiry.timer = time.AfterFunc(time.Hour, p.expire)
	p.expiry.timer.Stop()
	p.mu.sinks = make(map[int32]*sink)
	if cfg.TransactionalID != "" {
		p.transactor = newTransactor(p)
	}
	return p
}

// TryReserve takes size bytes of the buffer if they are free. They go to Partition.Add, or else back by Release.
func (p *Producer) TryReserve(size int) bool { return p.buffered.acquire(int64(size)) }

// Release gives back the bytes of a record that was not added.
func (p *Producer) Release(size int) { p.buffered.release(int64(size)) }

// Partitions returns their number, and the one to which records without a key go now.
func (t *Topic) Partitions() (n, sticky int32) {
	n = int32(len(*t.partitions.Load()))
	return n, t.sticky.Load() % n
}

// Partition returns nil if the metadata has no such partition.
func (t *Topic) Partition(number int32) *Partition {
	if partitions := *t.partitions.Load(); number >= 0 && int(number) < len(partitions) {
		return partitions[number]
	}
	return nil
}

// BeginSyncSend counts a goroutine that is about to wait for its records, so that such goroutines share batches.
func (p *Producer) BeginSyncSend() { p.syncSenders.Add(1) }

// EndSyncSend undoes BeginSyncSend.
func (p *Producer) EndSyncSend() { p.syncSenders.Add(-1) }

// NewWait returns a wait for n calls of Finish.
func (p *Producer) NewWait(n int) *Wait {
	w := p.waitPool.Get().(*Wait)
	w.prepare(n)
	return w
}

// Recycle takes back a wait that has ended.
func (p *Producer) Recycle(w *Wait) {
	w.Withdrawn = nil
	p.waitPool.Put(w)
}

// Callbacks returns the runner of the records' callbacks.
func (p *Producer) Callbacks() *callback.Runner { return &p.finisher.callback }

// RequestBytesMax bounds the batches in one request; brokers accept 16 MiB and more.
const RequestBytesMax = 8 << 20

// IsClosed reports whether Stop has been called.
func (p *Producer) IsClosed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.closed
}

func (p *Producer) warn(msg, partition string, err error) {
	p.c.Logger.LogAttrs(p.Ctx, slog.LevelWarn, msg, slog.String("partition", partition), slog.Any("err", err))
}

// NoteKeyedOver notes that keys are hashed over n partitions, and logs if there were fewer before.
func (t *Topic) NoteKeyedOver(n int32) {
	if t.keyedOver.Load() == n {
		return
	}
	if before := t.keyedOver.Swap(n); before != 0 && before < n {
		t.p.c.WarnOnce(kafka.Mistake("growth of topic "+t.name), "moves keys to other partitions, where their new records can overtake older ones",
			"from", before, "to", n, "cure", "if the order of a key matters, add partitions only while the producers pause and the consumers have caught up")
	}
}

// Flush implements mq.Producer.Flush, but returns no failures of records.
func (p *Producer) Flush(ctx context.Context) error {
	if err := p.RefuseCallback("flush"); err != nil {
		return err
	}
	if err := p.AwaitWritten(ctx); err != nil {
		return err
	}
	return p.finisher.barrier(ctx)
}

// HasWork reports whether the producer has records to write, or callbacks to run, which may send further records.
func (p *Producer) HasWork() bool {
	// The work moves between the buffer and the callbacks in both directions, so look at the buffer twice.
	if p.buffered.used.Load() > 0 || p.finisher.isBusy() {
		return true
	}
	return p.buffered.used.Load() > 0
}

// AwaitWritten sends lingering batches, and waits until all present batches are written or have failed. It does not
// wait for their callbacks.
func (p *Producer) AwaitWritten(ctx context.Context) error {
	w := newFlushWait()
	resume := p.endLinger(w)
	defer resume()
	w.done() // the count starts at one
	select {
	case <-w.allDone:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// endLinger lets nothing linger until resume is called. It adds w, which may be nil, to all unfinished batches.
func (p *Producer) endLinger(w *flushWait) (resume func()) {
	p.flushing.Add(1)
	for pp := range p.allPartitions {
		pp.flush(w)
	}
	return func() { p.flushing.Add(-1) }
}

// RefuseCallback returns an error if it is called from one of this producer's callbacks, where waiting would deadlock.
func (p *Producer) RefuseCallback(op string) error {
	if !p.finisher.callback.IsCaller() {
		return nil
	}
	return &mqerr.OpError{Op: op, Err: errors.New("mq: called from a callback of the producer, for which it would wait")}
}

// WriteWhileProgressing waits for the buffered records until none has finished for CloseTimeout.
func (p *Producer) WriteWhileProgressing() {
	resume := p.endLinger(nil)
	defer resume()
	for progresses := true; progresses; {
		ctx, cancel := p.c.Running().WithTimeout(p.c.Ctx, kafka.CloseTimeout)
		progresses = p.buffered.awaitRelease(ctx)
		cancel()
	}
}

// Lingers implements outputs.Producer.
func (p *Producer) Lingers() bool { return p.cfg.Linger > 0 }

// EndLinger implements outputs.Producer.
func (p *Producer) EndLinger() (resume func()) { return p.endLinger(nil) }

// Seal makes Add refuse further records.
func (p *Producer) Seal() { p.sealed.Store(true) }

// Stop fails all unfinished records. The call that returns true must be followed by AwaitEnd.
func (p *Producer) Stop() (first bool) {
	p.mu.Lock()
	if p.mu.closed {
		p.mu.Unlock()
		return false
	}
	p.mu.closed = true
	sinks := slices.Collect(maps.Values(p.mu.sinks))
	p.mu.Unlock()

	p.cancel()
	for _, s := range sinks {
		s.close()
	}
	for pp := range p.allPartitions {
		pp.close(kerr.ErrClosed)
	}
	p.expiry.timer.Stop()
	return true
}

// AwaitEnd waits for the goroutines and callbacks of a stopped producer.
func (p *Producer) AwaitEnd() {
	p.wg.Wait()
	if p.transactor != nil {
		p.transactor.close()
	}
	if p.cfg.SpareIDs != nil {
		p.releaseID()
	}
}
