//go:build integration

package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// ledger records the results that a producer got.
type ledger struct {
	mu    sync.Mutex
	acked map[int64]string
}

// TestChaos kills, stops, cuts off and restarts brokers and servers at random while idempotent producers write with
// acks=all. Afterwards every acknowledged record is at its offset, no record is there twice, and all replicas are equal
// (P11, P12).
func TestChaos(t *testing.T) { eachChaosSeed(t, chaos) }

// eachChaosSeed runs fn in a bubble of its own for each seed.
func eachChaosSeed(t *testing.T, fn func(ctx context.Context, t *testing.T, seed uint64)) {
	for _, seed := range sim.Seeds(t, "1-3", "1") {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			defer func() {
				if t.Failed() {
					t.Logf("again: go test -tags integration ./mq/internal/tests/cluster -run '%s' -seeds %d", t.Name(), seed)
				}
			}()
			inBubble(t, 30*time.Minute, func(ctx context.Context, t *testing.T) { fn(ctx, t, seed) })
		})
	}
}

func chaos(ctx context.Context, t *testing.T, seed uint64) {
	const partitions = 3
	rng := rand.New(rand.NewPCG(seed, 0))
	c := startTestCluster(ctx, t, localcluster.Config{Seed: seed, Broker: brokercfg.Config{ReplicaLagTimeMax: 2 * time.Second}})
	admin := newRawClient(ctx, t, c)
	defer admin.close()
	admin.create("t", partitions, 3, map[string]string{"min.insync.replicas": "2"})
	stop := make(chan struct{})
	var wg sync.WaitGroup
	ledgers := make([]*ledger, partitions)
	for i := range ledgers {
		ledgers[i] = &ledger{acked: map[int64]string{}}
		wg.Go(func() { chaosProducer(ctx, t, c, int32(i), ledgers[i], stop) })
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
	total := 0
	for i := range ledgers {
		testwait.Until(t, "all are in sync again", func() bool { return len(isr(c, "t", int32(i))) == 3 })
		sameLogs(t, ctx, c, "t", int32(i))
		total += chaosCheck(t, admin, c, int32(i), ledgers[i])
	}
	t.Logf("seed %d: %d faults, %d records acknowledged", seed, faults, total)
	require.NotZero(t, total)
}

// chaosEnd ends every fault.
func chaosEnd(ctx context.Context, t *testing.T, c *localcluster.Cluster) {
	memoryOf(c).Heal()
	for _, id := range c.Ensemble().IDs() {
		_ = c.Ensemble().Restart(ctx, id) // most run
	}
	for _, id := range c.IDs() {
		require.NoError(t, c.Restart(ctx, id))
	}
}

// chaosFault injects one fault, or ends some.
func chaosFault(ctx context.Context, t *testing.T, c *localcluster.Cluster, rng *rand.Rand) int {
	id := int32(rng.IntN(3) + 1)
	server := int64(rng.IntN(3) + 1)
	switch rng.IntN(10) {
	case 0, 1, 2:
		require.NoError(t, c.Kill(id))
	case 3:
		_ = c.Stop(ctx, id) // may be cut off
	case 4:
		other := id%3 + 1
		memoryOf(c).Partition(datadir.BrokerName(id), datadir.BrokerName(other))
	case 5:
		for s := range 3 {
			memoryOf(c).Partition(datadir.BrokerName(id), fmt.Sprint("zk-", s+1))
		}
	case 6:
		require.NoError(t, c.Ensemble().Kill(server))
		pause(ctx, time.Duration(rng.IntN(1000))*time.Millisecond)
		require.NoError(t, c.Ensemble().Restart(ctx, server))
	default:
		memoryOf(c).Heal()
		chaosDelays(c, rng)
		for _, id := range c.IDs() {
			require.NoError(t, c.Restart(ctx, id))
		}
		return 0
	}
	return 1
}

// chaosDelays gives every pair of hosts a delay, so that faults find requests on their way: without one, everything
// happens at one instant of virtual time.
func chaosDelays(c *localcluster.Cluster, rng *rand.Rand) {
	hosts := []string{""} // the clients
	for i := range 3 {
		for _, host := range []string{datadir.BrokerName(int32(i + 1)), fmt.Sprint("zk-", i+1)} {
			for _, other := range hosts {
				memoryOf(c).Delay(host, other, time.Duration(rng.IntN(3000))*time.Microsecond)
			}
			hosts = append(hosts, host)
		}
	}
}

// chaosProducer writes one record after the other until it is told to stop.
func chaosProducer(ctx context.Context, t *testing.T, c *localcluster.Cluster, part int32, l *ledger, stop chan struct{}) {
	r := newRawClient(ctx, t, c)
	defer r.close()
	state := producerState{id: 1000 + int64(part)}
	for {
		v := fmt.Sprintf("%d-%d", part, state.seq)
		for {
			select {
			case <-stop:
				return
			case <-ctx.Done():
				return
			default:
			}
			leader := c.Leader("t", part)
			p, err := r.produce(leader, "t", part, -1, records(&state, v))
			if err == nil && p.ErrorCode == 0 {
				l.mu.Lock()
				l.acked[p.BaseOffset] = v
				l.mu.Unlock()
				break
			}
			pause(ctx, 20*time.Millisecond)
		}
		state.seq++
		pause(ctx, 5*time.Millisecond)
	}
}

// chaosCheck compares what was acknowledged with what is there.
func chaosCheck(t *testing.T, r *rawClient, c *localcluster.Cluster, part int32, l *ledger) int {
	var all map[int64]string
	testwait.Until(t, "the partition can be read", func() bool {
		p, err := r.fetch(c.Leader("t", part), "t", part, 0, 0)
		return err == nil && p.ErrorCode == 0
	})
	all = r.readAll(c.Leader("t", part), "t", part)
	seen := map[string]int64{}
	for at, v := range all {
		if other, twice := seen[v]; twice {
			require.Fail(t, "a record is there twice", "%s at %d and %d", v, other, at)
		}
		seen[v] = at
	}
	for at, v := range l.acked {
		require.Equal(t, v, all[at], "acknowledged at offset %d of partition %d", at, part)
	}
	return len(l.acked)
}

// K27: a broker that lost its disk is never elected on its empty log.
func TestWipedBroker(t *testing.T) {
	inBubble(t, 2*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 2})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 2, nil)
		for i := range 10 {
			r.mustProduce("t", 0, -1, records(nil, fmt.Sprint(i)))
		}
		victim := c.Leader("t", 0)
		require.NoError(t, c.Kill(victim))
		c.ReplaceDisk(victim, vfs.NewMem())
		require.NoError(t, c.Restart(ctx, victim))
		testwait.Until(t, "it is in sync again", func() bool { return len(isr(c, "t", 0)) == 2 })
		sameLogs(t, ctx, c, "t", 0)
		require.Len(t, r.readAll(c.Leader("t", 0), "t", 0), 10)

		// The same where it was alone in the in-sync set: nothing is elected, nothing is lost for good.
		other := victim%2 + 1
		require.NoError(t, c.Kill(other))
		testwait.Until(t, "it is alone", func() bool { return len(isr(c, "t", 0)) == 1 && c.Leader("t", 0) == victim })
		require.NoError(t, c.Kill(victim))
		c.ReplaceDisk(victim, vfs.NewMem())
		require.NoError(t, c.Restart(ctx, victim))
		pause(ctx, 3*time.Second)
		require.Equal(t, int32(-1), c.Leader("t", 0))
	})
}

// K31: a broker refuses the wrong ensemble.
func TestForeignCluster(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		one := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1})
		disk := one.Disk(1)
		require.NoError(t, one.Stop(ctx, 1))
		two := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1})
		require.NoError(t, two.Stop(ctx, 1))
		two.ReplaceDisk(1, disk)
		err := two.Restart(ctx, 1)
		require.ErrorContains(t, err, "belongs to cluster")
	})
}

// Every broker dies at once, disks survive: what was acknowledged is there.
func TestAllBrokersDie(t *testing.T) {
	inBubble(t, 2*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 3, 3, nil)
		for round := range 3 {
			for i := range 20 {
				p := r.mustProduce("t", int32(i%3), -1, records(nil, fmt.Sprint(i)))
				require.Zero(t, p.ErrorCode)
			}
			for _, id := range c.IDs() {
				require.NoError(t, c.Kill(id))
			}
			for _, id := range c.IDs() {
				require.NoError(t, c.Restart(ctx, id))
			}
			n := 0
			for part := range int32(3) {
				r.mustProduce("t", part, -1, records(nil, "again"))
				n += len(r.readAll(c.Leader("t", part), "t", part))
			}
			require.Equal(t, (round+1)*23, n)
		}
	})
}

func TestMetadataAndConfigs(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 2, 3, map[string]string{"retention.ms": "5000"})
		meta := kmsg.NewPtrMetadataRequest()
		meta.SetVersion(9)
		m := r.do(1, meta).(*kmsg.MetadataResponse)
		require.Len(t, m.Brokers, 3)
		require.Len(t, m.Topics, 1)
		require.Len(t, m.Topics[0].Partitions, 2)

		alter := kmsg.NewPtrIncrementalAlterConfigsRequest()
		alter.SetVersion(1)
		res := kmsg.NewIncrementalAlterConfigsRequestResource()
		res.ResourceType, res.ResourceName = kmsg.ConfigResourceTypeTopic, "t"
		set := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
		set.Name, set.Value = "max.message.bytes", new("100")
		res.Configs = append(res.Configs, set)
		alter.Resources = append(alter.Resources, res)
		a := r.do(2, alter).(*kmsg.IncrementalAlterConfigsResponse)
		require.Zero(t, a.Resources[0].ErrorCode)
		testwait.Until(t, "the leader enforces it", func() bool {
			p, err := r.produce(c.Leader("t", 0), "t", 0, -1, records(nil, string(make([]byte, 200))))
			return err == nil && p.ErrorCode == 10
		})

		describe := kmsg.NewPtrDescribeConfigsRequest()
		describe.SetVersion(4)
		dr := kmsg.NewDescribeConfigsRequestResource()
		dr.ResourceType, dr.ResourceName = kmsg.ConfigResourceTypeTopic, "t"
		describe.Resources = append(describe.Resources, dr)
		d := r.do(2, describe).(*kmsg.DescribeConfigsResponse)
		values := map[string]string{}
		for _, v := range d.Resources[0].Configs {
			values[v.Name] = *v.Value
		}
		require.Equal(t, "5000", values["retention.ms"])
		require.Equal(t, "100", values["max.message.bytes"])
		require.Equal(t, "2", values["min.insync.replicas"])
		require.Equal(t, "1", values["flush.messages"])
	})
}
