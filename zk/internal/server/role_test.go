//go:build integration

package server_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
)

// roles returns specs(ids...), those of observers with that role.
func roles(ids []int64, observers ...int64) []membership.ServerSpec {
	list := specs(ids...)
	for i := range list {
		for _, id := range observers {
			list[i].Observer = list[i].Observer || list[i].ID == id
		}
	}
	return list
}

// Each server in turn becomes an observer and a participant again, the leader too,
// by its own line and by list, while clients of all servers write and hold ephemerals:
// they keep their sessions and, unlike there, their connections, and hear of each
// configuration once.
func TestRolesChangeWhileServing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		ids := []int64{1, 2, 3, 4}
		for _, id := range ids {
			f.start(id, true, specs(ids...)...)
		}
		f.ready(ids...)
		var lost atomic.Int64
		var here []*zk.Client
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		admin := f.connect(1)
		for _, id := range ids {
			c, err := zk.Connect(t.Context(), zk.ClientConfig{
				Servers: []string{flockSpec(id).Client}, Network: f.memory, SessionTimeout: 2 * time.Second,
				OnState: func(s zk.State) {
					if s == zk.StateConnecting {
						lost.Add(1)
					}
				},
			})
			require.NoError(t, err)
			_, err = c.Create(t.Context(), "/e-", nil, zk.EphemeralSequential)
			require.NoError(t, err)
			here = append(here, c)
			wg.Go(func() {
				for ctx.Err() == nil {
					if _, err := c.Create(ctx, "/w-", nil, zk.PersistentSequential); err != nil && ctx.Err() == nil {
						t.Error(err)
						return
					}
					time.Sleep(20 * time.Millisecond)
				}
			})
		}
		var told atomic.Int64
		require.NoError(t, here[1].AddWatch(t.Context(), zk.ConfigPath, zk.WatchPersistent, func(zk.Event) { told.Add(1) }))
		changes := int64(0)
		leaders := map[bool]bool{}
		for _, id := range append(ids, f.leader()) {
			for _, observer := range []bool{true, false} {
				var change zk.Reconfiguration
				spec := flockSpec(id)
				spec.Observer = observer
				change.Version = -1
				if id%2 == 0 {
					change.Joining = public([]membership.ServerSpec{spec})
				} else if observer {
					change.Members = public(roles(ids, id))
				} else {
					change.Members = public(specs(ids...))
				}
				leader := f.leader()
				leaders[id == leader] = true
				m, _, err := admin.Reconfig(t.Context(), change)
				require.NoError(t, err)
				changes++
				require.Contains(t, m.Servers, public([]membership.ServerSpec{spec})[0])
				f.ready(ids...)
				time.Sleep(time.Second)
				state := f.servers[id].Status().State
				require.Equal(t, observer, state == "observer", "server %d is %s", id, state)
				require.Equal(t, observer && id == leader, f.leader() != leader, "only a leader that becomes an observer stands down")
			}
		}
		require.Len(t, leaders, 2)
		stop()
		wg.Wait()
		require.Zero(t, lost.Load(), "connections")
		require.Equal(t, changes, told.Load(), "events of the configuration")
		names, _, err := here[0].Children(t.Context(), "/")
		require.NoError(t, err)
		ephemerals := 0
		for _, n := range names {
			if n[0] == 'e' {
				ephemerals++
			}
		}
		require.Equal(t, len(here), ephemerals)
		for _, c := range here {
			require.NoError(t, c.Close())
		}
		require.NoError(t, admin.Close())
	})
}

// An observer's vote counts again as soon as it is a participant, and does not
// before: with two of three participants gone, one of them an observer until then,
// there is no quorum; and an observer of three that is made a participant completes one.
func TestQuorumFollowsRoles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFlock(t, nil)
		ids := []int64{1, 2, 3}
		for _, id := range ids {
			f.start(id, true, roles(ids, 3)...)
		}
		f.ready(ids...)
		c := f.connect(ids...)
		write := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			_, err := c.Create(ctx, "/w-", nil, zk.PersistentSequential)
			return err
		}
		leader := f.leader()
		other := 3 - leader
		require.NoError(t, f.servers[other].Close())
		require.Error(t, write(), "one participant of two, and an observer")
		f.start(other, false, roles(ids, 3)...)
		f.ready(ids...)
		_, _, err := c.Reconfig(t.Context(), zk.Reconfiguration{Joining: public(specs(3)), Version: -1})
		require.NoError(t, err)
		require.NoError(t, f.servers[other].Close())
		require.NoError(t, write(), "two of three")
		require.NoError(t, c.Close())
	})
}
