package queuesim

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// fairReceiver has one handler, on partitions without faults. A job with the key "fails" is due again at once.
type fairReceiver struct {
	partitions           []*bench
	rng                  *rand.Rand
	balance              share.Balance
	now                  int64
	failMillis, okMillis int64
	finished             int
	failedAt             map[[2]int64]int64 // by partition and offset
}

func newFairReceiver(seed uint64) *fairReceiver {
	w := &fairReceiver{rng: rand.New(rand.NewPCG(seed, 1)), failedAt: map[[2]int64]int64{}}
	w.balance.Now = func() int64 { return w.now * 1000 }
	w.failMillis = 4 << w.rng.IntN(7)
	w.okMillis = 4 << w.rng.IntN(7)
	for range 1 + w.rng.IntN(3) {
		w.partitions = append(w.partitions, newBench(share.Settings{}, share.State{}))
	}
	return w
}

// step fetches and runs one job.
func (w *fairReceiver) step() {
	preferred := w.balance.Preference()
	preferred.Passes(func(prefers share.Preference) (got, retriesLeft bool) {
		for _, i := range w.rng.Perm(len(w.partitions)) {
			b := w.partitions[i]
			b.now = w.now
			b.p.Tick(w.now)
			f := share.Fetch{Mode: share.StopAtSuspect, Prefers: prefers, Records: 1}
			if deliveries := b.take(&f); len(deliveries) > 0 {
				if preferred != share.InTurn && prefers != preferred {
					w.balance.Lacking(preferred)
				}
				w.run(i, deliveries[0])
				return true, false
			}
			retriesLeft = retriesLeft || f.RetriesLeft
		}
		return false, retriesLeft
	})
}

func (w *fairReceiver) run(partition int, d share.Delivery) {
	ack := share.Ack{First: d.Offset, Last: d.Offset, Verdicts: []int8{share.Accept}}
	w.balance.Running(d.Retry, 1)
	if string(d.Key) == "fails" {
		w.now += w.failMillis
		w.failedAt[[2]int64{int64(partition), d.Offset}] = w.now
		ack.Verdicts[0] = share.Release
		ack.Remark = share.Remark{Wait: 1, Untouched: true}
	} else {
		w.now += w.okMillis
		w.finished++
	}
	w.balance.Running(d.Retry, -1)

	b := w.partitions[partition]
	b.p.Acknowledge(w.now, 1, []share.Ack{ack})
	b.accept()
}

// New jobs finish in twice their own time, and each retry comes again within two rounds at half speed.
func TestRuleEveryDeliverableJobsWaitIsBounded(t *testing.T) {
	const failing, healthy = 10, 100
	for seed := range uint64(20) {
		w := newFairReceiver(seed)
		w.partitions[0].add(failing, "fails")
		for range 20 * failing {
			w.step()
		}
		require.Len(t, w.failedAt, failing, "seed %d", seed)

		w.partitions[len(w.partitions)-1].add(healthy, "ok")
		slack := 3 * max(w.failMillis, w.okMillis)
		deadline := w.now + 2*healthy*w.okMillis + slack
		for w.finished < healthy {
			w.step()
			require.LessOrEqual(t, w.now, deadline, "seed %d: new jobs starve", seed)
			for job, at := range w.failedAt {
				if w.now-at > 4*failing*w.failMillis+slack {
					t.Fatalf("seed %d: the retry of %v starves", seed, job)
				}
			}
		}
	}
}

func TestRuleOneLongDeliveryPaysAnyDebt(t *testing.T) {
	for _, retriesLead := range []bool{false, true} {
		now := int64(0)
		b := share.Balance{Now: func() int64 { return now }}
		b.Running(true, 0) // begins to measure
		charge := func(retry bool, handlers int) {
			b.Running(retry, handlers)
			now += share.ChargeMax
			b.Running(retry, -handlers)
		}
		charge(retriesLead, 100)
		require.NotEqual(t, share.InTurn, b.Preference())
		charge(!retriesLead, 1)
		require.Equal(t, share.InTurn, b.Preference())
	}
}

func TestRuleARequeuedRecordGoesBeforeRetries(t *testing.T) {
	b := newBench(share.Settings{}, share.State{Next: 2, Recall: 2, Runs: []share.Run{{}, {First: 1, Last: 1, Count: 1, Due: 5}}})
	b.add(2, "")
	b.fetch(share.Relaying, 1)
	b.p.Acknowledge(10, 1, []share.Ack{{Verdicts: []int8{share.Release}}})
	b.accept()
	got, _ := b.fetch(share.Relaying, 1)
	require.Equal(t, []int64{0}, got)
}
