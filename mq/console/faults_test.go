package console

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

func (b *bench) fault(action, kind string, id any) {
	b.Helper()
	b.call("fault", fmt.Sprintf(`{"action":%q,"kind":%q,"id":%d}`, action, kind, id), http.StatusOK)
}

func TestFaultsAndHealing(t *testing.T) {
	onCluster(t, 3, func(b *bench) {
		b.create("t", 3)
		b.send(numbered("t", 5)...)
		b.commit("g", "t", 1)
		v := b.watch("groups")
		for _, pair := range [][2]string{{"kill", "restart"}, {"cut", "heal"}} {
			victim := decoded[group](v.until("group/g", `'lag':'4'.*'no member'`)).Coordinator
			b.fault(pair[0], "broker", victim)
			v.until("status", `'offline':0,'underReplicated':7,'groups':1,'stalled':1,'lag':'4'`)
			v.until("group/g", fmt.Sprintf(`'coordinator':[^%d]`, victim))
			b.fault(pair[1], "broker", victim)
			v.until("status", `'underReplicated':0`)

			leader := b.cluster.Ensemble().Leader()
			v.until(fmt.Sprint("server/", leader), `'leader'`)
			b.fault(pair[0], "server", leader)
			v.until(fmt.Sprint("server/", leader), `'down':true|'cut','role':'looking'`)
			b.fault(pair[1], "server", leader)
			v.until(fmt.Sprint("server/", leader), `'whole','role':'(follower|leader)'`)
			require.NoError(b, b.cluster.Ready(b.Context()))
		}
		b.fault("restart", "server", 1) // it runs
		b.call("fault", `{"action":"kill","kind":"broker","id":4294967297}`, http.StatusNotFound)
		b.call("fault", `{"action":"wipe","kind":"broker","id":1}`, http.StatusBadRequest)

		// A poll between two kills would rightly find the lag unknown. So the poll of this instant ends first.
		synctest.Wait()
		for _, id := range b.cluster.IDs() {
			b.fault("kill", "broker", id)
		}
		v.until("status", `'problem':.*'lag':'4'`)
		for _, id := range b.cluster.IDs() {
			b.fault("restart", "broker", id)
		}
		v.until("status", `^{'id'.*'offline':0,'underReplicated':0.*'lag':'4'`)
	})
}

func TestSlowUntilClosed(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		roundTrip := func() time.Duration { // in virtual time
			start := time.Now()
			must(b.client.Cluster(b.Context()))
			return time.Since(start)
		}
		b.fault("slow", "broker", 1)
		require.GreaterOrEqual(b, roundTrip(), 2*slowLinkDelay)
		require.NoError(b, b.handler.Close())
		roundTrip() // behind what is still on its way
		require.Less(b, roundTrip(), slowLinkDelay)
	})
}

func TestCopiesAndOfflinePartitions(t *testing.T) {
	onCluster(t, 3, func(b *bench) {
		ctx := b.Context()
		require.NoError(b, b.client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1, Replicas: 1, Configs: map[string]string{"follower.replication.throttled.replicas": "*"}}))
		noise := make([]byte, 600_000)
		must(rand.NewChaCha8([32]byte{}).Read(noise))
		for range 4 {
			b.send(&mq.Record{Topic: "t", Value: noise})
		}
		b.commit("g", "t", 1)
		from := b.cluster.Leader("t", 0)
		to := from%3 + 1
		require.NoError(b, b.client.AlterBrokerConfigs(ctx, to, mq.ConfigChange{Name: "follower.replication.throttled.rate", Value: "10000"}))
		require.NoError(b, b.client.Reassign(ctx, map[mq.TopicPartition][]int32{{Topic: "t"}: {to}}))
		v := b.watch("brokers")
		v.until("detail", fmt.Sprintf(`'from':%d,'to':%d,'bytes':'[1-9]\d+','total':'24\d{5}','reassigned':true`, from, to))
		b.cluster.Kill(from)
		v.until("partition/t/0", `'leader':-1`)
		b.watch("topics").until("topic/t", `'offline':1.*'lag':'3'.*'no leader'`)
		require.Equal(b, page{Cursor: "0:0", Problem: "partition 0 has no leader that responds"}, b.search(""))
	})
}

func TestFillingDiskIsNamed(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		b.create("orders", 1)
		value := make([]byte, 500<<10)
		_, _ = rand.NewChaCha8([32]byte{}).Read(value) // the producer compresses
		b.send(&mq.Record{Topic: "orders", Value: value})
		disk := b.cluster.Disk(1)
		disk.SetCapacity(disk.Used() + 100<<10)
		b.watch("topics").until("broker/1", `'warnings':.*will be full in less than a day.*topic orders`)
	})
}
