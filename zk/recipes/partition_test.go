package recipes_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// A holder's context ends before the next holder begins, although servers take longer than a session to notice a silent
// peer (R26). The holder knows only one server, the leader or a follower.
func TestOneHolderUnderPartitions(t *testing.T) {
	const timeout = 3 * time.Second
	for name, cut := range map[string]func(n *zk.MemoryNetwork, holder, server string, others []string){
		"the server is cut off": func(n *zk.MemoryNetwork, _, server string, others []string) {
			n.Isolate(server, others...)
		},
		"the server is not heard": func(n *zk.MemoryNetwork, _, server string, others []string) {
			n.PartitionOneWay(server, others[0])
			n.PartitionOneWay(server, others[1])
		},
		"the server is cut off, and later its client": func(n *zk.MemoryNetwork, holder, server string, others []string) {
			n.Isolate(server, others...)
			time.Sleep(timeout * 6 / 10)
			n.Partition(holder, server)
		},
		"a response comes late, and the client is not heard": func(n *zk.MemoryNetwork, holder, server string, _ []string) {
			n.PartitionOneWay(server, holder)
			time.Sleep(timeout / 10)
			n.Delay(holder, server, time.Minute)
			time.Sleep(timeout / 2)
			n.Join(holder, server)
		},
	} {
		for role, offset := range map[string]int64{"leader": 0, "follower": 1} {
			t.Run(name+"/"+role, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					e, ctx := zktest.Start(t, zk.EnsembleConfig{Server: zk.Config{SyncLimit: 100}}), t.Context()
					own := (e.Leader()-1+offset)%3 + 1
					a, b := own%3+1, (own+1)%3+1
					holder := e.ConnectConfig(zk.ClientConfig{Servers: e.Addrs()[own-1 : own], SessionTimeout: timeout})
					waiter := recipes.NewMutex(e.ConnectTo(a, b), "/lock")
					g, err := recipes.NewMutex(holder, "/lock").Lock(ctx)
					require.NoError(t, err)
					work, stop := g.Context(ctx)
					defer stop()
					reading := background(func() (struct{}, error) {
						for work.Err() == nil {
							time.Sleep(timeout / 20)
							_, _ = g.Data(work)
						}
						return struct{}{}, nil
					})
					overlaps := background(func() (bool, error) {
						_, err := waiter.Lock(ctx)
						return work.Err() == nil, err
					})
					cut(e.Memory, e.ClientHost(holder), zktest.Host(own), []string{zktest.Host(a), zktest.Host(b)})
					overlapped := overlaps.get(t)
					reading.get(t)
					require.False(t, overlapped)
				})
			})
		}
	}
}
