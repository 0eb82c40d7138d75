package txnsim

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/core/txn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

type stateRecord struct{ key, value []byte }

// coordinator runs the transaction coordinator's state machine for one leader epoch of the model's __transaction_state.
type coordinator struct {
	w         *world
	machine   *txn.Transactions
	epoch     int32
	ended     bool // it knows that another one has taken its place
	tokens    fsm.Token
	replies   map[fsm.Token]func(any)
	busyUntil time.Duration // until then the log is at work
}

// replaceCoordinator begins a new coordinator. The one before goes on for a while, though none of its records are
// taken.
func (w *world) replaceCoordinator() {
	c := &coordinator{w: w, machine: txn.New(txn.Config{TimeoutMax: 10_000}), epoch: 1, replies: map[fsm.Token]func(any){}}
	if old := w.coord; old != nil {
		c.epoch = old.epoch + 1
		w.engine.Mark("coordinator moved")
		w.formerCoord = old
		w.engine.After(sim.Exp(w.rng, 100*time.Millisecond), func() {
			old.ended = true
			old.machine.Fail(kerr.NotCoordinator)
			old.drain()
		})
	}
	for i, r := range w.stateLog {
		w.must(c.machine.Load(int64(i), r.key, r.value))
	}
	w.coord = c
	c.tick()
}

func (c *coordinator) tick() {
	if !c.ended {
		c.machine.Tick(c.w.now())
		c.drain()
		c.w.engine.After(50*time.Millisecond, c.tick)
	}
}

// ask has the state machine handle a request.
func (c *coordinator) ask(request func(token fsm.Token), reply func(any)) {
	c.tokens++
	c.replies[c.tokens] = reply
	request(c.tokens)
	c.drain()
}

// drain carries out the state machine's writes, replies and markers.
func (c *coordinator) drain() {
	for rd, ok := c.machine.Ready(); ok; rd, ok = c.machine.Ready() {
		for _, wr := range rd.Writes {
			c.busyUntil = max(c.busyUntil, c.w.engine.Now()) + sim.Exp(c.w.rng, 2*time.Millisecond)
			c.w.engine.At(c.busyUntil, func() { c.written(wr) })
		}
		for _, r := range rd.Replies {
			reply := c.replies[r.Token]
			delete(c.replies, r.Token)
			reply(r.Value)
		}
		for _, fx := range rd.Effects {
			m := fx.(txn.Markers)
			if !c.ended {
				c.writeMarkers(m)
			}
		}
	}
}

func (c *coordinator) written(wr fsm.Write) {
	if c.ended {
		return
	}
	offset, code := int64(-1), kerr.NotCoordinator
	if c.w.coord == c {
		offset, code = int64(len(c.w.stateLog)), kerr.None
		for _, r := range wr.Records {
			c.w.stateLog = append(c.w.stateLog, stateRecord{r.Key, r.Value})
		}
	}
	c.machine.Written(wr.ID, offset, code)
	c.drain()
}

// writeMarkers writes the markers of a transaction, and retries each until its partition has it.
func (c *coordinator) writeMarkers(m txn.Markers) {
	left := len(m.Partitions)
	marker := batch.Marker{Type: batch.Abort, CoordinatorEpoch: c.epoch, Timestamp: c.w.now()}
	if m.Commit {
		marker.Type = batch.Commit
	}
	c.w.engine.Tracef("coordinator %d: markers %+v", c.epoch, m)
	for _, to := range m.Partitions {
		p := c.w.parts[to.Index]
		var try func()
		again := func() { c.w.engine.After(10*time.Millisecond, try) }
		try = func() {
			if c.ended {
				return
			}
			call(c.w, !m.Bumps, func(reply func(kerr.Code)) { p.writeMarker(m.Producer, m.Epoch, marker, m.Bumps, reply) }, func(code kerr.Code, ok bool) {
				switch {
				case !ok:
					again()
				case code == kerr.None || code == kerr.InvalidProducerEpoch:
					left--
					if left == 0 && !c.ended {
						c.machine.Marked(c.w.now(), m.ID, m.Producer, m.Epoch)
						c.drain()
					}
				case code != kerr.TransactionCoordinatorFenced:
					again()
				}
			})
		}
		try()
	}
}

// confirm says whether a client's transaction is under way and has a partition; that of a new producer has it join.
func (c *coordinator) confirm(k *client, spec batch.Spec, n int32, reply func(kerr.Code)) {
	if c.ended {
		reply(kerr.NotCoordinator)
		return
	}
	join := txn.Join{ID: k.id, Producer: spec.ProducerID, Epoch: spec.ProducerEpoch, Partitions: []txn.Partition{{Topic: "t", Index: n}}, Bumps: k.bumpsEpoch}
	answer := func(code kerr.Code) {
		switch code {
		case kerr.TransactionAbortable:
			code = kerr.InvalidTxnState
		case kerr.ProducerFenced:
			code = kerr.InvalidProducerEpoch
		}
		reply(code)
	}
	if k.bumpsEpoch {
		c.ask(func(token fsm.Token) { c.machine.Join(c.w.now(), token, join) }, func(v any) { answer(v.(kerr.Code)) })
		return
	}
	answer(c.machine.Verify(join)[0])
	c.drain()
}

// pickCoordinator is the coordinator that a broker asks: at times one that has been replaced, before either knows.
func (w *world) pickCoordinator() *coordinator {
	if w.formerCoord != nil && !w.formerCoord.ended && sim.Chance(w.rng, 0.5) {
		w.engine.Mark("former coordinator asked")
		return w.formerCoord
	}
	return w.coord
}
