package txnsim

import (
	"math"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// input is what the producers consume, each in a group that is named after its transactional id.
var input = classicgroup.TopicPartition{Topic: "in"}

// groups runs the group coordinator's state machine for one leader epoch of its partition.
type groups struct {
	p       *part
	machine *classicgroup.Groups
	tokens  fsm.Token
	replies map[fsm.Token]func(kerr.Code)
}

// loadGroups begins a group coordinator on the log of the leader.
func (w *world) loadGroups() {
	m, log := classicgroup.NewGroups(classicgroup.Config{}), w.offsets.leader()
	all, err := log.Read(nil, 0, math.MaxInt32, log.LEO())
	w.must(err)
	_, err = codec.EachBatch(all, 0, func(h *batch.Header, b []byte) error {
		if !h.IsControl() {
			return codec.Records(h, b, 0, func(at int64, key, value []byte) { w.must(m.LoadTxn(at, h.ProducerID, key, value)) })
		}
		marker, err := batch.ParseMarker(*h, b)
		m.LoadMarker(h.BaseOffset, h.ProducerID, marker.Type == batch.Commit)
		return err
	})
	w.must(err)
	m.Tick(w.now())
	w.groups = &groups{p: w.offsets, machine: m, replies: map[fsm.Token]func(kerr.Code){}}
}

// drain carries out the state machine's writes and replies.
func (g *groups) drain() {
	for rd, ok := g.machine.Ready(); ok; rd, ok = g.machine.Ready() {
		for _, wr := range rd.Writes {
			g.write(wr)
		}
		for _, r := range rd.Replies {
			g.replies[r.Token](r.Value.(kerr.Code))
		}
	}
}

func (g *groups) write(wr fsm.Write) {
	w := g.p.w
	var b batch.Builder
	for _, r := range wr.Records {
		w.must(b.Append(w.now(), r.Key, r.Value, nil))
	}
	spec := batch.NewSpec()
	spec.Attributes, spec.ProducerID, spec.ProducerEpoch = batch.Transactional, wr.Txn.Producer, wr.Txn.Epoch
	in, err := g.p.leader().InspectOwn(b.Build(spec), w.now())
	w.must(err)
	a, err := g.p.leader().AppendAsLeader(g.p.epoch, in.Guarded(wr.Txn.Guard), w.now())
	g.p.appended(a, err, func(code kerr.Code) {
		g.machine.Written(wr.ID, a.BaseOffset, code)
		g.drain()
	})
}

// fetch is an OffsetFetch that wants a stable offset.
func (g *groups) fetch(name string) classicgroup.OffsetFetched {
	o := g.machine.Committed(name, []classicgroup.TopicPartition{input}, true)[0]
	o.Offset.Offset = max(o.Offset.Offset, 0)
	return o
}

// fetchOffset asks until the offset of the client's group is stable.
func (c *client) fetchOffset(done func(int64)) {
	call(c.w, false, func(reply func(classicgroup.OffsetFetched)) { reply(c.w.groups.fetch(c.id)) }, func(o classicgroup.OffsetFetched, ok bool) {
		if o.Unstable {
			c.w.engine.Mark("unstable offset")
		}
		switch {
		case c.w.ending:
		case !ok || o.Unstable:
			c.later(func() { c.fetchOffset(done) })
		default:
			done(o.Offset.Offset)
		}
	})
}

// commitOffset is a TxnOffsetCommit. It has no sequence, so that only an epoch for each transaction keeps a late one
// out of the next.
func (c *client) commitOffset(t *txnTruth, done func(ok bool)) {
	spec := batch.Spec{ProducerID: c.producer, ProducerEpoch: c.epoch, BaseSequence: batch.NoSequence}
	c.send(t, !c.bumpsEpoch, func(reply func(kerr.Code)) {
		c.w.offsets.join(c, spec, reply, func(guard uint64) {
			g := c.w.groups
			g.tokens++
			g.replies[g.tokens] = reply
			g.machine.CommitTxn(c.w.now(), g.tokens, spec.ProducerID, spec.ProducerEpoch, guard, classicgroup.Commit{
				Group: c.id, Generation: -1, Offsets: []classicgroup.OffsetCommit{{TopicPartition: input, Offset: classicgroup.Offset{Offset: t.consumedOffset + 1}}},
			})
			g.drain()
		})
	}, done)
}

// finalOffsets checks that the transactions that count have consumed each offset once, and that a new coordinator
// knows where they ended.
func (w *world) finalOffsets() {
	next := map[string]int64{}
	for _, t := range w.txns {
		id := t.client.id
		if t.consumedOffset >= 0 && len(t.seen) > 0 {
			if t.consumedOffset != next[id] {
				w.failf("K26: transaction %d of %s has consumed offset %d, not %d", t.n, id, t.consumedOffset, next[id])
			}
			next[id]++
		}
	}
	w.loadGroups()
	for _, c := range w.clients {
		if o := w.groups.fetch(c.id); o.Unstable || o.Offset.Offset != next[c.id] {
			w.failf("K26: %s has consumed %d records, and its group says %+v", c.id, next[c.id], o)
		}
	}
}
