package txnsim

import (
	"bytes"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/core/txn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// client is a producer with a transactional id. Others with the same id may have come after it: then it is a zombie,
// and goes on until it is told.
type client struct {
	w          *world
	id         string
	bumpsEpoch bool // a producer of Kafka 4, which gets an epoch for each transaction
	producer   int64
	epoch      int16
	seq        map[int32]int32 // the next sequence, by partition
	dead       bool
	txn        *txnTruth
	// needsNewEpoch says that it does not know what became of a batch, and has to have a new epoch before it goes on.
	needsNewEpoch bool
}

// spawn begins a producer, whether the one before has ended or not.
func (w *world) spawn(id string, bumps bool) {
	if w.ending {
		return
	}
	c := &client{w: w, id: id, bumpsEpoch: bumps}
	w.clients = append(w.clients, c)
	c.init(txn.None, txn.None)
}

// later goes on after a while, unless it is over.
func (c *client) later(fn func()) {
	c.w.engine.After(sim.Exp(c.w.rng, 20*time.Millisecond), func() {
		if !c.dead {
			fn()
		}
	})
}

// die ends the producer; its user starts it again.
func (c *client) die(why string) {
	if c.dead {
		return
	}
	c.dead = true
	c.w.engine.Mark("died: " + why)
	c.w.engine.Tracef("%s %d/%d dies: %s", c.id, c.producer, c.epoch, why)
	c.w.engine.After(sim.Exp(c.w.rng, 100*time.Millisecond), func() {
		for _, k := range c.w.clients {
			if k.id == c.id && !k.dead {
				return
			}
		}
		c.w.spawn(c.id, c.bumpsEpoch)
	})
}

// callCoordinator sends a request to the coordinator, and goes on with the response, or sends it again.
func callCoordinator[T any](c *client, request func(m *txn.Transactions, now int64, token fsm.Token), code func(T) kerr.Code, done func(T, kerr.Code)) {
	var try func()
	try = func() {
		call(c.w, !c.bumpsEpoch, func(reply func(T)) {
			k := c.w.coord
			k.ask(func(token fsm.Token) { request(k.machine, c.w.now(), token) }, func(v any) { reply(v.(T)) })
		}, func(answer T, ok bool) {
			switch {
			case c.dead:
			case !ok || isRetriable(code(answer)):
				c.later(try)
			default:
				done(answer, code(answer))
			}
		})
	}
	try()
}

func granted(g txn.Granted) kerr.Code { return g.Code }

func itself(code kerr.Code) kerr.Code { return code }

// init gets a producer id and an epoch; one that has both wants the next epoch.
func (c *client) init(producer int64, epoch int16) {
	fresh := c.w.newProducerID()
	callCoordinator(c, func(m *txn.Transactions, now int64, token fsm.Token) {
		m.Init(now, token, txn.Init{ID: c.id, Timeout: 1500, Producer: producer, Epoch: epoch, Fresh: fresh})
	}, granted, func(g txn.Granted, code kerr.Code) {
		if code != kerr.None {
			c.die("init " + code.String())
			return
		}
		c.take(g)
		c.needsNewEpoch = false
		c.later(c.begin)
	})
}

// take goes on with the id and epoch that the coordinator has given.
func (c *client) take(g txn.Granted) {
	if g.Producer != c.producer || g.Epoch != c.epoch || c.seq == nil {
		c.producer, c.epoch, c.seq = g.Producer, g.Epoch, map[int32]int32{}
	}
}

// begin begins a transaction on some partitions.
func (c *client) begin() {
	if c.w.ending {
		return
	}
	t := &txnTruth{n: len(c.w.txns), client: c, consumedOffset: -1, seen: map[string]int{}}
	c.w.txns, c.txn = append(c.w.txns, t), t
	var chosen []int32
	for _, i := range c.w.rng.Perm(len(c.w.dataPartitions()))[:1+c.w.rng.IntN(len(c.w.dataPartitions()))] {
		chosen = append(chosen, int32(i))
	}
	if sim.Chance(c.w.rng, 0.5) {
		c.join(t, chosen)
		return
	}
	c.fetchOffset(func(offset int64) {
		t.consumedOffset = offset
		c.join(t, append(chosen, c.w.offsets.n))
	})
}

// join tells the coordinator of the partitions, if the producer has to, and writes to them.
func (c *client) join(t *txnTruth, chosen []int32) {
	if c.bumpsEpoch {
		c.write(t, chosen)
		return
	}
	join := txn.Join{ID: c.id, Producer: c.producer, Epoch: c.epoch}
	for _, n := range chosen {
		join.Partitions = append(join.Partitions, txn.Partition{Topic: "t", Index: n})
	}
	callCoordinator(c, func(m *txn.Transactions, now int64, token fsm.Token) { m.Join(now, token, join) }, itself, func(_, code kerr.Code) {
		if code != kerr.None {
			c.die("join " + code.String())
			return
		}
		c.write(t, chosen)
	})
}

// write sends batches to each partition, and ends the transaction when all are acknowledged, or one cannot be, or it
// has no patience.
func (c *client) write(t *txnTruth, to []int32) {
	left, failed := len(to), false
	done := func(ok bool) {
		failed = failed || !ok
		left--
		if left > 0 {
			return
		}
		var slow time.Duration
		if !c.w.faultsEnded && sim.Chance(c.w.rng, 0.01) { // the coordinator's timeout comes before, after or at the same time
			slow = time.Duration(1000+c.w.rng.IntN(1500)) * time.Millisecond
		}
		c.w.engine.After(slow, func() {
			if !t.endRequested {
				c.end(t, !failed && sim.Chance(c.w.rng, 0.7))
			}
		})
	}
	for _, n := range to {
		if n == c.w.offsets.n {
			c.commitOffset(t, done)
		} else {
			c.batches(t, n, 1+c.w.rng.IntN(3), done)
		}
	}
	if sim.Chance(c.w.rng, 0.15) {
		c.w.engine.After(sim.Exp(c.w.rng, 20*time.Millisecond), func() {
			if !t.endRequested && !c.dead {
				c.w.engine.Mark("impatient")
				c.needsNewEpoch = true
				c.end(t, false)
			}
		})
	}
}

// batches sends some batches, one after the other.
func (c *client) batches(t *txnTruth, to int32, left int, done func(ok bool)) {
	if left == 0 {
		done(true)
		return
	}
	records, n := t.batch(c.w, to)
	spec := batch.Spec{LeaderEpoch: -1, ProducerID: c.producer, ProducerEpoch: c.epoch, BaseSequence: c.seq[to], Attributes: batch.Transactional}
	b := bytes.Clone(records.Build(spec))
	c.send(t, false, func(reply func(kerr.Code)) { c.w.parts[to].produce(c, spec, bytes.Clone(b), reply) }, func(ok bool) {
		if !ok {
			done(false)
			return
		}
		c.seq[to] += n
		c.batches(t, to, left-1, done)
	})
}

// send makes a request of a transaction, a few times if need be. A prompt request never arrives after its timeout.
func (c *client) send(t *txnTruth, prompt bool, request func(reply func(kerr.Code)), done func(ok bool)) {
	tries := 0
	var try func()
	try = func() {
		tries++
		call(c.w, prompt, request, func(code kerr.Code, ok bool) {
			switch {
			case t.endRequested || c.dead:
			case ok && code == kerr.None:
				done(true)
			case (!ok || isRetriable(code)) && tries < 6:
				c.later(try)
			default:
				c.w.engine.Mark(fmt.Sprintf("refused: %s", code))
				c.needsNewEpoch = true
				done(false)
			}
		})
	}
	try()
}

// end ends a transaction.
func (c *client) end(t *txnTruth, commit bool) {
	t.endRequested, t.commitRequested = true, commit
	fresh := c.w.newProducerID()
	c.w.engine.Tracef("%s %d/%d ends %d, commit %v", c.id, c.producer, c.epoch, t.n, commit)
	e := txn.End{ID: c.id, Producer: c.producer, Epoch: c.epoch, Commit: commit, Bumps: c.bumpsEpoch, Fresh: fresh}
	callCoordinator(c, func(m *txn.Transactions, now int64, token fsm.Token) { m.End(now, token, e) }, granted, func(g txn.Granted, code kerr.Code) {
		if code == kerr.InvalidTxnState && c.bumpsEpoch && commit { // its time was up, and nothing of it may count
			c.w.engine.Mark("timed out")
			c.end(t, false)
			return
		}
		if code != kerr.None {
			c.die("end " + code.String())
			return
		}
		t.endConfirmed = true
		c.w.engine.Mark(map[bool]string{true: "committed", false: "aborted"}[commit])
		if c.bumpsEpoch {
			c.take(g)
			c.needsNewEpoch = false // what is in flight belongs to an epoch that is over
		}
		if c.needsNewEpoch {
			c.init(c.producer, c.epoch)
			return
		}
		c.later(c.begin)
	})
}
