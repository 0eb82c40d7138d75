package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/backlog"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
	"github.com/vivarium-go/vivarium/zk"
)

// Thousands of clients subscribe to the same few logs, and read at different speeds. The gateway should read each
// record once, and a slow client must neither delay others nor lose messages.
//
// Invariant: in each partition a client gets records from one source at a time, in the order of their offsets.
//  1. One reader, the tail, reads each new record, and queues it for the matching clients that keep up.
//  2. A client whose queue is full, or that resumes a session, is behind. The feed keeps only its offsets, the floor.
//  3. When its queue has space, it gets what the index of stored sessions has from the floor on (from_index.go).
//  4. A replay reads the rest from the log (replay.go). Once the client has reached the tail, it joins the tail again.

// positionPoll is how often a reader that waits for an offset looks at its consumer's position.
const positionPoll = 50 * time.Millisecond

// feed reads the topics of publications, and offers each record to the clients whose subscriptions match it.
type feed struct {
	b            *backend
	logs         map[string]string // the logName of each topic
	routeStarts  session.Offsets   // where the logs ended when a gateway first read them
	leaderless   session.Epochs    // the partitions that had no leader at the start; the tail reads them from offset 0
	ends         offsetFinder
	starts       offsetFinder    // where the logs begin
	subscribed   chan struct{}   // capacity 1: a subscription has been added
	indexLoading context.Context // ends when the index has the filters of the stored sessions
	indexLoaded  context.CancelFunc
	tailRecords  atomic.Int64 // counts the tail's records

	mu struct { // also guards each conn's position; taken before a conn's mutex
		sync.Mutex
		filters       filter.Filters[map[*conn]*session.Subscription]
		index         *backlog.Index
		tail          reader
		grown         bool    // partitions were added, so the tail needs a new consumer
		waiting       []*conn // clients that need a replay, oldest first
		replays       int
		clients, subs int
		matched       []*conn // reused by offerLocked
	}
}

// reader is the tail or a replay.
type reader struct {
	next        session.Offsets
	members     map[*conn]struct{}
	behind      map[mq.TopicPartition]bool // the partitions in which a replay has not reached the tail
	indexedFrom session.Offsets            // a replay may stop here, since the index has the later matches
}

// feedPosition is a client's position in the feed.
type feedPosition struct {
	reader      *reader          // nil while no reader serves the client
	floor       session.Offsets  // the client needs no record below these offsets
	absentUntil session.Offsets  // records below these offsets came while the client was away, so QoS 0 is skipped
	backlog     session.Offsets  // records below these offsets precede its latest retained messages; may be nil
	match       session.Delivery // scratch space in which offerLocked merges the matching subscriptions
}

func startFeed(ctx context.Context, b *backend, topics []mq.TopicInfo, deadline time.Time) (*feed, error) {
	f := &feed{b: b, logs: map[string]string{}, routeStarts: session.Offsets{}, leaderless: session.Epochs{}, subscribed: make(chan struct{}, 1)}
	f.ends = offsetFinder{b: b, logs: f.logs, at: mq.OffsetLatest}
	f.starts = offsetFinder{b: b, logs: f.logs, at: mq.OffsetEarliest}
	f.indexLoading, f.indexLoaded = context.WithTimeout(b.ctx, loadWait)
	f.mu.index = backlog.New(b.g.memory.index)
	f.mu.tail = reader{next: session.Offsets{}, members: map[*conn]struct{}{}}
	for _, info := range topics {
		log := logName(info)
		list, leaderless, err := b.stableEnds(ctx, info.Name, deadline)
		if leaderless != nil {
			f.leaderless[log], err = leaderless, b.checkNewRoute(ctx, info.Name)
		}
		if err != nil {
			return nil, err
		}
		f.logs[info.Name] = log
		f.mu.tail.next[log] = list
		origin, err := b.agreeOnOrigin(ctx, info.Name, session.Offsets{log: f.mu.tail.next[log]})
		if err != nil {
			return nil, err
		}
		f.routeStarts[log] = origin[log] // nil if the topic was created anew, which means its start
	}
	b.wg.Go(f.follow)
	return f, nil
}

// checkNewRoute is called for a topic whose end offsets are not all known. It returns an error if the route is new and
// sessions are stored, because those sessions would get the topic's history.
func (b *backend) checkNewRoute(ctx context.Context, topic string) error {
	if _, err := b.store.Do(ctx, zk.ExistsOp(b.store.Path(routesDir, topic))); !errors.Is(err, zk.ErrNoNode) {
		return err
	}
	if sessions, err := b.store.Count(ctx, sessionsDir); err != nil || sessions == 0 {
		return err
	}
	return fmt.Errorf("a partition of topic %s has no leader, and a new route needs its end for the stored sessions", topic)
}

// agreeOnOrigin stores a topic's end offsets unless a gateway has done so before, and returns the stored offsets. A
// subscription begins there if it is older than the topic's route, or if its last gateway lacked the route.
func (b *backend) agreeOnOrigin(ctx context.Context, topic string, ends session.Offsets) (origin session.Offsets, _ error) {
	path := b.store.Path(routesDir, topic)
	data, _ := json.Marshal(ends) // cannot fail for this type
	if _, err := b.store.Do(ctx, zk.CreateOp(path, data, zk.Persistent, b.store.ACL()...)); gateway.Ignore(err, zk.ErrNodeExists) != nil {
		return nil, err
	}
	stored, err := b.store.Do(ctx, zk.GetOp(path))
	if err == nil {
		err = json.Unmarshal(stored.Data, &origin)
	}
	if err != nil {
		return nil, fmt.Errorf("znode %s: %w", path, err)
	}
	return origin, nil
}

// follow runs the tail. It closes its consumer while nobody subscribes, and replaces it when partitions are added.
func (f *feed) follow() {
	for ctx := f.b.ctx; ctx.Err() == nil; {
		f.mu.Lock()
		starts := f.startsOf(f.mu.tail.next)
		needed := f.neededLocked()
		f.mu.grown = false
		f.mu.Unlock()
		if !needed {
			f.skipWhileUnneeded()
			continue
		}
		consumer, err := f.b.consumer(starts)
		if err != nil {
			f.b.cancel(err)
			return
		}
		for needed && ctx.Err() == nil {
			f.b.readFor(ctx, time.Second, consumer, f.takeTail)
			f.mu.Lock()
			needed = f.neededLocked() && !f.mu.grown
			f.mu.Unlock()
		}
		_ = consumer.Close() // it has nothing to commit
	}
}

// neededLocked reports whether a record could match a connected client or a stored session.
func (f *feed) neededLocked() bool { return f.mu.subs > 0 || !f.mu.index.Empty() }

// skipWhileUnneeded waits a second for a subscription. If none comes, it moves the tail to the ends of the logs without
// reading, since no record would match. A gateway whose clients only publish thus fetches nothing.
func (f *feed) skipWhileUnneeded() {
	select {
	case <-f.subscribed:
		return
	case <-f.b.ctx.Done():
	case <-time.After(time.Second):
	}
	ctx, cancel := context.WithTimeout(f.b.ctx, time.Second)
	defer cancel()
	for topic, log := range f.logs {
		listed, _ := f.b.kafka.ListStableOffsets(ctx, topic, mq.OffsetLatest) // a partition that fails keeps its offset
		f.mu.Lock()
		for p, next := range f.mu.tail.next[log] {
			if !f.neededLocked() {
				f.mu.tail.next[log][p] = max(next, listed[int32(p)].Offset)
			}
		}
		f.mu.Unlock()
	}
}

// startsOf converts offsets to the form that a consumer takes.
func (f *feed) startsOf(offsets session.Offsets) map[mq.TopicPartition]int64 {
	starts := map[mq.TopicPartition]int64{}
	for topic, log := range f.logs {
		for p, offset := range offsets[log] {
			starts[mq.TopicPartition{Topic: topic, Partition: int32(p)}] = offset
		}
	}
	return starts
}

// grow makes the tail read a log's new partitions from their start.
func (f *feed) grow(log string, partitions int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if next, known := f.mu.tail.next[log]; known && partitions > len(next) {
		f.mu.tail.next[log] = append(next, make([]int64, partitions-len(next))...)
		f.mu.grown = true
	}
}

func (f *feed) partitions(topic string) int32 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return int32(len(f.mu.tail.next[f.logs[topic]]))
}

// takeTail handles the tail's next record, and reports whether the tail should keep reading.
func (f *feed) takeTail(r *mq.Record) bool {
	log := f.logs[r.Topic]
	f.mu.Lock()
	defer f.mu.Unlock()
	next := &f.mu.tail.next[log][r.Partition]
	if r.Offset < *next {
		f.b.cancel(fmt.Errorf("partition %d of topic %s has lost records, or was created anew", r.Partition, r.Topic))
		return false
	}
	f.offerLocked(&f.mu.tail, log, r)
	f.mu.index.Scanned(backlog.Partition{Log: log, Number: r.Partition}, *next, r.Offset+1)
	*next = r.Offset + 1
	f.tailRecords.Add(1)
	return f.neededLocked()
}

// readerOfLocked returns the reader that offers a client the records of a partition, or nil.
func (f *feed) readerOfLocked(c *conn, tp mq.TopicPartition) *reader {
	if r := c.position.reader; r == nil || r.behind[tp] {
		return r
	}
	return &f.mu.tail
}

// offerLocked notes a record in the index, and offers it to the reader's clients that have a matching subscription. A
// client gets the record once, however many of its subscriptions match.
func (f *feed) offerLocked(from *reader, log string, r *mq.Record) {
	name := nameOf(r)
	tp := mq.TopicPartition{Topic: r.Topic, Partition: r.Partition}
	at := session.Position{Log: log, Partition: r.Partition, Offset: r.Offset}
	var m *session.Message
	decode := func() *session.Message {
		if m == nil {
			m = messageOf(log, name, r, &f.b.dates)
		}
		return m
	}
	f.mu.index.Note(at, name, decode)

	for _, subscribers := range f.mu.filters.Matching(name) {
		for c, sub := range subscribers {
			if f.readerOfLocked(c, tp) != from || c.position.floor.Covers(at) || !sub.Takes(decode(), c.info.ID) {
				continue
			}
			if c.position.match.Message == nil {
				c.position.match.Message = m
				f.mu.matched = append(f.mu.matched, c)
			}
			c.position.match.Add(sub)
		}
	}

	level := f.b.queues.pressure() // once, so that all subscribers of a message are treated alike
	for _, c := range f.mu.matched {
		d := c.position.match
		c.position.match = session.Delivery{}
		if !f.deliverLocked(c, d, level) {
			f.moveLocked(c, nil)
		}
	}
	clear(f.mu.matched)
	f.mu.matched = f.mu.matched[:0]
}

// deliverLocked queues a delivery, or skips a QoS 0 message from the time when the client was away. It returns false if
// the queue has no space, and the client is behind from now on.
func (f *feed) deliverLocked(c *conn, d session.Delivery, level pressure) bool {
	m := d.Message
	afterRetained := c.position.backlog != nil && !c.position.backlog.Covers(m.Position)
	if afterRetained && c.position.reader != &f.mu.tail {
		f.reportOfferedLocked(c)
	}

	// A client skips the messages of QoS 0 from its absence. The exception is a retained publication that is newer than
	// the retained messages that the client gets, because the client must end up with the current state.
	missed := d.QoS == 0 && (c.position.absentUntil.Covers(m.Position) || f.leaderless.Covers(m.Position, m.Epoch))
	restoresState := afterRetained && m.Retain
	if missed && !restoresState {
		return true
	}

	queued := c.offer(d, level)
	if !queued {
		f.b.g.counts.fellBehind.Add(1)
	}
	return queued
}

// offeredLocked returns the offsets below which a client has been offered all that it needs.
func (f *feed) offeredLocked(c *conn) session.Offsets {
	offered := c.position.floor.Clone() // with the logs that only other gateways read
	for topic, log := range f.logs {
		// Another gateway may have seen partitions that this one has not.
		list := append(offered[log], make([]int64, max(len(f.mu.tail.next[log])-len(offered[log]), 0))...)
		for p := range int32(len(list)) {
			if r := f.readerOfLocked(c, mq.TopicPartition{Topic: topic, Partition: p}); r != nil {
				list[p] = max(list[p], r.next.At(log, p))
			}
		}
		offered[log] = list
	}
	return offered
}

// moveLocked assigns a client to another reader, or to none if to is nil. The client's floor keeps its position.
func (f *feed) moveLocked(c *conn, to *reader) {
	if from := c.position.reader; from != nil {
		c.position.floor = f.offeredLocked(c)
		delete(from.members, c)
	}
	c.position.reader = to
	if to != nil {
		to.members[c] = struct{}{}
	}
}

// joinLocked adds a client with its subscriptions. The client gets the records from the given offsets on, or only new
// records if from is nil.
func (f *feed) joinLocked(c *conn, subs []*session.Subscription, from session.Offsets) {
	f.mu.clients++
	for _, sub := range subs {
		f.subscribeLocked(c, sub)
	}

	c.position.floor = from
	if from == nil {
		f.moveLocked(c, &f.mu.tail)
	} else if !f.offerIndexedLocked(c) {
		f.requestReplayLocked(c)
	}
}

// leave removes a stopped client. Its position keeps the final offsets, for the last save.
func (f *feed) leave(c *conn, subs []*session.Subscription) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.clients--
	for _, sub := range subs {
		f.unsubscribeLocked(c, sub.Filter)
	}
	if c.position.reader == nil {
		f.mu.waiting = slices.DeleteFunc(f.mu.waiting, func(other *conn) bool { return other == c })
	}
	f.moveLocked(c, nil)
}

func (f *feed) subscribeLocked(c *conn, sub *session.Subscription) {
	if isShared(sub.Filter) {
		return
	}
	subscribers, _ := f.mu.filters.Get(sub.Filter)
	if subscribers == nil {
		subscribers = map[*conn]*session.Subscription{}
		f.mu.filters.Set(sub.Filter, subscribers)
	}
	if subscribers[c] == nil {
		f.mu.subs++
		wake.Up(f.subscribed)
	}
	subscribers[c] = sub
}

func (f *feed) unsubscribeLocked(c *conn, topicFilter string) {
	if subscribers, _ := f.mu.filters.Get(topicFilter); subscribers[c] != nil {
		f.mu.subs--
		delete(subscribers, c)
		if len(subscribers) == 0 {
			f.mu.filters.Delete(topicFilter)
		}
	}
}

// subscriptionStart returns the offsets at which a new subscription begins. found has the logs' current ends, which the
// tail may not have reached. The epochs are nil unless a partition had no leader at the gateway's start and its end is
// still unknown. The caller must not change the results.
func (f *feed) subscriptionStart(found session.Offsets) (session.Offsets, session.Epochs) {
	for log, partitions := range f.leaderless {
		for p := range partitions {
			if endIn(found, log, p) == math.MaxInt64 {
				return f.startAt(found), f.leaderless
			}
		}
	}
	return f.startAt(found), nil
}

// startAt returns, for each partition, the greater of the found offset and the tail's offset.
func (f *feed) startAt(found session.Offsets) session.Offsets {
	f.mu.Lock()
	defer f.mu.Unlock()
	if found.Reaches(f.mu.tail.next) {
		return found
	}
	start := f.mu.tail.next.Clone()
	for log, list := range start {
		for p := range list {
			list[p] = max(list[p], found.At(log, int32(p)))
		}
	}
	return start
}

// shed frees the queue of a client that has taken no message since the last call, and marks the client as behind.
// Otherwise a few hundred stuck clients would use all the memory for queues. The client keeps one message, which delays
// its replay until it reads again.
func (f *feed) shed(c *conn) {
	f.mu.Lock()
	defer f.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.s == nil || c.mu.stopped || !c.mu.s.Stuck() {
		return
	}
	if c.position.reader != nil { // otherwise it is behind already, or waits for a replay
		f.b.g.counts.fellBehind.Add(1)
		f.moveLocked(c, nil)
		c.mu.behind = true
	}
	c.mu.s.Shed(c.position.floor)
	c.mu.s.Offered = c.position.floor.Clone()
	c.recountQueueLocked()
}

// resumeOffsets returns the offsets from which a stored session continues in the current logs. found has the logs'
// ends.
func (f *feed) resumeOffsets(ctx context.Context, saved, found session.Offsets) session.Offsets {
	from := saved.Clone()
	maps.DeleteFunc(from, func(log string, _ []int64) bool { // a topic that was created anew
		current, known := f.logs[topicOf(log)]
		return known && current != log
	})
	for _, log := range f.logs {
		if _, known := from[log]; !known { // the topic or its route is new
			from[log] = slices.Clone(f.routeStarts[log])
		}
		for p, offset := range from[log] {
			last := session.Position{Log: log, Partition: int32(p), Offset: offset - 1}
			if end := endIn(found, log, last.Partition); end < offset && f.b.hasLost(ctx, last) {
				from[log][p] = end
			}
		}
	}
	return from
}

func (f *feed) counts() (clients, subscriptions, behind, indexBytes int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return int64(f.mu.clients), int64(f.mu.subs), int64(f.mu.clients - len(f.mu.tail.members)), int64(f.mu.index.Bytes())
}
