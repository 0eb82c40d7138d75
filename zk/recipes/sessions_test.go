package recipes_test

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

const serviceHost = "service"

// connectService connects from serviceHost, and gives up soon.
func (w *world) connectService(ctx context.Context) (*zk.Client, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return zk.Connect(ctx, zk.ClientConfig{Servers: w.Addrs(), Network: w.Memory.Host(serviceHost), SessionTimeout: time.Second})
}

func (w *world) cutServiceOff() {
	w.Memory.Isolate(serviceHost, zktest.Host(1), zktest.Host(2), zktest.Host(3))
}

// outage cuts the service off until its session has expired.
func (w *world) outage() {
	w.cutServiceOff()
	time.Sleep(5 * time.Second)
	w.Heal()
}

// service runs fn in the background. stop ends its context, and requires that it has lasted until then.
func (w *world) service(fn func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(w.ctx)
	r := background(func() (struct{}, error) { return struct{}{}, fn(ctx) })
	return func() {
		require.True(w.t, r.pending())
		cancel()
		began := time.Now()
		require.ErrorIs(w.t, r.failure(), context.Canceled)
		require.LessOrEqual(w.t, time.Since(began), 2*time.Second)
	}
}

// A grant ends before its client has heard of the expiry. RunSessions goes on nevertheless.
func TestRunSessionsAfterGrantEndsFirst(t *testing.T) {
	bubble(t, func(w *world) {
		leading := make(chan *zk.Client, 1)
		defer w.service(func(ctx context.Context) error {
			return recipes.RunSessions(ctx, w.connectService, func(ctx context.Context, c *zk.Client) error {
				g, err := recipes.NewElection(c, "/leader").Campaign(ctx)
				if err != nil {
					return err
				}
				work, stop := g.Context(ctx)
				defer stop()
				leading <- c
				<-work.Done()
				return context.Cause(work)
			})
		})()
		for range 5 {
			w.ExpireSession(next(w, leading).SessionID())
		}
		next(w, leading)
		w.outage()
		next(w, leading)
	})
}

// Work that has finished while its client was cut off does not run again, although the session then expires.
func TestRunSessionsKeepsFinishedWork(t *testing.T) {
	bubble(t, func(w *world) {
		runs := 0
		err := recipes.RunSessions(w.ctx, w.connectService, func(_ context.Context, c *zk.Client) error {
			runs++
			if runs == 1 {
				w.cutServiceOff()
				<-c.WhileConnected().Done()
				w.ExpireSession(c.SessionID())
				time.AfterFunc(100*time.Millisecond, w.Heal)
			}
			return nil
		})
		require.NoError(t, err)
		require.Equal(t, 1, runs)
	})
}

// next receives a value, or fails the test when the world's time is up.
func next[T any](w *world, values <-chan T) (v T) {
	w.t.Helper()
	select {
	case v = <-values:
	case <-w.ctx.Done():
		w.t.Fatal("nothing has come")
	}
	return v
}

func TestLeaderSelector(t *testing.T) {
	type term struct {
		client *zk.Client
		grant  *recipes.Grant
	}
	bubble(t, func(w *world) {
		terms, resign := make(chan term, 100), make(chan error)
		s := recipes.NewLeaderSelector(w.connectService, "/leader")
		s.Data, s.Logger = []byte("ann"), slog.New(slog.DiscardHandler)
		w.cutServiceOff()
		stop := w.service(func(ctx context.Context) error {
			return s.Run(ctx, func(ctx context.Context, c *zk.Client, g *recipes.Grant) error {
				terms <- term{c, g}
				select {
				case <-ctx.Done():
					return ctx.Err()
				case err := <-resign:
					return err
				}
			})
		})
		w.outage() // connect fails at first
		now := next(w, terms)
		data, err := now.grant.Data(w.ctx)
		require.NoError(t, err)
		require.Equal(t, "ann", string(data))

		for _, id := range w.IDs() {
			w.Memory.Reset(serviceHost, zktest.Host(id))
			synctest.Wait()
		}
		time.Sleep(time.Second)
		require.NotEmpty(t, terms)
		for len(terms) > 0 {
			require.Same(t, now.grant, next(w, terms).grant, "the leadership survives a lost connection")
		}
		for _, lose := range []func(){
			w.outage,
			func() { w.ExpireSession(now.client.SessionID()) },
			func() { require.NoError(t, w.Connect().Delete(w.ctx, now.grant.Path(), zk.AnyVersion)) },
			func() { resign <- nil },
			func() { resign <- zk.ErrNoAuth },
			func() { require.NoError(t, now.client.Close()) },
		} {
			before := now.grant.Token()
			lose()
			now = next(w, terms)
			require.Greater(t, now.grant.Token(), before)
		}
		w.cutServiceOff()
		stop()
	})
}

func TestRegistrar(t *testing.T) {
	bubble(t, func(w *world) {
		c := w.Connect()
		view, err := recipes.NewRegistry(c, "/services").Service(w.ctx, "web")
		require.NoError(t, err)
		defer view.Close()
		requireLoad := func(load float64) {
			t.Helper()
			time.Sleep(2 * time.Second)
			require.Len(t, view.Instances(), 1)
			require.Equal(t, load, view.Instances()[0].Load)
		}
		r := recipes.NewRegistrar(w.connectService, "/services", recipes.Instance{Service: "web", ID: "a", Load: 1})
		r.Logger = slog.New(slog.DiscardHandler)
		stop := w.service(r.Run)
		requireLoad(1)
		require.NoError(t, r.SetLoad(2))
		require.ErrorContains(t, r.SetLoad(math.NaN()), "NaN")
		requireLoad(2)
		w.outage()
		require.Empty(t, view.Instances())
		requireLoad(2)
		require.NoError(t, c.Delete(w.ctx, "/services/web/a", zk.AnyVersion))
		requireLoad(2)
		stop()
		require.Empty(t, w.children("/services/web"))
	})
}

// What no retry can cure ends Run.
func TestRunEndsAtARefusal(t *testing.T) {
	bubble(t, func(w *world) {
		lead := func(context.Context, *zk.Client, *recipes.Grant) error { return errors.New("nobody leads") }
		_, err := w.Connect().Create(w.ctx, "/closed", nil, zk.Persistent, zk.WorldACL(zk.PermRead))
		require.NoError(t, err)
		require.ErrorIs(t, recipes.NewLeaderSelector(w.connectService, "/closed").Run(w.ctx, lead), zk.ErrNoAuth)
		require.ErrorContains(t, recipes.NewLeaderSelector(w.connectService, "leader").Run(w.ctx, lead), "leader")
		noServers := func(ctx context.Context) (*zk.Client, error) { return zk.Connect(ctx, zk.ClientConfig{}) }
		require.ErrorContains(t, recipes.NewLeaderSelector(noServers, "/leader").Run(w.ctx, lead), "Servers")
		in := recipes.Instance{Service: "web"}
		require.ErrorIs(t, recipes.NewRegistrar(w.connectService, "/services", in).Run(w.ctx), zk.ErrBadArguments)
		in.ID = "a"
		require.ErrorIs(t, recipes.NewRegistrar(w.connectService, "/closed", in).Run(w.ctx), zk.ErrNoAuth)
	})
}
