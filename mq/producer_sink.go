package mq

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// producerTopic holds a topic's partitions.
type producerTopic struct {
	p          *Producer
	name       string
	id         [16]byte                             // guarded by the producer's mutex
	partitions atomic.Pointer[[]*producerPartition] // replaced when the topic grows, or is created anew with fewer
	sticky     atomic.Int32
	missing    time.Time // since when the cluster does not know the topic; guarded by the producer's mutex
	untrack    context.CancelFunc
}

// moveSticky moves the sticky partition away from the given one, if another partition has a leader.
func (t *producerTopic) moveSticky(from int32) {
	n := int32(len(*t.partitions.Load()))
	if n < 2 || t.sticky.Load()%n != from {
		return
	}
	v := t.p.c.cluster.View()
	next := int32(t.p.c.random.intN(int(n - 1)))
	for range n - 1 {
		if _, _, ok := v.Leader(t.name, (from+1+next)%n); ok {
			t.sticky.Store((from + 1 + next) % n)
			return
		}
		next = (next + 1) % (n - 1)
	}
}

// topic returns the topic, and first waits for its metadata if necessary.
func (p *Producer) topic(ctx context.Context, name string) (*producerTopic, error) {
	if t := (*p.topics.Load())[name]; t != nil {
		return t, nil
	}
	if p.isClosed() {
		return nil, ErrClosed
	}
	if err := checkTopicNames(name); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, p.cfg.UnknownTopicTimeout, ErrUnknownTopicOrPartition)
	defer cancel()
	defer context.AfterFunc(p.ctx, cancel)()
	tracked, untrack := context.WithCancel(p.ctx) // not ctx: after a timeout the view still tells its cause
	defer untrack()
	p.c.cluster.Track(tracked, p.cfg.AutoCreateTopics, nil, name)
	for fresh := false; ; fresh = true { // a cached error may be stale: permissions change
		v := p.c.cluster.View()
		if tv := v.Topics.Get(name); tv != nil {
			if len(tv.Partitions) > 0 {
				return p.addTopic(name, v)
			}
			code := Error(tv.ErrorCode)
			permanent := code != 0 && code != ErrUnknownTopicOrPartition && !code.Retriable()
			if fresh && permanent {
				return nil, code
			}
		}
		if err := p.c.cluster.Refresh(ctx, name); err != nil {
			if p.ctx.Err() != nil {
				return nil, ErrClosed
			}
			if ctx.Err() != nil && v.Topics.Get(name) != nil {
				return nil, context.Cause(ctx) // the caller's error, or UnknownTopicTimeout
			}
			return nil, err
		}
	}
}

// awaitPartition refreshes the metadata until the topic has the given partition, and returns all its partitions.
func (p *Producer) awaitPartition(ctx context.Context, t *producerTopic, number int32) ([]*producerPartition, error) {
	if number < 0 {
		return nil, ErrUnknownTopicOrPartition
	}
	ctx, cancel := context.WithTimeoutCause(ctx, p.cfg.UnknownTopicTimeout, ErrUnknownTopicOrPartition)
	defer cancel()
	defer context.AfterFunc(p.ctx, cancel)()
	for {
		if partitions := *t.partitions.Load(); int(number) < len(partitions) {
			return partitions, nil
		}
		if err := p.c.cluster.Refresh(ctx, t.name); err != nil {
			switch {
			case p.ctx.Err() != nil:
				return nil, ErrClosed
			case ctx.Err() != nil:
				return nil, context.Cause(ctx) // the caller's error, or UnknownTopicTimeout
			}
			return nil, err
		}
	}
}

// addTopic makes the topic known to the producer.
func (p *Producer) addTopic(name string, v *transport.View) (*producerTopic, error) {
	p.mu.Lock()
	if p.mu.closed {
		p.mu.Unlock()
		return nil, ErrClosed
	}
	t := (*p.topics.Load())[name]
	if t == nil {
		t = &producerTopic{p: p, name: name, id: v.Topics.Get(name).ID}
		t.partitions.Store(&[]*producerPartition{})
		t.growLocked(len(v.Topics.Get(name).Partitions))
		t.sticky.Store(int32(p.c.random.intN(len(v.Topics.Get(name).Partitions))))
		topics := maps.Clone(*p.topics.Load())
		topics[name] = t
		p.topics.Store(&topics)
		var tracked context.Context
		tracked, t.untrack = context.WithCancel(p.ctx)
		p.c.cluster.Track(tracked, p.cfg.AutoCreateTopics, t.metadataChanged, name)
	}
	p.mu.Unlock()
	t.metadataChanged()
	return t, nil
}

// growLocked adds partitions until there are n. The producer's mutex is held.
func (t *producerTopic) growLocked(n int) {
	partitions := *t.partitions.Load()
	if len(partitions) >= n {
		return
	}
	partitions = slices.Clone(partitions)
	for len(partitions) < n {
		partitions = append(partitions, &producerPartition{p: t.p, topic: t, number: int32(len(partitions)), bytesMax: t.p.cfg.BatchBytesMax, pid: -1, leaderEpoch: -1})
	}
	t.partitions.Store(&partitions)
}

// recreatedLocked adapts to a topic that was deleted and created again with n partitions. The producer's mutex is held.
func (t *producerTopic) recreatedLocked(id [16]byte, n int) {
	t.id = id
	partitions := *t.partitions.Load()
	for _, pp := range partitions {
		pp.recreated()
	}
	if len(partitions) <= n {
		return
	}
	t.partitions.Store(new(slices.Clone(partitions[:n])))
	for _, pp := range partitions[n:] {
		pp.close(ErrUnknownTopicOrPartition)
	}
}

// missingForLongLocked reports whether the topic has been missing for longer than a recreated one takes to reach all
// brokers. The producer's mutex is held.
func (t *producerTopic) missingForLongLocked(tv *transport.Topic) bool {
	if Error(tv.ErrorCode) != ErrUnknownTopicOrPartition || len(tv.Partitions) > 0 {
		t.missing = time.Time{}
		return false
	}
	if t.missing.IsZero() {
		t.missing = time.Now()
		cluster, name := t.p.c.cluster, t.name
		time.AfterFunc(t.p.cfg.UnknownTopicTimeout+time.Millisecond, func() { cluster.RefreshSoon(name) }) // an idle topic is not polled
	}
	return time.Since(t.missing) > t.p.cfg.UnknownTopicTimeout
}

// dropLocked fails the records of a deleted topic, to free the buffer for other topics. The producer's mutex is held.
func (p *Producer) dropLocked(t *producerTopic) {
	topics := maps.Clone(*p.topics.Load())
	delete(topics, t.name)
	t.untrack()
	p.topics.Store(&topics)
	for _, pp := range *t.partitions.Load() {
		pp.close(ErrUnknownTopicOrPartition)
	}
}

// metadataChanged gives each partition its leader's sink. It holds the producer's mutex, so that an older view cannot
// follow a newer one.
func (t *producerTopic) metadataChanged() {
	p := t.p
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closed || (*p.topics.Load())[t.name] != t {
		return
	}
	v := p.c.cluster.View()
	p.noteClusterLocked(v.ClusterID)
	if tv := v.Topics.Get(t.name); tv != nil {
		if t.missingForLongLocked(tv) {
			p.dropLocked(t)
			return
		}
		if len(tv.Partitions) > 0 && tv.ID != t.id {
			t.recreatedLocked(tv.ID, len(tv.Partitions))
		}
		t.growLocked(len(tv.Partitions))
	}
	again := false
	for _, pp := range *t.partitions.Load() {
		id, epoch, ok := v.Leader(t.name, pp.number)
		if !ok {
			t.moveSticky(pp.number) // records without a key should not wait for this leader
			pp.moved(nil, epoch)
			again = again || t.missing.IsZero() || pp.unfinished()
			continue
		}
		if p.mu.sinks[id] == nil {
			p.mu.sinks[id] = &producerSink{p: p, broker: id}
		}
		pp.moved(p.mu.sinks[id], epoch)
	}
	if again {
		p.c.cluster.RefreshSoon(t.name)
	}
}

// noteClusterLocked gives up the producer id if the cluster is no longer the one that gave it out: the new one may give
// the same id to another producer. A transactional producer learns that from its coordinator. The producer's mutex is
// held.
func (p *Producer) noteClusterLocked(id string) {
	was := p.mu.clusterID
	p.mu.clusterID = id
	if was == "" || was == id || p.txns != nil {
		return
	}
	p.identity.forget()
	for _, t := range *p.topics.Load() {
		for _, pp := range *t.partitions.Load() {
			pp.retireID()
		}
	}
}

// expireLater starts the timer of expire, unless it runs. The timers of all producers fire together, which wakes the
// process once.
func (p *Producer) expireLater() {
	if !p.expiry.set.Load() && !p.expiry.set.Swap(true) {
		now, period := time.Now(), max(p.cfg.DeliveryTimeout/20, 10*time.Millisecond)
		p.expiry.timer.Reset(now.Truncate(period).Add(period).Sub(now))
	}
}

// expire fails the records that have passed DeliveryTimeout. If no record waits, it ends the goroutines of the sinks.
func (p *Producer) expire() {
	p.expiry.set.Store(false)
	now, waiting := time.Now(), false
	for _, t := range *p.topics.Load() {
		for _, pp := range *t.partitions.Load() {
			pp.expire(now)
			waiting = waiting || pp.unfinished()
		}
	}
	if waiting {
		p.expireLater()
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.mu.sinks {
		s.stopIfIdle()
	}
}

func (p *Producer) warn(msg, partition string, err error) {
	p.c.cfg.Logger.LogAttrs(p.ctx, slog.LevelWarn, msg, slog.String("partition", partition), slog.Any("err", err))
}

// producerSink sends to one broker. Its goroutine starts with the first batch and ends when the producer is idle.
type producerSink struct {
	p      *Producer
	broker int32
	req    kmsg.ProduceRequest // reused for each request

	mu struct {
		sync.Mutex
		ready    []*producerPartition // partitions with something to send; one is listed twice if its leader left and returned
		more     chan struct{}        // capacity 1: draining has become true; nil: there is no goroutine
		draining bool
		closed   bool
		inFlight int // requests
	}
}

// sinkItem is a batch in a request.
type sinkItem struct {
	pp      *producerPartition
	b       *producerBatch
	attempt int
}

func (it sinkItem) compare(tp TopicPartition) int {
	return compareTopicPartitions(TopicPartition{it.pp.topic.name, it.pp.number}, tp)
}

// push adds a partition. The partition's mutex is held.
func (s *producerSink) push(pp *producerPartition) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.ready = append(s.mu.ready, pp)
	s.startLocked()
}

func (s *producerSink) startLocked() {
	windowFull := s.mu.inFlight >= s.p.cfg.InFlightMax
	cannotSend := s.mu.closed || windowFull
	if s.mu.draining || cannotSend || len(s.mu.ready) == 0 {
		return
	}
	s.mu.draining = true
	if s.mu.more == nil {
		more := make(chan struct{}, 1)
		s.mu.more = more
		s.p.wg.Go(func() {
			var spare []*producerPartition
			for range more {
				if s.p.cfg.AwaitCallbacks { // records sent in reaction to the callbacks may join the batch
					nowait.Gather()
				}
				spare = s.drain(spare)
			}
		})
	}
	wake.Up(s.mu.more)
}

// finished frees an in-flight slot.
func (s *producerSink) finished() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.inFlight--
	s.startLocked()
}

// settled frees the slot of a request whose batches have their results: at once, or after their callbacks.
func (s *producerSink) settled() {
	if !s.p.cfg.AwaitCallbacks {
		s.finished()
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.mu.closed {
		s.p.finisher.push(finished{barrier: s.finished})
	}
}

func (s *producerSink) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.closed = true
	s.endGoroutineLocked()
}

// stopIfIdle ends the goroutine, unless it has work.
func (s *producerSink) stopIfIdle() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.mu.draining {
		s.endGoroutineLocked()
	}
}

func (s *producerSink) endGoroutineLocked() {
	if s.mu.more != nil {
		close(s.mu.more)
		s.mu.more = nil
	}
}

// drain sends until nothing is ready or InFlightMax is reached. It takes a spare slice, and returns one for reuse.
func (s *producerSink) drain(ready []*producerPartition) []*producerPartition {
	for {
		s.mu.Lock()
		if len(s.mu.ready) == 0 || s.mu.inFlight >= s.p.cfg.InFlightMax || s.mu.closed {
			s.mu.draining = false
			s.mu.Unlock()
			return ready
		}
		s.mu.inFlight++
		clear(ready)
		ready, s.mu.ready = s.mu.ready, ready[:0]
		s.mu.Unlock()
		if rest := s.request(ready); len(rest) > 0 {
			s.mu.Lock()
			s.mu.ready = append(s.mu.ready, rest...)
			s.mu.Unlock()
		}
	}
}

// request sends one request with a batch of each partition, and returns the partitions that did not fit.
func (s *producerSink) request(ready []*producerPartition) (rest []*producerPartition) {
	p := s.p
	var conn *transport.Conn
	addr, ok := p.c.cluster.View().Brokers[s.broker]
	err := error(ErrBrokerNotAvailable)
	if ok {
		conn, err = p.c.pool.Get(p.ctx, addr, transport.ProduceClass)
	}
	req := &s.req
	*req = kmsg.ProduceRequest{Topics: req.Topics[:0]}
	var tx *Transaction
	if p.txns != nil && err == nil {
		if tx = p.txns.use(); tx == nil { // the transaction has ended, and its batches have failed
			for _, pp := range ready {
				pp.unschedule(s)
			}
			s.finished()
			return nil
		}
		defer tx.users.Done()
		req.TransactionID = &p.cfg.TransactionalID
		if tx.implicit {
			req.SetVersion(produceJoins)
		}
	}
	if err == nil {
		err = conn.SetVersion(req)
	}
	if err != nil {
		p.c.cluster.RefreshSoon()
		for _, pp := range ready {
			pp.unreachable(s)
		}
		s.finished()
		return nil
	}
	pid, epoch := int64(-1), int16(-1)
	switch {
	case tx != nil:
		if pid, epoch, err = tx.join(ready); err == nil {
			ready = tx.joinedOf(s, ready)
		}
	case !p.cfg.DisableIdempotence:
		pid, epoch, err = p.identity.obtain(p.ctx, p.c)
	}
	if err != nil {
		for _, pp := range ready {
			pp.fail(err)
		}
		s.finished()
		return nil
	}
	items, rest := s.fill(req, ready, pid, epoch)
	if len(items) == 0 {
		s.finished()
		return rest
	}
	s.send(conn, req, items)
	return rest
}

// fill takes a batch from each partition and adds it to the request.
func (s *producerSink) fill(req *kmsg.ProduceRequest, ready []*producerPartition, pid int64, epoch int16) (items []sinkItem, rest []*producerPartition) {
	cfg := &s.p.cfg
	req.TimeoutMillis = int32(max(s.ackTimeout()/time.Millisecond, 1))
	switch cfg.Acks {
	case AcksAll:
		req.Acks = -1
	case AcksLeader:
		req.Acks = 1
	default:
		req.Acks = 0
	}
	number, total := s.p.requests.Add(1), 0
	topics := make(map[string]int) // the index in req.Topics
	for i, pp := range ready {
		if total > 0 && total+cfg.BatchBytesMax > requestBytesMax {
			return items, slices.Clone(ready[i:])
		}
		b := pp.take(s, number, pid, epoch)
		if b == nil {
			continue
		}
		if err := b.encode(cfg.Compression); err != nil {
			attempt := b.attempt
			pp.handleResult(b, attempt, producerResult{code: ErrUnknownServerError, message: err.Error()})
			continue
		}
		total += len(b.bytes)
		items = append(items, sinkItem{pp, b, b.attempt})
		part := kmsg.NewProduceRequestTopicPartition()
		part.Partition, part.Records = pp.number, b.bytes
		if j, ok := topics[pp.topic.name]; ok {
			req.Topics[j].Partitions = append(req.Topics[j].Partitions, part)
			continue
		}
		topics[pp.topic.name] = len(req.Topics)
		t := wire.Extend(&req.Topics)
		t.Topic, t.Partitions = pp.topic.name, append(t.Partitions[:0], part)
	}
	return items, nil
}

// ackTimeout returns how long a broker may wait for replicas before it responds.
func (s *producerSink) ackTimeout() time.Duration {
	return min(s.p.c.cfg.RequestTimeout, s.p.cfg.DeliveryTimeout)
}

// send encodes the request, releases the batches' bytes, and sends it.
func (s *producerSink) send(conn *transport.Conn, req *kmsg.ProduceRequest, items []sinkItem) {
	f := conn.Encode(req)
	for _, it := range items {
		it.pp.encoded(it.b, it.attempt)
	}
	for i := range req.Topics {
		clear(req.Topics[i].Partitions)
	}
	version, timeout := req.Version, s.ackTimeout()+s.p.c.cfg.RequestTimeout/2
	var err error
	if req.Acks == 0 {
		err = conn.SendOneWay(f, timeout, func(err error) {
			s.settle(items, producerResult{base: -1, appendTime: -1, lost: err, sent: transport.WasSent(err)})
		})
	} else {
		err = conn.Send(f, timeout, func(body []byte, err error) { s.handleResponse(conn, version, items, body, err) })
	}
	if err != nil {
		s.settle(items, producerResult{lost: err})
	}
}

// settle gives all batches of a request the same result.
func (s *producerSink) settle(items []sinkItem, r producerResult) {
	for _, it := range items {
		it.pp.handleResult(it.b, it.attempt, r)
	}
	s.settled()
}

// handleResponse passes each batch its part of the response. It runs on the connection's reading goroutine.
func (s *producerSink) handleResponse(conn *transport.Conn, version int16, items []sinkItem, body []byte, err error) {
	var resp *kmsg.ProduceResponse
	if err == nil {
		var r kmsg.Response
		if r, err = conn.Decode(int16(kmsg.Produce), version, body); err == nil {
			resp = r.(*kmsg.ProduceResponse)
		}
	}
	if err != nil {
		s.settle(items, producerResult{lost: err, sent: true})
		return
	}
	slices.SortStableFunc(items, func(a, b sinkItem) int { return a.compare(TopicPartition{b.pp.topic.name, b.pp.number}) })
	for ti := range resp.Topics {
		t := &resp.Topics[ti]
		for pi := range t.Partitions {
			part := &t.Partitions[pi]
			tp := TopicPartition{t.Topic, part.Partition}
			i, _ := slices.BinarySearchFunc(items, tp, sinkItem.compare)
			for ; i < len(items) && items[i].compare(tp) == 0; i++ {
				if it := items[i]; it.b != nil {
					items[i].b = nil
					it.pp.handleResult(it.b, it.attempt, resultOf(part))
					break
				}
			}
		}
	}
	for _, it := range items {
		if it.b != nil { // missing from the response
			it.pp.handleResult(it.b, it.attempt, producerResult{lost: ErrProtocol, sent: true})
		}
	}
	s.settled()
}

func resultOf(part *kmsg.ProduceResponseTopicPartition) producerResult {
	r := producerResult{code: Error(part.ErrorCode), base: part.BaseOffset, appendTime: part.LogAppendTime}
	r.message = deref(part.ErrorMessage)
	for _, e := range part.ErrorRecords {
		if r.bad == nil {
			r.bad = make(map[int]string, len(part.ErrorRecords))
		}
		r.bad[int(e.RelativeOffset)] = cmp.Or(deref(e.ErrorMessage), r.message)
	}
	return r
}
