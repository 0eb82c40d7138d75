package recipes_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// A holder's context and grant end before the next holder begins, although servers take longer than a session to notice
// a silent peer (R26). The holder knows only one server, the leader or a follower.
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
					done := g.Done()
					reading := background(func() (struct{}, error) {
						for work.Err() == nil {
							time.Sleep(timeout / 20)
							_, _ = g.Data(work)
						}
						return struct{}{}, nil
					})
					overlaps := background(func() (bool, error) {
						_, err := waiter.Lock(ctx)
						return work.Err() == nil || !closed(done), err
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

// The session survives every outage, since a server that starts gives it a whole timeout.
func TestDoneEndsAGrantOnlyInALongOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, ctx := zktest.Start(t, zk.EnsembleConfig{Servers: 1}), t.Context()
		outage := func(d time.Duration) {
			e.Kill(1)
			testwait.Sleep(d)
			e.Restart(1)
		}
		c := e.ConnectConfig(zk.ClientConfig{SessionTimeout: 10 * time.Second})
		watched, err := recipes.NewMutex(c, "/watched").Lock(ctx)
		require.NoError(t, err)
		done := watched.Done()
		unwatched, err := recipes.NewMutex(c, "/unwatched").Lock(ctx)
		require.NoError(t, err)
		ephemeral := recipes.NewPersistentEphemeral(c, "/ephemeral", nil)
		require.NoError(t, ephemeral.Start(ctx))

		for i := range 8 { // at all ages of the last confirmation
			testwait.Sleep(10*time.Second + time.Duration(i)*450*time.Millisecond)
			outage(3 * time.Second)
		}
		require.NoError(t, watched.Confirm(ctx))

		outage(time.Minute)
		require.True(t, closed(done))
		require.ErrorIs(t, watched.Err(), recipes.ErrLost)
		require.NoError(t, unwatched.Confirm(ctx))
		require.NoError(t, ephemeral.Err())
		_, err = recipes.NewMutex(c, "/watched").Lock(ctx)
		require.NoError(t, err, "the lost grant's znode is deleted")
		require.False(t, closed(unwatched.Done()))
	})
}

func TestFirstCallOfDoneAfterTheLossFindsItClosed(t *testing.T) {
	bubble(t, func(w *world) {
		c := w.short()
		g, err := recipes.NewElection(c, "/leader").Campaign(w.ctx)
		require.NoError(t, err)
		w.CutOff(c)
		_, err = recipes.NewElection(w.Connect(), "/leader").Campaign(w.ctx)
		require.NoError(t, err)
		require.True(t, closed(g.Done()))
		require.ErrorIs(t, g.Err(), recipes.ErrLost)
		w.Heal()
	})
}
