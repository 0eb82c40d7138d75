package classicgroup_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// logged is what a partition holds at one offset: a record, or the marker that ends a producer's transaction.
type logged struct {
	fsm.Record
	producer       int64 // -1: no transaction
	marker, commit bool
}

// ledger models the leader's log of the groups' partition, with transactions. The test decides when it reports writes
// and markers.
type ledger struct {
	t       *testing.T
	groups  *classicgroup.Groups
	log     []logged
	queue   []fsm.Write
	reports []func() // of writes that are replicated, oldest first
	markers []func() // of markers that are
	replies map[fsm.Token]any
	// open holds the transactions under way in the log. ended counts each producer's markers, and so decides whether a
	// guard is still valid.
	open  map[int64]bool
	ended map[int64]uint64
	// closing holds, by producer, the transactions whose marker has not been reported. Until then the transaction
	// coordinator lets the producer begin nothing new, and only repeats the marker.
	closing map[int64]*closing
}

type closing struct{ commit bool }

func newLedger(t *testing.T) *ledger {
	l := &ledger{t: t, replies: map[fsm.Token]any{}, open: map[int64]bool{}, ended: map[int64]uint64{}, closing: map[int64]*closing{}}
	l.move(1)
	return l
}

// load returns the groups that the log holds.
func (l *ledger) load(now int64) *classicgroup.Groups {
	g := classicgroup.NewGroups(classicgroup.Config{OffsetsRetention: 1000})
	for i, r := range l.log {
		at := int64(i)
		switch {
		case r.marker:
			g.LoadMarker(at, r.producer, r.commit)
		case r.producer >= 0:
			require.NoError(l.t, g.LoadTxn(at, r.producer, r.Key, r.Value))
		default:
			require.NoError(l.t, g.Load(at, r.Key, r.Value))
		}
	}
	g.Tick(now)
	return g
}

// move lets another coordinator take over. Writes that were not appended are lost, and markers that the new coordinator
// has loaded may be reported to it again.
func (l *ledger) move(now int64) { l.groups, l.queue, l.reports = l.load(now), nil, nil }

func (l *ledger) take() {
	for rd, ok := l.groups.Ready(); ok; rd, ok = l.groups.Ready() {
		l.queue = append(l.queue, rd.Writes...)
		for _, r := range rd.Replies {
			l.replies[r.Token] = r.Value
		}
	}
}

// append replicates or fails the oldest write. A success is reported to the groups later.
func (l *ledger) append(fails bool) {
	if len(l.queue) == 0 {
		return
	}
	w, at, producer := l.queue[0], int64(len(l.log)), int64(-1)
	l.queue = l.queue[1:]
	code := kerr.None
	if fails {
		code = kerr.CoordinatorNotAvailable
	}
	if x := w.Txn; x != nil {
		if producer = x.Producer; !l.open[producer] && x.Guard != l.ended[producer]+1 {
			code = kerr.InvalidTxnState
		}
	}
	if code != kerr.None {
		l.groups.Written(w.ID, -1, code)
		l.take()
		return
	}
	l.open[producer] = true
	for _, r := range w.Records {
		l.log = append(l.log, logged{Record: r, producer: producer})
	}
	groups := l.groups
	l.reports = append(l.reports, func() { groups.Written(w.ID, at, kerr.None) })
}

// guard is what the log gives for a producer's next write.
func (l *ledger) guard(producer int64) uint64 {
	if l.open[producer] {
		return 0
	}
	return l.ended[producer] + 1
}

// end appends a marker, of which the groups are told later.
func (l *ledger) end(now, producer int64, commit bool) {
	at := int64(len(l.log))
	c := l.closing[producer]
	if c == nil {
		c = &closing{commit}
		l.closing[producer] = c
	}
	l.log = append(l.log, logged{producer: producer, marker: true, commit: c.commit})
	l.open[producer] = false
	l.ended[producer]++
	l.markers = append(l.markers, func() {
		l.groups.EndTxn(now, producer, at, c.commit)
		if l.closing[producer] == c {
			delete(l.closing, producer)
		}
	})
}

// report tells the groups of the oldest write, or of the marker with a number.
func (l *ledger) report() {
	if len(l.reports) > 0 {
		l.reports[0]()
		l.reports = l.reports[1:]
		l.take()
	}
}

func (l *ledger) reportMarker(i int) {
	if i < len(l.markers) {
		l.markers[i]()
		l.markers = slices.Delete(l.markers, i, i+1)
		l.take()
	}
}

// settle has everything written and reported.
func (l *ledger) settle() {
	for len(l.queue)+len(l.reports)+len(l.markers) > 0 {
		l.append(false)
		l.report()
		l.reportMarker(0)
	}
}

// replayed derives a group's offsets from the log: for each partition the newest committed record, and "?" if a
// transaction may still replace it.
func (l *ledger) replayed(name string) string {
	newest, unstable := map[classicgroup.TopicPartition]string{}, map[classicgroup.TopicPartition]bool{}
	for i, r := range l.log {
		if r.marker {
			continue
		}
		k, err := classicgroup.ParseKey(r.Key)
		require.NoError(l.t, err)
		if k.Group != name || !k.IsOffset {
			continue
		}
		if r.producer >= 0 {
			ended := slices.IndexFunc(l.log[i:], func(m logged) bool { return m.marker && m.producer == r.producer })
			if ended < 0 {
				unstable[k.TopicPartition] = true
				continue
			}
			if !l.log[i+ended].commit {
				continue
			}
		}
		if r.Value == nil { // also of what is pending
			delete(newest, k.TopicPartition)
			delete(unstable, k.TopicPartition)
			continue
		}
		o, err := classicgroup.ParseOffsetValue(r.Value)
		require.NoError(l.t, err)
		newest[k.TopicPartition] = fmt.Sprint(o.Offset)
	}
	for tp := range unstable {
		newest[tp] += "?"
	}
	var out []string
	for tp, o := range newest {
		out = append(out, fmt.Sprintf("%s-%d:%s", tp.Topic, tp.Partition, o))
	}
	slices.Sort(out)
	return strings.Join(out, " ")
}

// offsets describes a group's offsets in the same way.
func offsets(g *classicgroup.Groups, name string) string {
	var out []string
	for _, o := range g.Committed(name, nil, true) {
		s := fmt.Sprintf("%s-%d:", o.Topic, o.Partition)
		if o.Known {
			s += fmt.Sprint(o.Offset.Offset)
		}
		if o.Unstable {
			s += "?"
		}
		out = append(out, s)
	}
	return strings.Join(out, " ")
}

func offset(topic string, partition int32, at int64) classicgroup.OffsetCommit {
	return classicgroup.OffsetCommit{Topic: topic, Partition: partition, Offset: classicgroup.Offset{Offset: at}}
}

// The offsets match the log for any requests, any failed writes, and any order in which writes and markers are
// reported.
func TestTransactionsAreAsTheLogSays(t *testing.T) {
	names, topics := []string{"a", "b"}, []string{"t", "u"}
	compared, pending := 0, 0
	for seed := range uint64(500) {
		rng := rand.New(rand.NewPCG(seed, 1))
		l, now := newLedger(t), int64(1)
		compare := func() {
			l.settle()
			next := l.load(now)
			for _, name := range names {
				want := l.replayed(name)
				require.Equal(t, want, offsets(l.groups, name), "seed %d, group %s", seed, name)
				require.Equal(t, want, offsets(next, name), "seed %d, group %s, next coordinator", seed, name)
				compared++
				pending += strings.Count(want, "?")
			}
		}
		for token := fsm.Token(1); token < 300; token++ {
			name, producer, topic := names[rng.IntN(len(names))], rng.Int64N(3), topics[rng.IntN(len(topics))]
			c := classicgroup.Commit{Group: name, Generation: -1, Offsets: []classicgroup.OffsetCommit{offset(topic, rng.Int32N(2), rng.Int64N(1000))}}
			now += rng.Int64N(50)
			switch rng.IntN(24) {
			case 0:
				l.groups.Delete(now, token, name)
			case 1:
				l.groups.DeleteOffsets(now, token, name, []classicgroup.TopicPartition{c.Offsets[0].TopicPartition})
			case 2:
				l.groups.ForgetTopic(now, topic, now-rng.Int64N(500))
			case 3:
				l.groups.Expire(now)
			case 4:
				l.groups.Tick(now)
			case 5, 6:
				l.groups.Commit(now, token, c)
			case 7, 8, 9, 10, 11:
				if l.closing[producer] == nil {
					l.groups.CommitTxn(now, token, producer, 0, l.guard(producer), c)
				}
			case 12:
				l.append(true)
			case 13, 14, 15:
				l.append(false)
			case 16, 17:
				l.report()
			case 18, 19:
				l.end(now, producer, rng.IntN(3) > 0)
			case 20, 21:
				l.reportMarker(rng.IntN(3))
			case 22:
				l.move(now)
			default:
				if rng.IntN(4) == 0 {
					compare()
				}
			}
			l.take()
		}
		compare()
	}
	t.Logf("%d comparisons, %d pending offsets among them", compared, pending)
	require.Greater(t, pending, 100)
}

// commitTxn commits an offset within a producer's transaction, and has it written and reported.
func (l *ledger) commitTxn(now, producer int64, o classicgroup.OffsetCommit) {
	l.groups.CommitTxn(now, 1, producer, 0, l.guard(producer), classicgroup.Commit{Group: "g", Generation: -1, Offsets: []classicgroup.OffsetCommit{o}})
	l.take()
	l.settle()
	require.Equal(l.t, kerr.None, l.replies[1])
}

// commit does so without a transaction.
func (l *ledger) commit(now int64, o classicgroup.OffsetCommit) {
	l.groups.Commit(now, 1, classicgroup.Commit{Group: "g", Generation: -1, Offsets: []classicgroup.OffsetCommit{o}})
	l.take()
	l.settle()
	require.Equal(l.t, kerr.None, l.replies[1])
}

// endNow ends a producer's transaction, and reports that.
func (l *ledger) endNow(now, producer int64, commit bool) {
	l.end(now, producer, commit)
	l.settle()
}

// Transactional offsets count from their marker on, at their own position in the log. Until then they are invisible,
// and a fetch of stable offsets waits (K26).
func TestPendingOffsets(t *testing.T) {
	l := newLedger(t)
	visible := func() int64 {
		return l.groups.Committed("g", []classicgroup.TopicPartition{{Topic: "t"}}, false)[0].Offset.Offset
	}
	l.commit(1, offset("t", 0, 5))
	l.commitTxn(2, 7, offset("t", 0, 6))
	require.EqualValues(t, 5, visible())
	require.Equal(t, "t-0:5?", offsets(l.groups, "g"))
	l.endNow(3, 7, true)
	require.Equal(t, "t-0:6", offsets(l.groups, "g"))

	l.commitTxn(4, 7, offset("t", 0, 7))
	l.endNow(5, 7, false)
	require.Equal(t, "t-0:6", offsets(l.groups, "g"), "aborted")

	l.commitTxn(6, 7, offset("t", 0, 8))
	l.commit(7, offset("t", 0, 3))
	require.EqualValues(t, 3, visible())
	l.endNow(8, 7, true)
	require.Equal(t, "t-0:3", offsets(l.groups, "g"), "the plain commit came later")

	l.commitTxn(9, 7, offset("t", 0, 9))
	l.commitTxn(10, 8, offset("t", 0, 10))
	l.endNow(11, 8, true)
	require.Equal(t, "t-0:10?", offsets(l.groups, "g"), "another transaction is open")
	l.endNow(12, 7, true)
	require.Equal(t, "t-0:10", offsets(l.groups, "g"))
}

// An expired offset stays while a transaction may replace it, and so does a group that has only that offset.
func TestPendingOffsetsDoNotExpire(t *testing.T) {
	l := newLedger(t)
	expire := func(now int64) (state classicgroup.State) {
		l.groups.Expire(now)
		l.take()
		l.settle()
		return l.groups.Describe("g").State
	}
	l.commit(1, offset("t", 0, 5))
	l.commitTxn(2, 7, offset("t", 0, 6))
	require.Equal(t, classicgroup.Empty, expire(5000))
	require.Equal(t, "t-0:5?", offsets(l.groups, "g"))
	l.groups.DeleteOffsets(5001, 2, "g", []classicgroup.TopicPartition{{Topic: "t"}})
	l.take()
	l.settle()
	require.Empty(t, offsets(l.groups, "g"), "deletion takes both")
	l.commitTxn(5002, 7, offset("t", 0, 7))
	require.Equal(t, classicgroup.Empty, expire(9000))
	l.endNow(9001, 7, false)
	require.Equal(t, classicgroup.Dead, expire(9002))
	l.endNow(9003, 7, true)
	require.Equal(t, classicgroup.Dead, l.groups.Describe("g").State)
}

// A group that is deleted takes its pending offsets with it, as in Kafka.
func TestDeletedWithPendingOffsets(t *testing.T) {
	l := newLedger(t)
	l.commitTxn(1, 7, offset("t", 0, 5))
	l.groups.Delete(2, 2, "g")
	l.take()
	l.settle()
	require.Equal(t, kerr.None, l.replies[2])
	require.Equal(t, classicgroup.Dead, l.groups.Describe("g").State)
	l.endNow(3, 7, true)
	require.Empty(t, offsets(l.groups, "g"))
	require.Equal(t, classicgroup.Dead, l.groups.Describe("g").State)
}

// A deleted topic loses its offsets, including pending ones. Offsets of a new topic with the same name stay, and
// aborting them does not bring the old ones back.
func TestPendingOffsetsOfDeletedTopics(t *testing.T) {
	l := newLedger(t)
	tick := func(now int64) {
		l.groups.Tick(now)
		l.take()
		l.settle()
	}
	l.commit(1, offset("t", 0, 5))
	l.commit(1, offset("t", 1, 5))
	l.commitTxn(10, 7, offset("t", 1, 6))
	l.commitTxn(10, 7, offset("t", 2, 6))
	l.commitTxn(101, 7, offset("t", 0, 1))
	l.groups.ForgetTopic(102, "t", 100)
	l.take()
	l.settle()
	require.Equal(t, "t-0:5?", offsets(l.groups, "g"))
	l.endNow(103, 7, false)
	tick(2000)
	require.Empty(t, offsets(l.groups, "g"))

	l.commit(2001, offset("t", 0, 2))
	tick(4000)
	require.Equal(t, "t-0:2", offsets(l.groups, "g"), "committed since")
}
