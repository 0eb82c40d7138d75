package queuesim

import (
	"fmt"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file simulates one queue in one partition. A producer appends records, members fetch and acknowledge them, and
// the partition's leader saves its state in a store. Beside that, the test keeps a fact for each record, and checks
// every delivery and dead letter against it. A verdict is a member's acknowledgement: accept, release, reject or renew.

const (
	group      = "mail:eu"
	topicName  = "orders"
	lockMillis = 300
	ttlMillis  = 150
)

// queue is one group in one partition, and what an observer knows of each record.
type queue struct {
	*world
	settings share.Settings
	filters  map[sharepartition.Holder]*share.Filter // of the members that have their own
	// leaderSettings is what leaders are given. It has the same effect as settings.
	leaderSettings      *share.Settings
	store               *store
	log                 topic
	facts               []*fact
	sent                map[string][]int64 // by id, when the copies that open a window were sent
	reminders           []int64            // when the waiting messages with long delays were sent
	lastKey             map[string]*fact
	leaders             []*leader // the newest, and the one before it, which has not heard of that
	epoch               int32
	deadLetterProducers producers
	isolatesSuspects    bool       // the members know suspects
	limits              *keyLimits // nil unless the keys take turns
}

type fact struct {
	wanted        bool
	subject       string
	expires       int64
	previousOfKey *fact // the last wanted one of its key
	finished      bool  // a member has accepted it, or its letter is written
	delivered     int16
	deadLettered  bool
	suspicion
	// With durable locks: the last one that a member was told of, by any leader.
	lock *recordLock
	// What members have been told is saved:
	finishSaved bool
	savedCount  int16
	savedDue    int64
}

// leader is a sharepartition.Partition, and the locks that it should have.
type leader struct {
	epoch      int32
	owner      uint64
	batchID    share.BatchID
	partition  *sharepartition.Partition
	change     *share.Call
	unwritten  int64 // the changes that were only confirmed
	nextCallAt int64
	locks      map[int64]*recordLock
	onSaved    map[int64][]func()
	// requeuedIn is the change that saves the last release without a wait.
	requeuedIn int64
	// inFlightAtRetirement has the crash counts of the records that were in flight when the leader retired. It is nil
	// until then.
	inFlightAtRetirement map[int64]share.Crashes
}

type recordLock struct {
	holder      sharepartition.Holder // 0: given back
	began       int64
	until       int64
	knownUntil  int64 // until, as far as the member knows
	count       int16
	epoch       int32
	mode        share.Mode
	crashes     share.Crashes
	interrupted bool // it has ended without a verdict, and count says how that counts
}

func newQueue(w *world) *queue {
	q := &queue{world: w, deadLetterProducers: producers{}, store: &store{world: w, machine: sharepartition.NewStore()}, sent: map[string][]int64{}, lastKey: map[string]*fact{}}
	q.settings = share.Settings{
		DeliveriesMax: int16(2 + w.rng.IntN(4)), LockDuration: lockMillis, LocksMax: 10 + w.rng.IntN(50), Renew: true, DeadLetters: "dead", DurableLocks: sim.Chance(w.rng, 0.5),
		Ordered: sim.Chance(w.rng, 0.5), DuplicateWindow: w.rng.Int64N(2) * 800, Filter: share.Filter{Subjects: []string{"orders.*.eu"}},
	}
	q.settings.FixedWindow = q.settings.DuplicateWindow > 0 && sim.Chance(w.rng, 0.5) // release 17 may have stored either
	q.isolatesSuspects = sim.Chance(w.rng, 0.6)
	if sim.Chance(w.rng, 0.6) {
		q.settings.EntriesMax = 20 + w.rng.IntN(60)
	}
	q.leaderSettings = &q.settings
	if sim.Chance(w.rng, 0.5) {
		q.addMemberFilter()
	}
	w.queues = append(w.queues, q)
	q.elect()
	w.every(15*time.Millisecond, q.produce)
	w.every(200*time.Millisecond, q.sweep)
	w.every(100*time.Millisecond, q.retrySuspects)
	w.every(5*time.Millisecond, func() {
		for _, l := range q.leaders {
			q.tickLeader(l)
		}
	})
	w.every(15*time.Millisecond, func() { q.fetch(q.leaders[w.rng.IntN(len(q.leaders))], sharepartition.Holder(1+w.rng.IntN(3))) })
	return q
}

// addMemberFilter gives member 1 a filter of its own. It alone asks for the guarantees, which hold for all.
func (q *queue) addMemberFilter() {
	s := q.settings
	odd := share.ReceiverConfig{
		Topic: "orders", Filter: share.Filter{Subjects: []string{"returns"}},
		Ordered: s.Ordered, DurableLocks: s.DurableLocks, DuplicateWindow: s.DuplicateWindow, FixedWindow: s.FixedWindow,
	}
	s.Ordered, s.DurableLocks, s.DuplicateWindow, s.FixedWindow = false, false, 0, false
	s.Registry = &share.Registry{ReceiverConfigs: []share.Listed{{ReceiverConfig: odd}}, Plain: true}
	q.leaderSettings, q.filters = s.For("orders"), map[sharepartition.Holder]*share.Filter{1: &odd.Filter}
}

func (q *queue) produce() {
	if q.faultsEnded {
		return
	}
	f := &fact{wanted: true, expires: share.Never}
	q.facts = append(q.facts, f)
	key, id := fmt.Sprint(q.rng.IntN(12)), fmt.Sprint(q.rng.IntN(200))
	headers := []string{share.HeaderSubject, "orders.new.eu", share.HeaderID, id}
	switch q.rng.IntN(12) {
	case 0:
		f.wanted, q.log = false, append(q.log, share.Record{})
		return
	case 1:
		f.wanted, headers[1] = false, "orders.new.us"
		q.engine.Mark("filtered")
	case 2:
		f.wanted, headers = false, append(headers, share.HeaderQueue, "another")
		if topic := []string{"", topicName, "elsewhere"}[q.rng.IntN(3)]; topic != "" { // elsewhere: the record is a copy
			f.wanted, headers = topic != topicName, append(headers, share.HeaderQueueTopic, topic)
		}
	case 3:
		f.expires, headers = q.now()+ttlMillis, append(headers, share.HeaderTTL, fmt.Sprint(ttlMillis))
	}
	if f.wanted && q.filters != nil && sim.Chance(q.rng, 0.3) {
		headers[1] = "returns"
		q.engine.Mark("for one member")
	}
	timestamp, sent, headers := q.drawTimestamp(headers)
	f.subject = headers[1]
	if f.wanted && q.noteID(id, sent) {
		f.wanted = false
	}
	if f.wanted && q.settings.Ordered {
		f.previousOfKey, q.lastKey[key] = q.lastKey[key], f
	}
	q.log.add(timestamp, []byte(key), nil, headers...)
	q.stampLast()
}

func (q *queue) elect() {
	q.epoch++
	if len(q.leaders) > 0 && sim.Chance(q.rng, 0.3) {
		q.retire(q.leaders[0])
	}
	q.leaders = append([]*leader{{epoch: q.epoch}}, q.leaders[:min(len(q.leaders), 1)]...)
}

// tickLeader does what a broker's goroutine does for a partition.
func (q *queue) tickLeader(l *leader) {
	if l.partition != nil {
		q.expireLocks(l)
		l.partition.Tick(q.now())
		q.writeLetters(l)
		if l.partition.Unsaved() {
			onlyConfirms := l.partition.OnlyConfirms()
			change, number := l.partition.Change()
			q.checkChange(l, &change)
			l.change, l.nextCallAt = &share.Call{Op: share.Save, Owner: l.owner, Number: number - l.unwritten, State: change}, 0
			if onlyConfirms && l.epoch == q.epoch && !q.drawFault(0.2) {
				q.engine.Mark("confirmed")
				l.unwritten++
				l.saved(q.now(), number)
			}
		}
	}
	if q.now() < l.nextCallAt {
		return
	}
	l.nextCallAt = q.now() + 50
	if l.partition == nil {
		q.claim(l)
	} else if c := l.change; c != nil {
		q.store.call(*c, func(a share.Response) {
			switch {
			case l.change != c:
			case a.Code == kerr.FencedStateEpoch:
				q.engine.Mark("fenced")
				*l = leader{epoch: l.epoch}
			case a.Code == kerr.None:
				l.saved(q.now(), c.Number+l.unwritten)
			}
		})
	}
}

// saved completes a change, and tells the members that wait for it.
func (l *leader) saved(now, change int64) {
	l.change = nil
	l.partition.Saved(now)
	for _, tell := range l.onSaved[change] {
		tell()
	}
}

func (q *queue) claim(l *leader) {
	owner := q.rng.Uint64()
	l.owner, l.batchID = owner, share.FirstBatchID(q.rng.Uint64())
	q.store.call(share.Call{Op: share.Claim, LeaderEpoch: l.epoch, Owner: owner, End: int64(len(q.log))}, func(a share.Response) {
		if a.Code == kerr.None && l.owner == owner && l.partition == nil {
			l.partition, l.locks, l.onSaved = sharepartition.NewPartition(q.now(), group, q.leaderSettings, a.State), map[int64]*recordLock{}, map[int64][]func(){}
			l.partition.Topic = topicName
			l.partition.Host = q
			l.partition.Recover(q.now(), a.State, int64(len(q.log)))
		}
	})
}

func (q *queue) writeLetters(l *leader) {
	letters, batchID := l.partition.Letters(3)
	switch {
	case len(letters) == 0:
	case batchID == 0 && q.drawFault(0.5):
		l.partition.PostponeLetters()
	case batchID == 0:
		l.partition.AssignBatchID(1+q.rng.IntN(len(letters)), l.batchID)
		l.batchID++
	case q.deadLetterProducers.send(q.world, batchID.Spec(0), len(letters), func() { q.deadLettered(letters) }) == delay.Arrived:
		l.partition.LettersWritten(nil)
	}
}

func (q *queue) deadLettered(letters []share.Letter) {
	for _, letter := range letters {
		f := q.facts[letter.Offset]
		q.assert(letter.Fate != share.Exhausted || (letter.Count == int(q.settings.DeliveriesMax) && f.delivered >= q.settings.DeliveriesMax), "%+v is given up early", letter)
		q.assert(letter.Fate != share.Expired || q.now() > f.expires, "%+v has not expired", letter)
		q.checkBlame(letter)
		q.assert(!f.deadLettered, "%+v is written twice", letter)
		q.engine.Mark(fmt.Sprint("letter ", letter.Fate))
		f.finished, f.deadLettered = true, true
	}
}

func (q *queue) fetch(l *leader, h sharepartition.Holder) {
	if l.partition == nil {
		return
	}
	if q.drawFault(0.02) {
		closed := sim.Chance(q.rng, 0.5)
		q.leave(l, h, closed)
	}
	f := sharepartition.Fetch{
		Holder: h, Filter: q.filters[h], Mode: q.mode(), Records: 1 + q.rng.IntN(8), Bytes: 1 << 20, Strict: sim.Chance(q.rng, 0.5),
		Now:     q.now(),
		Uptime:  q.uptime(),
		Prefers: []share.Preference{share.InTurn, share.InTurn, share.RetriesFirst, share.NewFirst}[q.rng.IntN(4)],
	}
	var offsets []int64
	for from, ok := l.partition.NextReadOffset(&f); ok && from < int64(len(q.log)) && l.epoch == q.epoch; from, ok = l.partition.NextReadOffset(&f) {
		page := q.log.page(q.rng, from)
		if retries := l.partition.OffsetsToRead(&f, from); retries != nil {
			page.Only = retries[:1+q.rng.IntN(len(retries))] // as if the others had become due during the read
			page.Records = slices.DeleteFunc(page.Records, func(r share.Record) bool { return !page.Covers(r.Offset) })
		}
		l.partition.Acquire(q.now(), &f, page)
		for _, d := range f.Got {
			k := q.delivered(l, &f, d)
			l.whenSaved(f.Change, func() { q.deliverToMember(l, h, d, k) })
			offsets = append(offsets, d.Offset)
		}
	}
	q.assert(slices.IsSorted(offsets) && (!f.Strict || f.Records >= 0), "a fetch has got %v", offsets)
	q.assert(f.Mode != share.Alone || len(offsets) <= 1, "%v are to run alone", offsets)
}

func (q *queue) delivered(l *leader, by *sharepartition.Fetch, d sharepartition.Delivery) *recordLock {
	f, now, h := q.facts[d.Offset], q.now(), by.Holder
	q.engine.Count("deliveries", 1)
	f.delivered++
	q.checkLimits(l, d)
	q.assert(f.wanted && now <= f.expires, "%d is not for the queue, or has expired", d.Offset)
	q.assert((f.subject == "returns") == (q.filters[h] != nil), "%d goes to a member whose filter excludes it", d.Offset)
	q.assert(!f.finishSaved, "%d comes again, after its verdict was saved or the next of its key was delivered", d.Offset)
	q.assert(now >= f.savedDue, "%d comes %d ms early", d.Offset, f.savedDue-now)
	q.assert(f.savedCount < d.Count && d.Count <= min(f.delivered, q.settings.DeliveriesMax), "%d has the count %d after %d", d.Offset, d.Count, f.savedCount)
	q.assert(l.partition.IsSaved(l.requeuedIn), "%d overtakes a record whose release is being saved", d.Offset)
	if f.savedDue > 0 {
		q.engine.Mark("waited")
	}
	if k := l.locks[d.Offset]; k != nil {
		q.assert(k.holder == 0 || k.until <= now, "%d has two holders", d.Offset)
		q.assert(d.Count == k.count+1, "%d has the count %d right after %d", d.Offset, d.Count, k.count)
		if k.holder != 0 {
			q.engine.Mark("lock ran out")
		}
	}
	if f.previousOfKey != nil {
		q.assert(f.previousOfKey.finished, "%d has overtaken one of its key", d.Offset)
		f.previousOfKey.finishSaved = true
		q.engine.Mark("behind its key")
	}
	l.locks[d.Offset] = &recordLock{holder: h, began: now, until: now + lockMillis, knownUntil: now + lockMillis, count: d.Count, epoch: l.epoch, mode: by.Mode, crashes: d.Crashes}
	q.checkSuspect(by, d, l.locks[d.Offset])
	return l.locks[d.Offset]
}

// whenSaved tells a member something when a change is saved.
func (l *leader) whenSaved(change int64, tell func()) {
	if l.partition.IsSaved(change) {
		tell()
	} else {
		l.onSaved[change] = append(l.onSaved[change], tell)
	}
}

// deliverToMember gives a member its record. A durable lock holds across leaders, and every delivery that a member has
// begun is counted.
func (q *queue) deliverToMember(l *leader, h sharepartition.Holder, d sharepartition.Delivery, k *recordLock) {
	q.began(l, d, k)
	f := q.facts[d.Offset]
	if q.settings.DurableLocks && k.holder != 0 && q.now() < k.knownUntil {
		if last := f.lock; last != nil {
			q.assert(last.holder == 0 || last.knownUntil <= q.now(), "%d has two holders, under two leaders", d.Offset)
			q.assert(d.Count > q.countIfInterrupted(last, false), "%d has the count %d again", d.Offset, d.Count)
			if last.holder != 0 && last.epoch != k.epoch {
				q.engine.Mark("lock inherited")
			}
		}
		f.lock = k
	}
	q.handle(l, h, d.Offset)
}

// handle has a member give a verdict, perhaps too late.
func (q *queue) handle(l *leader, h sharepartition.Holder, offset int64) {
	a, takes := share.Ack{First: offset, Last: offset, Verdicts: []int8{share.Accept}}, 20*time.Millisecond
	if q.drawFault(0.2) {
		takes *= 15
	}
	if q.drawFault(0.5) {
		a.Verdicts[0] = []int8{share.Release, share.Release, share.Release, share.Renew, share.Renew, share.Reject}[q.rng.IntN(6)]
		a.Remark = []share.Remark{{}, {Wait: q.rng.Int64N(1500)}, {Untouched: true, Surplus: sim.Chance(q.rng, 0.5)}, {Untouched: true, Wait: q.rng.Int64N(1500)}}[q.rng.IntN(4)]
	}
	q.engine.After(sim.Exp(q.rng, takes), func() {
		if l.partition != nil {
			q.acknowledge(l, h, a)
		}
	})
}

func (q *queue) acknowledge(l *leader, h sharepartition.Holder, a share.Ack) {
	f, k, now, verdict := q.facts[a.First], l.locks[a.First], q.now(), a.Verdicts[0]
	q.expireLocks(l)
	holds := k != nil && k.holder == h && now < k.until
	if holds {
		q.mayPostponeKey(l, &a)
		q.noteGivenBack(l, &a)
	}
	change, code, _ := l.partition.Acknowledge(now, h, []share.Ack{a})
	q.assert(holds == (code == kerr.None), "a verdict on %d is answered with %v", a.First, code)
	if !holds {
		q.engine.Mark("refused")
		return
	}
	if verdict == share.Renew {
		k.until = now + lockMillis
		l.whenSaved(change, func() { k.knownUntil = now + lockMillis })
		q.engine.Mark("renewed")
		q.handle(l, h, a.First)
		return
	}
	q.assert(!l.partition.IsSaved(change), "a verdict counts as saved at once")
	f.ended(k, !a.Untouched)
	k.holder, f.finished = 0, f.finished || verdict == share.Accept
	if a.Untouched {
		k.count--
	}
	if verdict == share.Release && a.Wait == 0 && a.Untouched {
		l.requeuedIn = change
		q.engine.Mark("requeued")
	}
	l.whenSaved(change, func() {
		f.finishSaved, f.savedCount = f.finishSaved || verdict != share.Release, max(f.savedCount, k.count)
		if a.Wait > 0 {
			f.savedDue = max(f.savedDue, now+a.Wait)
		}
	})
}

// busy reports whether the leader has read records that it has not finished and saved. A lost record is not among them.
func (q *queue) busy() bool {
	p := q.leaders[0].partition
	return p != nil && (!p.Idle() || p.Tally(q.now(), 0).First >= 0)
}

func (q *queue) final() {
	for offset, f := range q.facts {
		q.assert(f.finished == f.wanted, "%d is lost", offset)
	}
	q.assert(q.leaders[0].partition.Idle(), "the leader is not idle")
	q.store.failOver()
	q.store.machine.Serve(q.now(), 1, &share.Call{Op: share.List, Group: group})
	rd, _ := q.store.machine.Ready()
	got, end := rd.Replies[0].Value.(share.Response).Progress[0], int64(len(q.log))
	q.assert(got.Start == end && got.Finished == end, "the store has %+v of %d records", got, end)
}
