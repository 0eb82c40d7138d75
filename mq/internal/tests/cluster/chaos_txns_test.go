//go:build integration

package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// txnLedger records the outcome of each transaction as its producer learned it, by name.
type txnLedger struct {
	mu  sync.Mutex
	all map[string]chaosTxn
}

// chaosTxn is a transaction that writes its name to some partitions.
type chaosTxn struct {
	partitions []int32
	outcome    txnOutcome
}

type txnOutcome uint8

const (
	abortedTxn   txnOutcome = iota // or never asked to commit
	committedTxn                   // the commit was acknowledged
	unknownTxn                     // the commit had no clear response
)

func (o txnOutcome) String() string { return [...]string{"aborted", "committed", "unknown"}[o] }

// TestTransactionChaos kills, stops, cuts off and restarts brokers and servers at random while producers write
// transactions over several partitions, abort some, are replaced within others, and while the logs are compacted. No
// reader of committed records ever sees a part of a transaction that is not committed in the end, and none is torn.
func TestTransactionChaos(t *testing.T) { eachChaosSeed(t, chaosTransactions) }

func chaosTransactions(ctx context.Context, t *testing.T, seed uint64) {
	const partitions, producers = 4, 4
	rng := rand.New(rand.NewPCG(seed, 1))
	c := startTestCluster(ctx, t, localcluster.Config{Seed: seed, Broker: brokercfg.Config{ReplicaLagTimeMax: 2 * time.Second}})
	admin := newRawClient(ctx, t, c)
	defer admin.close()
	admin.create("t", partitions, 3, map[string]string{
		"min.insync.replicas": "2", "cleanup.policy": "compact", "segment.bytes": "4096", "min.cleanable.dirty.ratio": "0.01", "delete.retention.ms": "1000",
	})
	admin.awaitTopic("t")
	stop := make(chan struct{})
	var wg sync.WaitGroup
	l := &txnLedger{all: map[string]chaosTxn{}}
	for i := range producers {
		own := rand.New(rand.NewPCG(seed, uint64(2+i)))
		wg.Go(func() { chaosTxnProducer(ctx, t, c, fmt.Sprint("x", i), i%2 == 0, own, l, stop) })
	}
	read := make([][]string, partitions)
	for p := range int32(partitions) {
		wg.Go(func() { read[p] = chaosTxnReader(ctx, t, c, p, stop) })
	}
	faults := 0
	for range 25 {
		pause(ctx, time.Duration(rng.IntN(1500))*time.Millisecond)
		faults += chaosFault(ctx, t, c, rng)
	}
	chaosEnd(ctx, t, c)
	pause(ctx, 5*time.Second)
	close(stop)
	wg.Wait()
	for i := range producers { // what was left open is aborted
		admin.newTxnProducer(fmt.Sprint("x", i), true, time.Minute)
	}
	found := map[string][]int32{}
	for p := range int32(partitions) {
		testwait.Until(t, "all are in sync again", func() bool { return len(isr(c, "t", p)) == 3 })
		testwait.Until(t, "no transaction is open", func() bool {
			b := c.Broker(c.Leader("t", p))
			r := b.ReplicaHost().Stats(b.View().Image().Topics.Get("t"), p)
			return r.LastStable == r.LogEnd
		})
		all := admin.readCommitted("t", p)
		require.Equal(t, strings.Join(read[p], " "), strings.Join(all[:len(read[p])], " "), "what was read from partition %d stays", p)
		for _, name := range all {
			require.NotContains(t, found[name], p, "%s is there twice", name)
			found[name] = append(found[name], p)
		}
	}
	outcomes := map[txnOutcome]int{}
	for name, x := range l.all {
		outcomes[x.outcome]++
		slices.Sort(x.partitions)
		switch got := found[name]; {
		case x.outcome == committedTxn:
			require.Equal(t, x.partitions, got, "%s is committed", name)
		case x.outcome == abortedTxn:
			require.Empty(t, got, "%s is aborted", name)
		case len(got) > 0:
			require.Equal(t, x.partitions, got, "%s is torn", name)
		}
		delete(found, name)
	}
	require.Empty(t, found, "nobody has written that")
	t.Logf("seed %d: %d faults, transactions %v", seed, faults, outcomes)
	require.NotZero(t, outcomes[committedTxn])
	require.NotZero(t, outcomes[abortedTxn])
	require.NotNil(t, c.Broker(1).View().Image().Topics.Get(topicname.Transactions))
}

// chaosTxnProducer writes one transaction after the other until it is told to stop.
func chaosTxnProducer(ctx context.Context, t *testing.T, c *localcluster.Cluster, id string, bumps bool, rng *rand.Rand, l *txnLedger, stop chan struct{}) {
	r := newRawClient(ctx, t, c)
	defer r.close()
	x := r.newTxnProducer(id, bumps, time.Minute)
	for n := 0; ctx.Err() == nil; n++ {
		select {
		case <-stop:
			return
		default:
		}
		name, done := fmt.Sprint(id, "-", n), chaosTxn{}
		for _, p := range rng.Perm(4)[:1+rng.IntN(4)] {
			code := x.send("t", int32(p), name)
			if code != kerr.None {
				t.Logf("%s to partition %d: %v", name, p, code)
				x = nil
				break
			}
			done.partitions = append(done.partitions, int32(p))
		}
		switch {
		case x == nil:
		case rng.IntN(10) == 0: // a successor finds it open, and its producer ends it all the same
			next := r.newTxnProducer(id, bumps, time.Minute)
			require.Equal(t, kerr.ProducerFenced, x.end(true), name)
			x = next
		case rng.IntN(4) == 0:
			if code := x.end(false); code != kerr.None {
				t.Logf("abort of %s: %v", name, code)
				x = nil
			}
		default:
			done.outcome = committedTxn
			if code := x.end(true); code != kerr.None {
				t.Logf("commit of %s: %v", name, code)
				x, done.outcome = nil, unknownTxn
			}
		}
		l.mu.Lock()
		l.all[name] = done
		l.mu.Unlock()
		if x == nil {
			x = r.newTxnProducer(id, bumps, time.Minute)
		}
		pause(ctx, time.Duration(rng.IntN(150))*time.Millisecond)
	}
}

// chaosTxnReader reads a partition's committed records as they come.
func chaosTxnReader(ctx context.Context, t *testing.T, c *localcluster.Cluster, part int32, stop chan struct{}) (seen []string) {
	r := newRawClient(ctx, t, c)
	defer r.close()
	for next := int64(0); ctx.Err() == nil; {
		var more []string
		more, next = r.readCommittedFrom("t", part, next)
		seen = append(seen, more...)
		select {
		case <-stop:
			return seen
		default:
		}
		pause(ctx, 100*time.Millisecond)
	}
	return seen
}
