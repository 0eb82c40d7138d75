package queuesim

import (
	"fmt"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/queue/delay"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

const (
	group     = "mail:eu"
	topicName = "orders"
	lock      = 300
	ttl       = 150
)

// queue is one group in one partition, and what an observer knows of each record.
type queue struct {
	*world
	set     share.Settings
	filters map[share.Holder]*share.Filter // of the members that have their own
	// combined is what leaders are given. It comes to the same as set.
	combined *share.Settings
	store    *store
	log      topic
	facts    []*fact
	sent     map[string][]int64 // by id, when the copies that open a window were sent
	lastKey  map[string]*fact
	leaders  []*leader // the newest, and the one before it, which has not heard of that
	epoch    int32
	dead     producers
	isolates bool // the members know suspects
	// receive, if set, takes the handling of each delivery, to run it in its turn.
	receive func(handle func())
}

type fact struct {
	wanted       bool
	subject      string
	expires      int64
	before       *fact // the last wanted one of its key
	finished     bool  // a member has accepted it, or its letter is written
	delivered    int16
	deadLettered bool
	suspicion
	// With durable locks: the last one that a member was told of, by any leader.
	lock *held
	// What members have been told is saved:
	over  bool
	count int16
	due   int64
}

// leader is a share.Partition, and the locks that it should have.
type leader struct {
	epoch   int32
	owner   uint64
	batchID share.BatchID
	p       *share.Partition
	change  *share.Call
	askAt   int64
	locks   map[int64]*held
	saved   map[int64][]func()
	// requeuedIn is the change that saves the last release without a wait.
	requeuedIn int64
	// innocent has the records that were in flight, and not alone, when the leader retired. It is nil until then.
	innocent map[int64]bool
}

type held struct {
	holder share.Holder // 0: given back
	until  int64
	told   int64 // until, as far as the member knows
	count  int16
	epoch  int32
	mode   share.Mode
	cut    bool // it has ended without a verdict, and count says how that counts
}

func newQueue(w *world, receive func(func())) *queue {
	q := &queue{world: w, receive: receive, dead: producers{}, store: &store{world: w, m: share.NewStore()}, sent: map[string][]int64{}, lastKey: map[string]*fact{}}
	q.set = share.Settings{
		DeliveriesMax: int16(2 + w.r.IntN(4)), LockDuration: lock, LocksMax: 10 + w.r.IntN(50), Renew: true, DeadLetters: "dead", DurableLocks: sim.Chance(w.r, 0.5),
		Ordered: sim.Chance(w.r, 0.5), DuplicateWindow: w.r.Int64N(2) * 800, Filter: share.Filter{Subjects: []string{"orders.*.eu"}},
	}
	q.set.FixedWindow = q.set.DuplicateWindow > 0 && sim.Chance(w.r, 0.5)
	q.isolates = sim.Chance(w.r, 0.6)
	if sim.Chance(w.r, 0.6) {
		q.set.Backlogs, q.set.EntriesMax = true, 20+w.r.IntN(60)
	}
	q.combined = &q.set
	if sim.Chance(w.r, 0.5) {
		q.disagree()
	}
	w.queues = append(w.queues, q)
	q.elect()
	w.every(15*time.Millisecond, q.produce)
	w.every(200*time.Millisecond, q.sweep)
	w.every(5*time.Millisecond, func() {
		for _, l := range q.leaders {
			q.keep(l)
		}
	})
	w.every(15*time.Millisecond, func() { q.fetch(q.leaders[w.r.IntN(len(q.leaders))], share.Holder(1+w.r.IntN(3))) })
	return q
}

// disagree gives member 1 a filter of its own. It alone asks for the guarantees, which hold for all.
func (q *queue) disagree() {
	s := q.set
	odd := share.ReceiverConfig{
		Topic: "orders", Filter: share.Filter{Subjects: []string{"returns"}},
		Guarantees: share.Guarantees{Ordered: s.Ordered, DurableLocks: s.DurableLocks, DuplicateWindow: s.DuplicateWindow, FixedWindow: s.FixedWindow},
	}
	s.Ordered, s.DurableLocks, s.DuplicateWindow, s.FixedWindow = false, false, 0, false
	s.Registry = &share.Registry{ReceiverConfigs: []share.Listed{{ReceiverConfig: odd}}, Plain: true}
	q.combined, q.filters = s.For("orders"), map[share.Holder]*share.Filter{1: &odd.Filter}
}

func (q *queue) produce() {
	if q.calm {
		return
	}
	f := &fact{wanted: true, expires: share.Never}
	q.facts = append(q.facts, f)
	key, id := fmt.Sprint(q.r.IntN(12)), fmt.Sprint(q.r.IntN(200))
	headers := []string{share.HeaderSubject, "orders.new.eu", share.HeaderID, id}
	switch q.r.IntN(12) {
	case 0:
		f.wanted, q.log = false, append(q.log, share.Record{})
		return
	case 1:
		f.wanted, headers[1] = false, "orders.new.us"
		q.e.Mark("filtered")
	case 2:
		f.wanted, headers = false, append(headers, share.HeaderQueue, "another")
		if topic := []string{"", topicName, "elsewhere"}[q.r.IntN(3)]; topic != "" { // elsewhere: the record is a copy
			f.wanted, headers = topic != topicName, append(headers, share.HeaderQueueTopic, topic)
		}
	case 3:
		f.expires, headers = q.now()+ttl, append(headers, share.HeaderTTL, fmt.Sprint(ttl))
	}
	if f.wanted && q.filters != nil && sim.Chance(q.r, 0.3) {
		headers[1] = "returns"
		q.e.Mark("for one member")
	}
	timestamp, sent, headers := q.dated(headers)
	f.subject = headers[1]
	if f.wanted && q.repeats(id, sent) {
		f.wanted = false
	}
	if f.wanted && q.set.Ordered {
		f.before, q.lastKey[key] = q.lastKey[key], f
	}
	q.log.add(timestamp, []byte(key), nil, headers...)
	q.stampLast()
}

func (q *queue) elect() {
	q.epoch++
	if len(q.leaders) > 0 && sim.Chance(q.r, 0.3) {
		q.retire(q.leaders[0])
	}
	q.leaders = append([]*leader{{epoch: q.epoch}}, q.leaders[:min(len(q.leaders), 1)]...)
}

// keep does what a broker's goroutine does for a partition.
func (q *queue) keep(l *leader) {
	if l.p != nil {
		q.expireLocks(l)
		l.p.Tick(q.now())
		q.writeLetters(l)
		if l.p.Unsaved() {
			change, number := l.p.Change()
			q.checkChange(l, &change)
			l.change, l.askAt = &share.Call{Op: share.Save, Owner: l.owner, Number: number, State: change}, 0
		}
	}
	if q.now() < l.askAt {
		return
	}
	l.askAt = q.now() + 50
	if l.p == nil {
		q.claim(l)
	} else if c := l.change; c != nil {
		q.store.call(*c, func(a share.Response) {
			switch {
			case l.change != c:
			case a.Code == kerr.FencedStateEpoch:
				q.e.Mark("fenced")
				*l = leader{epoch: l.epoch}
			case a.Code == kerr.None:
				l.change = nil
				l.p.Saved(q.now())
				for _, tell := range l.saved[c.Number] {
					tell()
				}
			}
		})
	}
}

func (q *queue) claim(l *leader) {
	owner := q.r.Uint64()
	l.owner, l.batchID = owner, share.FirstBatchID(q.r.Uint64())
	q.store.call(share.Call{Op: share.Claim, LeaderEpoch: l.epoch, Owner: owner, End: int64(len(q.log))}, func(a share.Response) {
		if a.Code == kerr.None && l.owner == owner && l.p == nil {
			l.p, l.locks, l.saved = share.NewPartition(q.now(), group, q.combined, a.State), map[int64]*held{}, map[int64][]func(){}
			l.p.Topic = topicName
			l.p.Recover(a.State, int64(len(q.log)))
		}
	})
}

func (q *queue) writeLetters(l *leader) {
	letters, batchID := l.p.Letters(3)
	switch {
	case len(letters) == 0:
	case batchID == 0 && q.mishap(0.5):
		l.p.Postpone()
	case batchID == 0:
		l.p.Stamp(1+q.r.IntN(len(letters)), l.batchID)
		l.batchID++
	case q.dead.send(q.world, batchID.Spec(0), len(letters), func() { q.deadLettered(letters) }) == delay.Arrived:
		l.p.LettersWritten()
	}
}

func (q *queue) deadLettered(letters []share.Letter) {
	for _, letter := range letters {
		f := q.facts[letter.Offset]
		q.want(letter.Fate != share.Exhausted || (letter.Count == int(q.set.DeliveriesMax) && f.delivered >= q.set.DeliveriesMax), "%+v is given up early", letter)
		q.want(letter.Fate != share.Expired || q.now() > f.expires, "%+v has not expired", letter)
		q.checkBlame(letter)
		q.want(!f.deadLettered, "%+v is written twice", letter)
		q.e.Mark(fmt.Sprint("letter ", letter.Fate))
		f.finished, f.deadLettered = true, true
	}
}

func (q *queue) fetch(l *leader, h share.Holder) {
	if l.p == nil {
		return
	}
	if q.mishap(0.02) {
		closed := sim.Chance(q.r, 0.5)
		q.leave(l, h, closed)
	}
	f := share.Fetch{Holder: h, Filter: q.filters[h], Mode: q.mode(), Records: 1 + q.r.IntN(8), Bytes: 1 << 20, Strict: sim.Chance(q.r, 0.5)}
	var offsets []int64
	for from, ok := l.p.Wants(&f); ok && from < int64(len(q.log)) && l.epoch == q.epoch; from, ok = l.p.Wants(&f) {
		l.p.Acquire(q.now(), &f, q.log.page(q.r, from))
		for _, d := range f.Got {
			k := q.delivered(l, &f, d)
			l.once(f.Change, func() { q.hand(l, h, d, k) })
			offsets = append(offsets, d.Offset)
		}
	}
	q.want(slices.IsSorted(offsets) && (!f.Strict || f.Records >= 0), "a fetch has got %v", offsets)
	q.want(f.Mode != share.Alone || len(offsets) <= 1, "%v are to run alone", offsets)
}

func (q *queue) delivered(l *leader, by *share.Fetch, d share.Delivery) *held {
	f, now, h := q.facts[d.Offset], q.now(), by.Holder
	q.e.Count("deliveries", 1)
	f.delivered++
	q.want(f.wanted && now <= f.expires, "%d is not for the queue, or has expired", d.Offset)
	q.want((f.subject == "returns") == (q.filters[h] != nil), "%d goes to a member whose filter excludes it", d.Offset)
	q.want(!f.over, "%d comes again, after its verdict was saved or the next of its key was delivered", d.Offset)
	q.want(now >= f.due, "%d comes %d ms early", d.Offset, f.due-now)
	q.want(f.count < d.Count && d.Count <= min(f.delivered, q.set.DeliveriesMax), "%d has the count %d after %d", d.Offset, d.Count, f.count)
	q.want(l.p.Has(l.requeuedIn), "%d overtakes a record whose release is being saved", d.Offset)
	if f.due > 0 {
		q.e.Mark("waited")
	}
	if k := l.locks[d.Offset]; k != nil {
		q.want(k.holder == 0 || k.until <= now, "%d has two holders", d.Offset)
		q.want(d.Count == k.count+1, "%d has the count %d right after %d", d.Offset, d.Count, k.count)
		if k.holder != 0 {
			q.e.Mark("lock ran out")
		}
	}
	if f.before != nil {
		q.want(f.before.finished, "%d has overtaken one of its key", d.Offset)
		f.before.over = true
		q.e.Mark("behind its key")
	}
	l.locks[d.Offset] = &held{holder: h, until: now + lock, told: now + lock, count: d.Count, epoch: l.epoch, mode: by.Mode}
	q.checkCompany(d, l.locks[d.Offset])
	return l.locks[d.Offset]
}

// once tells a member something when a change is saved.
func (l *leader) once(change int64, tell func()) {
	if l.p.Has(change) {
		tell()
	} else {
		l.saved[change] = append(l.saved[change], tell)
	}
}

// hand gives a member its record. A durable lock holds across leaders, and every delivery that a member has begun is
// counted.
func (q *queue) hand(l *leader, h share.Holder, d share.Delivery, k *held) {
	q.began(l, d, k)
	f := q.facts[d.Offset]
	if q.set.DurableLocks && k.holder != 0 && q.now() < k.told {
		if last := f.lock; last != nil {
			q.want(last.holder == 0 || last.told <= q.now(), "%d has two holders, under two leaders", d.Offset)
			q.want(d.Count > q.countIfCut(last, false), "%d has the count %d again", d.Offset, d.Count)
			if last.holder != 0 && last.epoch != k.epoch {
				q.e.Mark("lock inherited")
			}
		}
		f.lock = k
	}
	if q.receive == nil {
		q.handle(l, h, d.Offset)
	} else {
		q.receive(func() { q.handle(l, h, d.Offset) })
	}
}

// handle has a member give a verdict, perhaps too late.
func (q *queue) handle(l *leader, h share.Holder, offset int64) {
	a, takes := share.Ack{First: offset, Last: offset, Verdicts: []int8{share.Accept}}, 20*time.Millisecond
	if q.mishap(0.2) {
		takes *= 15
	}
	if q.mishap(0.5) {
		a.Verdicts[0] = []int8{share.Release, share.Release, share.Release, share.Renew, share.Renew, share.Reject}[q.r.IntN(6)]
		a.Remark = []share.Remark{{}, {Wait: q.r.Int64N(1500)}, {Untouched: true}, {Untouched: true, Wait: q.r.Int64N(1500)}}[q.r.IntN(4)]
	}
	q.e.After(sim.Exp(q.r, takes), func() {
		if l.p != nil {
			q.acknowledge(l, h, a)
		}
	})
}

func (q *queue) acknowledge(l *leader, h share.Holder, a share.Ack) {
	f, k, now, verdict := q.facts[a.First], l.locks[a.First], q.now(), a.Verdicts[0]
	q.expireLocks(l)
	change, code, _ := l.p.Acknowledge(now, h, []share.Ack{a})
	holds := k != nil && k.holder == h && now < k.until
	q.want(holds == (code == kerr.None), "a verdict on %d is answered with %v", a.First, code)
	if !holds {
		q.e.Mark("refused")
		return
	}
	if verdict == share.Renew {
		k.until = now + lock
		l.once(change, func() { k.told = now + lock })
		q.e.Mark("renewed")
		q.handle(l, h, a.First)
		return
	}
	q.want(!l.p.Has(change), "a verdict counts as saved at once")
	f.ended(k, !a.Untouched)
	k.holder, f.finished = 0, f.finished || verdict == share.Accept
	if a.Untouched {
		k.count--
	}
	if verdict == share.Release && a.Wait == 0 && a.Untouched {
		l.requeuedIn = change
		q.e.Mark("requeued")
	}
	l.once(change, func() {
		f.over, f.count = f.over || verdict != share.Release, max(f.count, k.count)
		if a.Wait > 0 {
			f.due = max(f.due, now+a.Wait)
		}
	})
}

// busy reports whether the leader has read records that it has not finished and saved. A lost record is not among them.
func (q *queue) busy() bool {
	p := q.leaders[0].p
	return p != nil && (!p.Idle() || p.Tally(q.now(), 0).First >= 0)
}

func (q *queue) final() {
	for offset, f := range q.facts {
		q.want(f.finished == f.wanted, "%d is lost", offset)
	}
	q.want(q.leaders[0].p.Idle(), "the leader is not idle")
	q.store.move()
	q.store.m.Serve(q.now(), 1, &share.Call{Op: share.List, Group: group})
	rd, _ := q.store.m.Ready()
	got, end := rd.Replies[0].Value.(share.Response).Progress[0], int64(len(q.log))
	q.want(got.Start == end && got.Finished == end, "the store has %+v of %d records", got, end)
}
