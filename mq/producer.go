package mq

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// ProducerConfig configures a Producer. The zero value is idempotent, waits for every in-sync replica and does not linger.
type ProducerConfig struct {
	// Acks says which replicas must have a record before its callback. Other than AcksAll turns idempotence off.
	Acks Acks
	// DisableIdempotence lets a retry write a record twice, and keeps one batch in flight for each partition so that order
	// is kept.
	DisableIdempotence bool
	// Partitioner chooses the partition. Nil: DefaultPartitioner.
	Partitioner Partitioner
	// Compression of batches; a batch that would grow is sent as it is.
	Compression Compression
	// Linger is how long a batch that is not full waits for more records. 0: a batch leaves as soon as its broker has a
	// free place in flight, so batches form by themselves under load.
	Linger time.Duration
	// BatchBytesMax bounds one batch before compression; it must not exceed the topic's max.message.bytes. 0: 1,000,000.
	BatchBytesMax int
	// BufferBytesMax bounds the encoded records that wait for their answer; Send blocks beyond it. 0: 64 MiB.
	BufferBytesMax int
	// InFlightMax is how many requests may be unanswered on each broker. 0: 5, which is also the most that brokers
	// deduplicate.
	InFlightMax int
	// DeliveryTimeout is how long after Send a record may be tried. 0: 2 minutes.
	DeliveryTimeout time.Duration
	// UnknownTopicTimeout is for how long Send waits for a topic or partition that the cluster does not know, since a new one takes a
	// moment to be known everywhere. 0: 5 s.
	UnknownTopicTimeout time.Duration
	// TransactionalID makes the producer transactional: it sends within Transact and Process only. The cluster knows it by this name, and ends what an earlier one of the same
	// name has left open. So let it name one running instance of the program, the same after each restart. Empty: the producer has no transactions.
	TransactionalID string
	// TransactionTimeout is how long a transaction may take before the cluster aborts it, so that readers of committed records need not wait for a program that has
	// died. 0: 1 minute. Brokers refuse more than 15 unless told otherwise.
	TransactionTimeout time.Duration
	// AutoCreateTopics asks brokers to create topics that do not exist; they do if auto.create.topics.enable is set.
	AutoCreateTopics bool
}

// requestBytesMax bounds the batches in one request; brokers accept 16 MiB and more.
const requestBytesMax = 8 << 20

// withDefaults checks the configuration and fills in what is zero.
func (cfg ProducerConfig) withDefaults() (ProducerConfig, error) {
	for _, v := range []struct {
		name  string
		value int64
	}{
		{"Linger", int64(cfg.Linger)},
		{"BatchBytesMax", int64(cfg.BatchBytesMax)},
		{"BufferBytesMax", int64(cfg.BufferBytesMax)},
		{"InFlightMax", int64(cfg.InFlightMax)},
		{"DeliveryTimeout", int64(cfg.DeliveryTimeout)},
		{"UnknownTopicTimeout", int64(cfg.UnknownTopicTimeout)},
		{"TransactionTimeout", int64(cfg.TransactionTimeout)},
	} {
		if v.value < 0 {
			return cfg, fmt.Errorf("mq: ProducerConfig.%s is negative", v.name)
		}
	}
	switch {
	case cfg.Acks < AcksAll || cfg.Acks > AcksNone:
		return cfg, fmt.Errorf("mq: ProducerConfig.Acks: %d is none of AcksAll, AcksLeader, AcksNone", cfg.Acks)
	case cfg.Compression < CompressionNone || cfg.Compression > CompressionZstd:
		return cfg, fmt.Errorf("mq: ProducerConfig.Compression: %d is no codec", cfg.Compression)
	case cfg.BatchBytesMax > requestBytesMax:
		return cfg, fmt.Errorf("mq: ProducerConfig.BatchBytesMax: %d exceeds %d", cfg.BatchBytesMax, requestBytesMax)
	case cfg.TransactionalID != "" && (cfg.Acks != AcksAll || cfg.DisableIdempotence):
		return cfg, errors.New("mq: ProducerConfig.TransactionalID needs AcksAll and idempotence")
	case cfg.TransactionTimeout > 0 && (cfg.TransactionalID == "" || cfg.TransactionTimeout < time.Millisecond || cfg.TransactionTimeout > math.MaxInt32*time.Millisecond):
		return cfg, fmt.Errorf("mq: ProducerConfig.TransactionTimeout: %v, which takes a TransactionalID, and whole milliseconds of 32 bits", cfg.TransactionTimeout)
	}
	if err := transport.CheckString("mq: ProducerConfig.TransactionalID", cfg.TransactionalID); err != nil {
		return cfg, err
	}
	if cfg.Partitioner == nil {
		cfg.Partitioner = DefaultPartitioner
	}
	cfg.DisableIdempotence = cfg.DisableIdempotence || cfg.Acks != AcksAll
	setDefault(&cfg.BatchBytesMax, 1_000_000)
	setDefault(&cfg.BufferBytesMax, 64<<20)
	setDefault(&cfg.InFlightMax, 5)
	setDefault(&cfg.DeliveryTimeout, 2*time.Minute)
	setDefault(&cfg.UnknownTopicTimeout, 5*time.Second)
	setDefault(&cfg.TransactionTimeout, time.Minute)
	if !cfg.DisableIdempotence && cfg.InFlightMax > 5 {
		return cfg, fmt.Errorf("mq: ProducerConfig.InFlightMax: brokers deduplicate 5 batches, not %d", cfg.InFlightMax)
	}
	return cfg, nil
}

// Producer writes records. All methods are safe for concurrent use; records of one goroutine for one partition keep their
// order.
//
// It is idempotent by default: a retry never writes a record twice or out of order (KIP-98, KIP-360). What it cannot know it says:
// an error that is ErrUnknownOutcome means the record may be in the log.
type Producer struct {
	c      *Client
	cfg    ProducerConfig
	ctx    context.Context // ends with the producer
	cancel context.CancelFunc
	wg     sync.WaitGroup // all goroutines of the producer
	end    ending

	topics   atomic.Pointer[map[string]*producerTopic] // copied on write, under mu
	buffered producerBuffer
	finisher producerFinisher
	identity producerIdentity
	txns     *transactor // nil without a TransactionalID
	waits    sync.Pool   // of *syncWait; not the package's, since channels belong to a synctest bubble

	mu struct {
		sync.Mutex
		closed bool
		sinks  map[int32]*producerSink
	}
	requests atomic.Int64 // produce requests made, to number them
	flushing atomic.Int32 // calls of Flush in progress: nothing lingers meanwhile
}

// NewProducer returns a producer. It connects when it is first used. Errors are the configuration's, or ErrClosed.
func (c *Client) NewProducer(cfg ProducerConfig) (*Producer, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	p := &Producer{c: c, cfg: cfg, end: newEnding()}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	p.topics.Store(&map[string]*producerTopic{})
	p.buffered.init(int64(cfg.BufferBytesMax))
	p.finisher.init(p)
	p.waits.New = newSyncWait
	p.identity.init()
	p.mu.sinks = make(map[int32]*producerSink)
	if cfg.TransactionalID != "" {
		p.txns = newTransactor(p)
	}
	if err := c.adopt(p); err != nil {
		p.cancel()
		return nil, err
	}
	c.cluster.Subscribe(p.ctx, p.metadataChanged)
	p.wg.Go(p.expire)
	return p, nil
}

// Send adds a record to its partition's batch. It blocks while the buffer is full, and for the first record of a topic or of a partition until that is
// known; ctx bounds that blocking only, not the delivery. Done is called once when the record was written or given up, on one
// goroutine for the whole producer and for each partition in the order of Send; it must not block. It may be nil. If Send
// returns an error, the record was not accepted and done is not called.
//
// Errors: ErrClosed, ctx's, ErrMessageTooLarge, ErrUnknownTopicOrPartition. Errors that done gets: those of brokers, ErrDeliveryTimeout,
// ErrClosed; all may be ErrUnknownOutcome too. See Record for who owns what.
func (p *Producer) Send(ctx context.Context, r *Record, done func(*Record, error)) error {
	if p.txns != nil {
		return errOutsideTransaction
	}
	return p.send(ctx, r, producerEntry{record: r, done: done})
}

// SendSync sends the records and waits for all of them. It returns the errors of those that failed, joined, each naming its
// partition. If ctx ends first, so does the waiting: the records may still be written, and must not be reused before Flush has returned.
func (p *Producer) SendSync(ctx context.Context, records ...*Record) error {
	if p.txns != nil {
		return errOutsideTransaction
	}
	w := p.waits.Get().(*syncWait)
	w.prepare(len(records) + 1)
	for _, r := range records {
		if err := p.send(ctx, r, producerEntry{record: r, wait: w}); err != nil {
			w.finish(err)
		}
	}
	w.finish(nil)
	select {
	case <-w.done:
	case <-ctx.Done():
		select {
		case <-w.done: // what became of the records is known all the same
		default:
			return unknownOutcome(ctx.Err())
		}
	}
	err := w.err()
	p.waits.Put(w)
	return err
}

// send is Send with the entry made.
func (p *Producer) send(ctx context.Context, r *Record, entry producerEntry) error {
	size := batch.HeaderLen + recordSizeBound(r)
	if size > p.cfg.BatchBytesMax {
		return &OpError{
			Op: "send to", Subject: r.Topic, Err: ErrMessageTooLarge,
			Detail: fmt.Sprintf("%d bytes; ProducerConfig.BatchBytesMax is %d", size, p.cfg.BatchBytesMax),
		}
	}
	t, err := p.topic(ctx, r.Topic)
	if err != nil {
		return &OpError{Op: "send to", Subject: r.Topic, Err: err}
	}
	if !p.buffered.acquire(int64(size)) {
		if err := p.buffered.wait(ctx, p.ctx, int64(size)); err != nil {
			return &OpError{Op: "send to", Subject: r.Topic, Err: err}
		}
	}
	partitions := *t.partitions.Load()
	n := int32(len(partitions))
	number := p.cfg.Partitioner(r, n, t.sticky.Load()%n)
	if number < 0 || number >= n {
		partitions, err = p.awaitPartition(ctx, t, number)
	}
	if err == nil {
		err = partitions[number].add(r, entry, size)
	}
	if err != nil {
		p.buffered.release(int64(size))
		return &OpError{Op: "send to", Subject: TopicPartition{r.Topic, number}.String(), Err: err}
	}
	return nil
}

// recordSizeBound is at least what the record takes in a batch.
func recordSizeBound(r *Record) int {
	n := batch.SizeOf(r.Key, r.Value, nil)
	for i := range r.Headers {
		n += 10 + len(r.Headers[i].Key) + len(r.Headers[i].Value)
	}
	return n
}

// Flush sends what lingers and returns when every record accepted before the call has been written or given up and its callback has
// run. Errors: ctx's, ErrClosed. Called from one of these callbacks, it returns an error at once, since it would wait for that.
func (p *Producer) Flush(ctx context.Context) error {
	if err := p.refuseCallback("flush"); err != nil {
		return err
	}
	if err := p.written(ctx); err != nil {
		return err
	}
	return p.finisher.barrier(ctx)
}

// written is Flush without the callbacks.
func (p *Producer) written(ctx context.Context) error {
	p.flushing.Add(1)
	defer p.flushing.Add(-1)
	w := newFlushWait()
	for _, t := range *p.topics.Load() {
		for _, pp := range *t.partitions.Load() {
			pp.flush(w)
		}
	}
	w.done() // the count's own
	select {
	case <-w.all:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// refuseCallback is an error within a callback of this producer.
func (p *Producer) refuseCallback(op string) error {
	if currentCallback() != &p.finisher.callback {
		return nil
	}
	return &OpError{Op: op, Err: errors.New("mq: called from a callback of the producer, for which it would wait")}
}

// Shutdown flushes, then closes. If ctx ends before all is written, the rest is given up as by Close, and ctx's error is returned. Called from a callback of the
// producer it returns an error at once, as Flush does, and the producer stays open.
func (p *Producer) Shutdown(ctx context.Context) error {
	if err := p.refuseCallback("shut down"); err != nil {
		return err
	}
	err := p.Flush(ctx)
	return errors.Join(err, p.Close())
}

// Close gives up what is not yet written: callbacks get ErrClosed, and ErrUnknownOutcome too if the record was sent. They have
// run when it returns; called from one, it returns at once, and the others run behind that. It is idempotent. Shutdown loses nothing.
func (p *Producer) Close() error {
	p.mu.Lock()
	if p.mu.closed {
		p.mu.Unlock()
		p.end.again()
		return nil
	}
	p.mu.closed = true
	sinks := slices.Collect(maps.Values(p.mu.sinks))
	p.mu.Unlock()

	p.cancel()
	for _, s := range sinks {
		s.close()
	}
	for _, t := range *p.topics.Load() {
		for _, pp := range *t.partitions.Load() {
			pp.close(ErrClosed)
		}
	}
	p.end.end([]*callback{&p.finisher.callback}, func() {
		p.wg.Wait()
		if p.txns != nil {
			p.txns.close()
		}
		p.c.disown(p)
	})
	return nil
}

func (p *Producer) called() *callback { return &p.finisher.callback }

// isClosed reports whether Close was called.
func (p *Producer) isClosed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.closed
}

// Partitioner chooses the partition of a record, among n > 0 partitions. sticky is the partition that records without a
// preference share for the moment; it changes with every batch. It is called by Send, concurrently.
type Partitioner func(r *Record, n, sticky int32) int32

// DefaultPartitioner is Kafka's: records with a key go where murmur2 of the key says, as with the Java client; the
// others stick to a random partition for a batch (KIP-480).
func DefaultPartitioner(r *Record, n, sticky int32) int32 {
	if r.Key == nil {
		return sticky
	}
	return int32(murmur2(r.Key)&0x7fffffff) % n
}

// ManualPartitioner goes by Record.Partition.
func ManualPartitioner(r *Record, _, _ int32) int32 { return r.Partition }

// murmur2 is the hash of Kafka's clients: MurmurHash2 with Kafka's seed.
func murmur2(b []byte) uint32 {
	const (
		seed = 0x9747b28c
		m    = 0x5bd1e995
		r    = 24
	)
	h := seed ^ uint32(len(b))
	for ; len(b) >= 4; b = b[4:] {
		k := binary.LittleEndian.Uint32(b)
		k *= m
		k ^= k >> r
		h = h*m ^ k*m
	}
	switch len(b) {
	case 3:
		h ^= uint32(b[2]) << 16
		fallthrough
	case 2:
		h ^= uint32(b[1]) << 8
		fallthrough
	case 1:
		h = (h ^ uint32(b[0])) * m
	}
	h ^= h >> 13
	h *= m
	return h ^ h>>15
}

// producerIdentity is the producer id that the cluster gave (KIP-98). Partitions count sequences for themselves, and may raise the
// epoch for themselves, since brokers keep both for each partition.
type producerIdentity struct {
	turn chan struct{} // holds a value while nobody asks the cluster

	mu    sync.Mutex
	known bool
	id    int64
	epoch int16
}

func (i *producerIdentity) init() {
	i.turn = make(chan struct{}, 1)
	i.turn <- struct{}{}
}

// cached returns the identity if there is one.
func (i *producerIdentity) cached() (id int64, epoch int16, ok bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.id, i.epoch, i.known
}

// renew forgets the identity if it is still the given one.
func (i *producerIdentity) renew(id int64) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.id == id {
		i.known = false
	}
}

// obtain returns the identity, asking the cluster if there is none; it retries until ctx ends.
func (i *producerIdentity) obtain(ctx context.Context, c *Client) (int64, int16, error) {
	if id, epoch, ok := i.cached(); ok {
		return id, epoch, nil
	}
	select {
	case <-i.turn:
	case <-ctx.Done():
		return 0, 0, ctx.Err()
	}
	defer func() { i.turn <- struct{}{} }()
	if id, epoch, ok := i.cached(); ok {
		return id, epoch, nil
	}
	build := func() kmsg.Request {
		req := kmsg.NewPtrInitProducerIDRequest()
		req.TransactionTimeoutMillis = math.MaxInt32
		return req
	}
	err := c.retry(ctx, func() error {
		resp, err := c.cluster.RequestAny(ctx, build)
		if err != nil {
			return err
		}
		r := resp.(*kmsg.InitProducerIDResponse)
		if err := codeError(r.ErrorCode); err != nil {
			return err
		}
		i.mu.Lock()
		defer i.mu.Unlock()
		i.known, i.id, i.epoch = true, r.ProducerID, r.ProducerEpoch
		return nil
	})
	if err != nil {
		return 0, 0, &OpError{Op: "obtain a producer id", Err: err}
	}
	id, epoch, _ := i.cached()
	return id, epoch, nil
}
