//go:build integration

package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/replication/upkeep"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// TestBank runs mq's own client while brokers are killed, cut off and slowed down. Tellers move money between accounts
// in a compacted topic and note each transfer in a journal, in one transaction; a group copies the journal. Whenever a
// teller starts again, the topic has exactly the balances that Transact's errors promised. In the end the journal and
// its copy have each committed transfer once, and no other.
func TestBank(t *testing.T) { underChaos(t, bank) }

func bank(ctx context.Context, t *testing.T, c *localcluster.Cluster, seed uint64, faults func()) {
	cl, err := mq.Connect(ctx, mq.ClientConfig{Seeds: c.Addrs(), Network: c.Network(), RequestTimeout: 700 * time.Millisecond})
	require.NoError(t, err)
	defer cl.Close()
	compacted := map[string]string{"cleanup.policy": "compact", "segment.bytes": "1024", "min.cleanable.dirty.ratio": "0.01", "delete.retention.ms": "5000"}
	for _, name := range []string{"accounts", "journal", "copy"} {
		require.NoError(t, cl.CreateTopic(ctx, mq.TopicSpec{Name: name, Partitions: 2, Replicas: 3, Configs: compacted}))
	}
	var telling, copying sync.WaitGroup
	defer telling.Wait()
	defer copying.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	open, closeBank := context.WithCancel(ctx)
	defer closeBank()
	tellers := make([]teller, 2)
	for i := range tellers {
		tellers[i] = teller{t: t, cl: cl, name: fmt.Sprint("teller", i), rng: rand.New(rand.NewPCG(seed, uint64(10+i)))}
		telling.Go(func() { tellers[i].work(ctx, open) })
		copying.Go(func() { copyJournal(ctx, t, cl, fmt.Sprint("copier", i)) })
	}
	faults()
	closeBank()
	telling.Wait()
	want := slices.Concat(tellers[0].journal, tellers[1].journal)
	t.Logf("%d transfers, %d of unknown outcome", len(want), tellers[0].doubts+tellers[1].doubts)
	require.NotEmpty(t, want)
	for _, topic := range []string{"journal", "copy"} {
		var got []string
		for end := time.Now().Add(2 * time.Minute); len(got) < len(want) && time.Now().Before(end); {
			got = nil
			scan(ctx, t, cl, topic, func(_, value string) { got = append(got, value) })
		}
		require.ElementsMatch(t, want, got, topic)
	}
	require.True(t, slices.ContainsFunc(c.IDs(), func(id int32) bool { return c.Broker(id).Stats().Compaction.BytesRead > 0 }))
}

// teller keeps some accounts, whose sum is zero.
type teller struct {
	t    *testing.T
	cl   *mq.Client
	name string
	rng  *rand.Rand

	balances balances
	journal  []string  // the transfers that are committed
	doubt    *transfer // the one of unknown outcome
	doubts   int
}

type balances [6]int

type transfer struct {
	name  string
	after balances
}

// work starts one producer after the other for as long as the bank is open.
func (k *teller) work(ctx, open context.Context) {
	for n, last := 0, false; !last && !k.t.Failed(); {
		last = open.Err() != nil
		p, err := k.cl.NewProducer(mq.ProducerConfig{TransactionalID: k.name, TransactionTimeout: 3 * time.Second})
		require.NoError(k.t, err)
		require.NoError(k.t, p.Transact(ctx, func(*mq.Transaction) error { return nil })) // ends what the last one left
		k.audit(ctx)
		for left := 30; left > 0 && open.Err() == nil && k.doubt == nil; left-- {
			n++
			k.transfer(ctx, p, fmt.Sprint(k.name, "-", n))
			testwait.Sleep(time.Duration(k.rng.IntN(200)) * time.Millisecond)
		}
		_ = p.Close() // may have records of an aborted transaction
	}
}

// audit compares the topic with the results that the teller got.
func (k *teller) audit(ctx context.Context) {
	values := map[string]string{}
	scan(ctx, k.t, k.cl, "accounts", func(key, value string) { values[key] = value })
	var found balances
	for i := range found {
		found[i], _ = strconv.Atoi(values[fmt.Sprint(k.name, "/", i)]) // 0 if there is none
	}
	if k.doubt != nil && found == k.doubt.after {
		k.book(k.doubt)
	}
	require.Equal(k.t, k.balances, found, "%s, in doubt: %v", k.name, k.doubt)
	k.doubt = nil
}

func (k *teller) book(x *transfer) { k.balances, k.journal = x.after, append(k.journal, x.name) }

// transfer moves money, changes its mind, or loses its patience.
func (k *teller) transfer(ctx context.Context, p *mq.Producer, name string) {
	x, accounts, amount := &transfer{name, k.balances}, k.rng.Perm(len(k.balances))[:2], 1+k.rng.IntN(100)
	x.after[accounts[0]] -= amount
	x.after[accounts[1]] += amount
	records := []*mq.Record{{Topic: "journal", Key: []byte(name), Value: []byte(name)}}
	for _, i := range accounts {
		records = append(records, &mq.Record{Topic: "accounts", Key: fmt.Append(nil, k.name, "/", i), Value: fmt.Append(nil, x.after[i])})
	}
	ctx, cancel := context.WithTimeout(ctx, time.Duration(10+k.rng.IntN(10))*time.Millisecond<<k.rng.IntN(10))
	defer cancel()
	err := p.Transact(ctx, func(tx *mq.Transaction) error {
		if err := tx.Send(records...); err != nil || k.rng.IntN(5) > 0 {
			return err
		}
		return errors.Join(p.Flush(ctx), errors.New("not covered"))
	})
	require.NotErrorIs(k.t, err, mq.ErrProducerFenced, "%s has no successor", name)
	switch {
	case err == nil:
		k.book(x)
	case errors.Is(err, mq.ErrUnknownOutcome):
		k.doubt = x
		k.doubts++
	}
}

// copyJournal is a member of the group that copies the journal. It fails now and then, and begins anew.
func copyJournal(ctx context.Context, t *testing.T, cl *mq.Client, id string) {
	for n := 0; ctx.Err() == nil; {
		c, err := cl.NewConsumer(mq.ConsumerConfig{Group: "copiers", Topics: []string{"journal"}, Isolation: mq.ReadCommitted, SessionTimeout: 2 * time.Second})
		require.NoError(t, err)
		p, err := cl.NewProducer(mq.ProducerConfig{TransactionalID: id, TransactionTimeout: 5 * time.Second})
		require.NoError(t, err)
		tired := errors.New("tired")
		err = p.Process(ctx, c, func(tx *mq.Transaction, r *mq.Record) error {
			n++
			if n%20 == 0 && n <= 100 {
				return tired
			}
			return tx.Send(&mq.Record{Topic: "copy", Key: fmt.Append(nil, id, "/", n), Value: r.Value}) // compaction must not hide a second copy
		})
		if !errors.Is(err, tired) && ctx.Err() == nil {
			t.Logf("%s: %v", id, err)
		}
		_, _ = p.Close(), c.Close() // brokers may be away
	}
}

// scan reads the committed records of a topic, at least those that were written before the call.
func scan(ctx context.Context, t *testing.T, cl *mq.Client, topic string, yield func(key, value string)) {
	ends, err := cl.ListOffsets(ctx, topic, mq.OffsetLatest)
	for errors.Is(err, mq.ErrLeaderNotAvailable) && ctx.Err() == nil {
		ends, err = cl.ListOffsets(ctx, topic, mq.OffsetLatest)
	}
	require.NoError(t, err)
	c, err := cl.NewConsumer(mq.ConsumerConfig{Topics: []string{topic}, Isolation: mq.ReadCommitted})
	require.NoError(t, err)
	defer c.Close()
	for p, end := range ends {
		for at := int64(-1); at < end.Offset; at, _ = c.Position(mq.TopicPartition{Topic: topic, Partition: p}) {
			require.NoError(t, ctx.Err(), "%s-%d is read up to %d of %d", topic, p, at, end.Offset)
			while, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
			for r, err := range c.Records(while) {
				if err == nil {
					yield(string(r.Key), string(r.Value))
				}
			}
			cancel()
		}
	}
}

// underChaos runs a workload of package mq for each seed. faults kills, stops, cuts
// off and slows down for a while, and returns when all has healed.
func underChaos(t *testing.T, workload func(ctx context.Context, t *testing.T, c *localcluster.Cluster, seed uint64, faults func())) {
	eachChaosSeed(t, func(ctx context.Context, t *testing.T, seed uint64) {
		var slow, slowed atomic.Int32 // the broker whose syncs take long, and how many did
		disks := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && strings.Contains(filepath.ToSlash(op.Name), datadir.BrokerName(slow.Load())+"/"+topicsDir) {
				pause(ctx, time.Duration(slowed.Add(1)%7)*40*time.Millisecond)
			}
			return nil
		})
		c := startTestCluster(ctx, t, localcluster.Config{Seed: seed, DataDir: "data", FS: disks, Broker: brokercfg.Config{ReplicaLagTimeMax: 2 * time.Second}})
		workload(ctx, t, c, seed, func() {
			rng := rand.New(rand.NewPCG(seed, 5))
			chaosDelays(c, rng)
			for i := range int32(20) {
				slow.Store(1 + i%5)
				pause(ctx, time.Duration(200+rng.IntN(2000))*time.Millisecond)
				chaosFault(ctx, t, c, rng)
			}
			slow.Store(0)
			chaosEnd(ctx, t, c)
			pause(ctx, 2*upkeep.CompactPeriod)
			require.Positive(t, slowed.Load())
		})
	})
}
