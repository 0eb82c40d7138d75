package recipes_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// readOnly runs a test in which c, and nobody else, goes on reading when there is no
// quorum.
func readOnly(t *testing.T, test func(w *world, c *zk.Client)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		e := zktest.Start(t, zk.EnsembleConfig{Server: zk.Config{ReadOnlyMode: true}})
		test(&world{Ensemble: e, t: t, ctx: ctx}, e.ConnectConfig(zk.ClientConfig{ReadOnly: true, SessionTimeout: 20 * time.Second}))
	})
}

// loseQuorum cuts the servers from one another, but not c from them, and waits until
// it can only read.
func (w *world) loseQuorum(c *zk.Client) {
	only := make(chan struct{})
	stop := c.WatchState(func(s zk.State) {
		if s == zk.StateReadOnly {
			close(only)
		}
	})
	defer stop()
	w.Isolate(1)
	w.Isolate(2)
	for _, id := range w.IDs() {
		w.Memory.Join(w.ClientHost(c), zktest.Host(id))
	}
	<-only
}

// Who wants to write while there is no quorum is told so. What it wanted to give
// back is given back when there is one, though its session lives on.
func TestReadOnlyGivesBack(t *testing.T) {
	readOnly(t, func(w *world, c *zk.Client) {
		held, lease := w.lock(c).get(t), w.acquire(c).get(t)
		holder := w.Connect()
		other, err := recipes.NewMutex(holder, "/other").Lock(w.ctx)
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(w.ctx)
		waits := background(func() (*recipes.Grant, error) { return recipes.NewMutex(c, "/other").Lock(ctx) })
		q := recipes.NewQueue(c, "/q")
		var items []*recipes.Item
		for _, s := range []string{"done", "back"} {
			require.NoError(t, q.Put(w.ctx, []byte(s)))
			it, err := q.Claim(w.ctx)
			require.NoError(t, err)
			items = append(items, it)
		}

		w.loseQuorum(c)
		require.ErrorIs(t, held.Release(w.ctx), zk.ErrNotReadOnly)
		require.NoError(t, held.Release(w.ctx), "again")
		require.ErrorIs(t, lease.Release(w.ctx), zk.ErrNotReadOnly)
		require.ErrorIs(t, items[0].Ack(w.ctx), zk.ErrNotReadOnly)
		require.ErrorIs(t, items[1].Release(w.ctx), zk.ErrNotReadOnly)
		cancel()
		require.ErrorIs(t, waits.failure(), context.Canceled)
		w.Heal()

		w.lock(holder).get(t)
		data, err := recipes.NewQueue(holder, "/q").Take(w.ctx)
		require.NoError(t, err)
		require.Equal(t, "back", string(data))
		require.NoError(t, c.Sync(w.ctx, "/"))
		testwait.Sleep(time.Second)
		require.Empty(t, w.children("/s/leases"))
		require.Empty(t, w.children("/q/items"))
		require.Equal(t, []string{zk.BaseName(other.Path())}, w.children("/other"), "who gave up waiting has left")
		require.NoError(t, c.Err())
	})
}

// The last party wants to leave while there is no quorum: the next round can begin when
// there is one.
func TestReadOnlyPartyLeaves(t *testing.T) {
	readOnly(t, func(w *world, c *zk.Client) {
		dead := []*zk.Client{w.Connect(), w.Connect()}
		a, b, p := w.enter(dead[0]), w.enter(dead[1]), w.enter(c)
		a.get(t)
		b.get(t)
		party := p.get(t)
		for _, c := range dead {
			require.NoError(t, c.Close())
		}
		require.NoError(t, c.Sync(w.ctx, "/"))
		w.loseQuorum(c)
		require.ErrorIs(t, party.Leave(w.ctx), zk.ErrNotReadOnly)
		w.Heal()
		next := []*result[*recipes.Party]{w.enter(w.Connect()), w.enter(w.Connect()), w.enter(w.Connect())}
		for _, r := range next {
			r.get(t)
		}
		require.NoError(t, c.Err())
	})
}

// A copy can be had while there is no quorum. It says that it may be old until there
// is one.
func TestReadOnlyCache(t *testing.T) {
	readOnly(t, func(w *world, c *zk.Client) {
		require.NoError(t, c.EnsurePath(w.ctx, "/t/a"))
		w.loseQuorum(c)
		k, _ := w.cache(c, "/t")
		require.Equal(t, []string{"a"}, k.Children("/t"))
		require.True(t, k.Stale())
		w.Heal()
		settle(k)
		k.Close()
	})
}

// Somebody deletes a znode that is kept, and its keeper learns of it when it can
// only read: it is made again when there is a quorum.
func TestReadOnlyPersistentEphemeral(t *testing.T) {
	readOnly(t, func(w *world, c *zk.Client) {
		p := recipes.NewPersistentEphemeral(c, "/p", []byte("x"))
		require.NoError(t, p.Start(w.ctx))
		first := p.Grant()
		w.CutOff(c)
		for _, id := range w.IDs() {
			admin := w.ConnectTo(id)
			_ = admin.Delete(w.ctx, "/p", zk.AnyVersion)
			require.NoError(t, admin.Sync(w.ctx, "/"))
		}
		w.loseQuorum(c)
		<-first.Done()
		testwait.Sleep(time.Second)
		require.NoError(t, p.Err(), "the session lives")
		w.Heal()
		testwait.Sleep(10 * time.Second)
		require.Equal(t, []string{"p", "zookeeper"}, w.children("/"))
		require.NoError(t, p.Grant().Confirm(w.ctx))
		require.NoError(t, p.Stop(w.ctx))
	})
}

// A member leaves while there is no quorum, and joins again as soon as there is one:
// its old znode, still to be deleted, is not taken for the new one.
func TestReadOnlyRejoin(t *testing.T) {
	readOnly(t, func(w *world, c *zk.Client) {
		m := recipes.NewMembership(c, "/g")
		first, err := m.Join(w.ctx, "name", nil)
		require.NoError(t, err)
		w.loseQuorum(c)
		require.ErrorIs(t, first.Release(w.ctx), zk.ErrNotReadOnly)
		_, err = m.Join(w.ctx, "name", nil)
		require.ErrorIs(t, err, zk.ErrNotReadOnly)
		back := make(chan struct{})
		stop := c.WatchState(func(s zk.State) {
			if s == zk.StateConnected {
				close(back)
			}
		})
		defer stop()
		w.Heal()
		<-back
		again, err := m.Join(w.ctx, "name", nil)
		require.NoError(t, err)
		require.Greater(t, again.Token(), first.Token())
		testwait.Sleep(time.Minute)
		require.NoError(t, again.Err())
	})
}

// A later session's server may be behind the first one's, so only the first session does without a quorum.
func TestReadOnlyLastingConfigWatch(t *testing.T) {
	readOnly(t, func(w *world, c *zk.Client) {
		w.Put("/config", "green")
		w.loseQuorum(c)
		testwait.Sleep(10 * time.Second)
		session := recipes.NewSharedSession(func(ctx context.Context) (*zk.Client, error) {
			return zk.Connect(ctx, zk.ClientConfig{Servers: w.Addrs(), Network: w.Memory, ReadOnly: true})
		})
		defer session.Close()
		watch := recipes.NewLastingConfigWatch(session, "/config")
		value, err := watch.Value(w.ctx)
		require.NoError(w.t, err)
		require.Equal(w.t, "green", string(value.Data))

		first, err := session.Client(w.ctx)
		require.NoError(w.t, err)
		first.Abandon()
		next := background(func() (recipes.Config, error) { return watch.Value(w.ctx) })
		testwait.Sleep(10 * time.Second)
		require.True(w.t, next.pending())
		w.Heal()
		require.Equal(w.t, value, next.get(w.t))
	})
}
