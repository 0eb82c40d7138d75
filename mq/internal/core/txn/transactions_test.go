package txn

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// desk is a coordinator whose log takes everything at once, unless it is told to fail.
type desk struct {
	*Transactions
	t       *testing.T
	now     int64
	fresh   int64
	log     []fsm.Record
	fail    kerr.Code
	markers []Markers
	replies map[fsm.Token]any
	token   fsm.Token
}

func newDesk(t *testing.T, log []fsm.Record) *desk {
	d := &desk{Transactions: New(Config{TimeoutMax: 1000_000, Expiration: 10_000_000}), t: t, now: 1000, fresh: 100, replies: map[fsm.Token]any{}}
	for i, r := range log {
		require.NoError(t, d.Load(int64(i), r.Key, r.Value))
	}
	d.log = log
	d.tick(0)
	return d
}

// next is the coordinator that follows this one.
func (d *desk) next() *desk {
	n := newDesk(d.t, d.log)
	n.now, n.fresh = d.now, d.fresh
	return n
}

func (d *desk) tick(millis int64) {
	d.now += millis
	d.Tick(d.now)
	d.drain()
}

// drain appends what the machine writes.
func (d *desk) drain() {
	for rd, ok := d.Ready(); ok; rd, ok = d.Ready() {
		for _, r := range rd.Replies {
			d.replies[r.Token] = r.Value
		}
		for _, e := range rd.Effects {
			d.markers = append(d.markers, e.(Markers))
		}
		for _, w := range rd.Writes {
			if d.fail == kerr.None {
				d.log = append(d.log, w.Records...)
			}
			d.Written(w.ID, int64(len(d.log)), d.fail)
		}
	}
}

// ask returns the reply to a request.
func ask[R any](d *desk, request func(token fsm.Token)) R {
	d.token++
	request(d.token)
	d.drain()
	if _, ok := d.replies[d.token]; !ok {
		d.tick(parkedWaitMax + 1)
	}
	require.Contains(d.t, d.replies, d.token)
	return d.replies[d.token].(R)
}

func (d *desk) init(producer int64, epoch int16) Granted {
	d.fresh++
	return ask[Granted](d, func(token fsm.Token) {
		d.Init(d.now, token, Init{ID: "a", Timeout: 60_000, Producer: producer, Epoch: epoch, Fresh: d.fresh})
	})
}

func (d *desk) join(g Granted, bumps bool, parts ...Partition) kerr.Code {
	return ask[kerr.Code](d, func(token fsm.Token) {
		d.Join(d.now, token, Join{ID: "a", Producer: g.Producer, Epoch: g.Epoch, Partitions: parts, Bumps: bumps})
	})
}

func (d *desk) end(g Granted, commit, bumps bool) Granted {
	d.fresh++
	return ask[Granted](d, func(token fsm.Token) {
		d.End(d.now, token, End{ID: "a", Producer: g.Producer, Epoch: g.Epoch, Commit: commit, Bumps: bumps, Fresh: d.fresh})
	})
}

// mark reports every marker that was wanted as written, and returns them.
func (d *desk) mark() []Markers {
	wanted := d.markers
	d.markers = nil
	for _, m := range wanted {
		d.Marked(d.now, m.ID, m.Producer, m.Epoch)
		d.drain()
	}
	return wanted
}

func (d *desk) state() State {
	t, ok := d.Describe("a")
	require.True(d.t, ok)
	return t.State
}

var one, two = Partition{"t", 0}, Partition{"s", 3}

// A transaction from its beginning to its end, with and without an epoch for each, over one coordinator and over
// several.
func TestOneAfterAnother(t *testing.T) {
	for name, bumps := range map[string]bool{"as before Kafka 4": false, "an epoch for each": true} {
		for moves, move := range map[string]func(*desk) *desk{"stays": func(d *desk) *desk { return d }, "moves": (*desk).next} {
			t.Run(name+", "+moves, func(t *testing.T) {
				d := newDesk(t, nil)
				p := d.init(None, None)
				require.Equal(t, Granted{kerr.None, 101, 0}, p)
				for i := range 4 {
					commit := i%2 == 0
					d = move(d)
					require.Equal(t, kerr.None, d.join(p, bumps, one))
					d = move(d)
					require.Equal(t, kerr.None, d.join(p, bumps, two, one))
					require.Equal(t, []kerr.Code{kerr.None, kerr.TransactionAbortable},
						d.Verify(Join{ID: "a", Producer: p.Producer, Epoch: p.Epoch, Partitions: []Partition{two, {"t", 1}}}))
					d = move(d)
					after := d.end(p, commit, bumps)
					want := p
					if bumps {
						want.Epoch++
					}
					require.Equal(t, want, after)
					require.Equal(t, kerr.ConcurrentTransactions, d.end(p, commit, bumps).Code, "markers are on their way")
					require.Equal(t, kerr.InvalidTxnState, d.end(p, !commit, bumps).Code)
					require.Equal(t, kerr.ConcurrentTransactions, d.join(after, bumps, one))
					if bumps {
						require.Equal(t, kerr.ConcurrentTransactions, d.end(after, false, bumps).Code, "an end of the next one, to which nothing was added")
					}
					require.Equal(t, kerr.ConcurrentTransactions, d.init(None, None).Code)
					d = move(d) // which wants the markers again
					require.Equal(t, []Markers{{"a", after.Producer, after.Epoch, commit, bumps, []Partition{two, one}}}, d.mark())
					d = move(d)
					require.Empty(t, d.markers)
					require.Equal(t, after, d.end(p, commit, bumps), "the answer was lost")
					require.Equal(t, kerr.InvalidTxnState, d.end(p, !commit, bumps).Code)
					p = after
				}
			})
		}
	}
}

// A producer's successor aborts the open transaction and fences the producer.
func TestFencing(t *testing.T) {
	for _, bumps := range []bool{false, true} {
		d := newDesk(t, nil)
		old := d.init(None, None)
		require.Equal(t, kerr.None, d.join(old, bumps, one))
		require.Equal(t, refused(kerr.ConcurrentTransactions), d.init(None, None))
		require.Equal(t, kerr.ProducerFenced, d.join(old, bumps, two))
		require.Equal(t, kerr.ProducerFenced, d.end(old, true, bumps).Code)
		fence := old.Epoch + 1
		if bumps {
			fence++ // the one before is what the old producer's own end of it would have given
		}
		require.Equal(t, []Markers{{"a", old.Producer, fence, false, bumps, []Partition{one}}}, d.mark())
		successor := d.init(None, None)
		require.Equal(t, Granted{kerr.None, old.Producer, fence + 1}, successor)
		require.Equal(t, kerr.ProducerFenced, d.join(old, bumps, one))
		require.Equal(t, kerr.ProducerFenced, d.init(old.Producer, old.Epoch).Code)
		require.Equal(t, kerr.None, d.join(successor, bumps, one))
		require.Equal(t, kerr.ProducerFenced, d.init(old.Producer, old.Epoch).Code)
		require.Equal(t, Ongoing, d.state(), "a zombie aborts nothing")
	}
}

// A producer that goes on after an error keeps its id, and may ask twice.
func TestGoingOn(t *testing.T) {
	d := newDesk(t, nil)
	p := d.init(None, None)
	next := d.init(p.Producer, p.Epoch)
	require.Equal(t, Granted{kerr.None, p.Producer, p.Epoch + 1}, next)
	require.Equal(t, next, d.init(p.Producer, p.Epoch), "the answer was lost")
	require.Equal(t, next, d.next().init(p.Producer, p.Epoch), "with its coordinator")
	require.Equal(t, kerr.ProducerFenced, d.init(p.Producer+7, p.Epoch).Code)
	require.Equal(t, kerr.InvalidProducerIDMapping, d.join(Granted{Producer: 7}, false, one))
	require.Equal(t, kerr.InvalidTxnState, d.end(next, true, false).Code)
	require.Equal(t, kerr.InvalidTxnState, d.end(next, true, true).Code)
	after := d.end(next, false, true)
	require.Equal(t, Granted{kerr.None, p.Producer, next.Epoch + 1}, after, "an empty transaction is aborted, and its epoch with it")
	require.Equal(t, CompleteAbort, d.state())
	require.Equal(t, after, d.end(next, false, true))
}

// After the last epoch a producer goes on with another id.
func TestLastEpoch(t *testing.T) {
	for _, bumps := range []bool{false, true} {
		d := newDesk(t, nil)
		p := d.init(None, None)
		d.byID["a"].Epoch = LastEpoch
		p.Epoch = LastEpoch
		require.Equal(t, kerr.None, d.join(p, bumps, one))
		after := d.end(p, true, bumps)
		require.Equal(t, kerr.ConcurrentTransactions, d.join(after, bumps, one))
		if bumps {
			require.Equal(t, kerr.ConcurrentTransactions, d.end(after, false, bumps).Code)
		}
		require.Len(t, d.mark(), 1)
		if bumps {
			require.NotEqual(t, p.Producer, after.Producer)
			require.Zero(t, after.Epoch)
			require.Equal(t, after, d.end(p, true, bumps), "the answer was lost")
		} else {
			require.Equal(t, p, after)
			after = d.init(p.Producer, p.Epoch)
			require.NotEqual(t, p.Producer, after.Producer)
			require.Equal(t, Granted{kerr.None, after.Producer, 0}, after)
			require.Equal(t, after, d.init(p.Producer, p.Epoch), "the answer was lost")
		}
		require.Equal(t, kerr.None, d.join(after, bumps, one))
		d.byID["a"].Epoch = LastEpoch
		require.Equal(t, kerr.ConcurrentTransactions, d.init(None, None).Code)
		require.Equal(t, int16(math.MaxInt16), d.mark()[0].Epoch)
		after.Epoch = math.MaxInt16
		require.Equal(t, kerr.ProducerFenced, d.join(after, bumps, one), "no epoch would be left to abort that with")
		require.Equal(t, kerr.ProducerFenced, d.end(after, false, true).Code)
		require.Equal(t, int16(0), d.init(None, None).Epoch)
	}
}

// A producer whose transaction of the last epoch was aborted for it goes on with another id, unless it has a successor.
func TestAbortedAtLastEpoch(t *testing.T) {
	begin := func(bumps bool) (*desk, Granted) {
		d := newDesk(t, nil)
		p := d.init(None, None)
		d.byID["a"].Epoch, p.Epoch = LastEpoch, LastEpoch
		require.Equal(t, kerr.None, d.join(p, bumps, one))
		return d, p
	}
	abort := func(d *desk, p Granted) Granted { return d.end(p, false, true) }
	initAgain := func(d *desk, p Granted) Granted { return d.init(p.Producer, p.Epoch) }
	for _, goOn := range []func(*desk, Granted) Granted{abort, initAgain} {
		for _, succeeded := range []bool{false, true} {
			d, p := begin(true)
			d.tick(60_000 + checkPeriod)
			require.Equal(t, kerr.ConcurrentTransactions, goOn(d, p).Code)
			require.Len(t, d.mark(), 1)
			require.Equal(t, kerr.InvalidTxnState, d.end(p, true, true).Code, "it cannot commit")
			if succeeded {
				require.Equal(t, kerr.None, d.init(None, None).Code)
				require.Equal(t, kerr.ProducerFenced, goOn(d, p).Code)
				continue
			}
			after := goOn(d, p)
			require.Equal(t, Granted{kerr.None, after.Producer, 0}, after)
			require.NotEqual(t, p.Producer, after.Producer)
			require.Equal(t, after, goOn(d, p), "the answer was lost")
			require.Equal(t, kerr.None, d.join(after, true, one))
		}
	}
	for _, bumps := range []bool{false, true} { // after an error, in the midst of a transaction
		d, p := begin(bumps)
		require.Equal(t, kerr.ConcurrentTransactions, initAgain(d, p).Code)
		require.Len(t, d.mark(), 1)
		after := initAgain(d, p)
		require.Equal(t, Granted{kerr.None, after.Producer, 0}, after)
		require.Equal(t, kerr.None, d.join(after, bumps, one))
	}
}

// A transaction is aborted when its time is up, and an id is forgotten when it has not been used for long.
func TestTimes(t *testing.T) {
	d := newDesk(t, nil)
	for _, timeout := range []int64{0, -1, 1000_001} {
		got := ask[Granted](d, func(token fsm.Token) {
			d.Init(d.now, token, Init{ID: "b", Timeout: timeout, Producer: None, Epoch: None})
		})
		require.Equal(t, refused(kerr.InvalidTransactionTimeout), got)
	}
	p := d.init(None, None)
	require.Equal(t, kerr.None, d.join(p, false, one))
	d.tick(60_000)
	require.Equal(t, Ongoing, d.state())
	d.tick(checkPeriod)
	require.Equal(t, PrepareAbort, d.state())
	require.Equal(t, kerr.ProducerFenced, d.end(p, true, false).Code)
	require.Len(t, d.mark(), 1)
	d.tick(10_000_000)
	require.Equal(t, CompleteAbort, d.state())
	d.tick(checkPeriod)
	_, ok := d.Describe("a")
	require.False(t, ok)
	require.Empty(t, d.next().List())
}

// A change takes effect only once it is replicated, and a required write is retried.
func TestFailures(t *testing.T) {
	d := newDesk(t, nil)
	d.fail = kerr.CoordinatorNotAvailable
	require.Equal(t, refused(kerr.CoordinatorNotAvailable), d.init(None, None))
	d.fail = kerr.None
	p := d.init(None, None)
	d.fail = kerr.NotCoordinator
	require.Equal(t, kerr.NotCoordinator, d.join(p, false, one))
	require.Equal(t, Empty, d.state())
	d.fail = kerr.None
	require.Equal(t, kerr.None, d.join(p, false, one))
	d.fail = kerr.CoordinatorNotAvailable
	require.Equal(t, refused(kerr.CoordinatorNotAvailable), d.init(None, None), "the transaction before it cannot be aborted")
	d.fail = kerr.None
	require.Equal(t, p, d.end(p, true, false))
	d.fail = kerr.CoordinatorNotAvailable
	require.Len(t, d.mark(), 1)
	d = d.next()
	require.Len(t, d.mark(), 1, "the log does not say that the markers are written")
	require.Equal(t, CompleteCommit, d.state())
}

// A request fails if its record is not replicated in time, and all requests fail when the coordinator moves.
func TestWaiting(t *testing.T) {
	m := New(Config{TimeoutMax: 1000})
	m.Tick(0)
	m.Init(0, 1, Init{ID: "a", Timeout: 1000, Producer: None, Epoch: None, Fresh: 1})
	m.Init(0, 2, Init{ID: "b", Timeout: 1000, Producer: None, Epoch: None, Fresh: 2})
	rd, _ := m.Ready()
	require.Len(t, rd.Writes, 2)
	require.Empty(t, rd.Replies)
	m.Written(rd.Writes[1].ID, 0, kerr.None)
	m.Tick(writeTimeout + 1)
	rd, _ = m.Ready()
	require.Equal(t, []fsm.Reply{{Token: 2, Value: Granted{kerr.None, 2, 0}}, {Token: 1, Value: refused(kerr.CoordinatorNotAvailable)}}, rd.Replies)
	m.Init(writeTimeout+1, 3, Init{ID: "a", Timeout: 1000, Producer: None, Epoch: None})
	m.Init(writeTimeout+1, 4, Init{ID: "b", Timeout: 1000, Producer: None, Epoch: None})
	m.Fail(kerr.NotCoordinator)
	rd, _ = m.Ready()
	require.ElementsMatch(t, []fsm.Reply{{Token: 3, Value: refused(kerr.NotCoordinator)}, {Token: 4, Value: refused(kerr.NotCoordinator)}}, rd.Replies)
}

// A request that arrives while the producer's last transaction is ending is served afterwards.
func TestParked(t *testing.T) {
	d := newDesk(t, nil)
	p := d.init(None, None)
	require.Equal(t, kerr.None, d.join(p, true, one))
	p = d.end(p, true, true)
	d.Join(d.now, 1001, Join{ID: "a", Producer: p.Producer, Epoch: p.Epoch, Partitions: []Partition{two}, Bumps: true})
	d.Init(d.now, 1002, Init{ID: "a", Timeout: 1000, Producer: None, Epoch: None})
	d.drain()
	require.NotContains(t, d.replies, fsm.Token(1001))
	require.Len(t, d.mark(), 1)
	require.Equal(t, kerr.None, d.replies[1001])
	require.NotContains(t, d.replies, fsm.Token(1002), "it aborts that one first")
	require.Equal(t, []Markers{{"a", p.Producer, p.Epoch + 2, false, true, []Partition{two}}}, d.mark())
	require.Equal(t, Granted{kerr.None, p.Producer, p.Epoch + 3}, d.replies[1002])
}

// Records are Kafka's, and those of its earlier versions are read.
func TestRecords(t *testing.T) {
	in := Transaction{
		ID: "ü", Producer: 7, Epoch: 3, PreviousProducer: 5, NextProducer: 9, PreviousEpoch: None, Timeout: 60000, Start: 11, Updated: 12, State: PrepareCommit,
		Partitions: []Partition{two, one, {"t", 2}}, Bumps: true,
	}
	id, err := parseKey(appendKey(nil, in.ID))
	require.NoError(t, err)
	out, err := parseValue(id, in.appendValue(nil))
	require.NoError(t, err)
	require.Equal(t, in, out)

	v0 := []byte{0, 0, 0, 0, 0, 0, 0, 0, 0, 7, 0, 3, 0, 0, 0xea, 0x60, 1, 0, 0, 0, 1, 0, 1, 't', 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 12, 0, 0, 0, 0, 0, 0, 0, 11}
	out, err = parseValue("a", v0)
	require.NoError(t, err)
	require.Equal(t, Transaction{
		ID: "a", Producer: 7, Epoch: 3, PreviousProducer: None, NextProducer: None, PreviousEpoch: None, Timeout: 60000, Start: 11, Updated: 12, State: Ongoing,
		Partitions: []Partition{one},
	}, out)
	v0[16] = 6
	_, err = parseValue("a", v0)
	require.ErrorContains(t, err, "state 6")
	_, err = parseKey([]byte{0, 1, 0, 1, 'a'})
	require.ErrorContains(t, err, "version 1")
	s, ok := ParseState("PrepareAbort")
	require.True(t, ok)
	require.Equal(t, PrepareAbort, s)
	_, ok = ParseState("prepareabort")
	require.False(t, ok)
}

// A producer with an epoch for each transaction outlives a timeout, unless it has a successor by then.
func TestGoingOnAfterATimeout(t *testing.T) {
	d := newDesk(t, nil)
	p := d.init(None, None)
	require.Equal(t, kerr.None, d.join(p, true, one))
	d.tick(60_001)
	require.Len(t, d.mark(), 1)
	require.Equal(t, kerr.ProducerFenced, d.join(p, true, two))
	require.Equal(t, kerr.InvalidTxnState, d.end(p, true, true).Code)
	require.Equal(t, Granted{kerr.None, p.Producer, p.Epoch + 1}, d.end(p, false, true))
	d.init(None, None)
	require.Equal(t, kerr.ProducerFenced, d.end(p, false, true).Code)
}

// Requests of both generations of the protocol meet on one transactional id.
func TestMixedGenerations(t *testing.T) {
	d := newDesk(t, nil)
	zombie, p := d.init(None, None), d.init(None, None)
	require.Equal(t, kerr.None, d.join(p, true, one))
	require.Equal(t, p, d.end(p, true, false))
	require.Equal(t, []Markers{{"a", p.Producer, p.Epoch, true, false, []Partition{one}}}, d.mark(), "the marker claims no new epoch")
	require.Equal(t, kerr.ProducerFenced, d.end(zombie, true, true).Code, "the successor's commit is not the zombie's")
}

// Requests that have waited in vain for markers take no memory.
func TestParkedAreForgotten(t *testing.T) {
	d := newDesk(t, nil)
	p := d.init(None, None)
	require.Equal(t, kerr.None, d.join(p, true, one))
	p = d.end(p, true, true)
	for range 10 {
		require.Equal(t, kerr.ConcurrentTransactions, d.join(p, true, one))
	}
	require.Len(t, d.byID["a"].parked, 1)
}
