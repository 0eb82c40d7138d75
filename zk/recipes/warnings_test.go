package recipes_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

func TestRegistrarSaysThatItsIDIsHeld(t *testing.T) {
	log := testlog.Default(t)
	bubble(t, func(w *world) {
		in := recipes.Instance{Service: "web", ID: "a"}
		holder := w.Connect()
		_, err := recipes.NewRegistry(holder, "/services").Register(w.ctx, in)
		require.NoError(t, err)

		defer w.service(recipes.NewRegistrar(w.connectService, "/services", in).Run)()
		testwait.Sleep(10 * time.Second)
		require.Regexp(t, fmt.Sprintf("^.*/services/web/a session=%#x.*own id.*\n$", uint64(holder.SessionID())), log.Take())

		require.NoError(t, holder.Close())
		testwait.Sleep(time.Minute)
		require.Empty(t, log.String())
	})
}

func TestStalePicksAreLogged(t *testing.T) {
	log := testlog.Default(t)
	bubble(t, func(w *world) {
		_, err := recipes.NewRegistry(w.Connect(), "/services").Register(w.ctx, recipes.Instance{Service: "web", ID: "a"})
		require.NoError(t, err)
		c, err := w.connectService(w.ctx)
		require.NoError(t, err)
		defer c.Close()
		view, err := recipes.NewRegistry(c, "/services").Service(w.ctx, "web")
		require.NoError(t, err)
		defer view.Close()

		pickFor := func(seconds int) {
			for range seconds {
				testwait.Sleep(time.Second)
				_, err := view.Pick()
				require.NoError(t, err)
			}
		}
		pickFor(10)
		require.Empty(t, log.String())

		w.cutServiceOff()
		pickFor(10)
		require.Regexp(t, "is stale.*/services/web.*majority", log.Take())

		w.outage()
		for range 60 {
			testwait.Sleep(time.Second)
			require.Len(t, view.Instances(), 1)
		}
		require.Equal(t, 1, log.Count("is stale"))
		require.Regexp(t, "is stale.*expired.*RunSessions", log.Take())
	})
}

func TestLongWaitIsLoggedForALockButNoElection(t *testing.T) {
	bubble(t, func(w *world) {
		var log testlog.Buffer
		for range 2 {
			c := w.ConnectConfig(zk.ClientConfig{Logger: log.Logger()})
			background(func() (*recipes.Grant, error) { return recipes.NewMutex(c, "/lock").Lock(w.ctx) })
			background(func() (*recipes.Grant, error) { return recipes.NewElection(c, "/election").Campaign(w.ctx) })
		}

		testwait.Sleep(50 * time.Second)
		require.Zero(t, log.Count("WARN"))
		testwait.Sleep(80 * time.Second)
		require.Equal(t, 1, log.Count("WARN"))
		require.Contains(t, log.String(), "path=/lock")
	})
}

func TestExpiryBlamesNoMajority(t *testing.T) {
	log := testlog.Default(t)
	bubble(t, func(w *world) {
		defer w.service(recipes.NewRegistrar(w.connectService, "/s", recipes.Instance{Service: "web", ID: "a"}).Run)()
		w.WaitChildren("/s/web", 1)
		stat, err := w.Connect().Exists(w.ctx, "/s/web/a")
		require.NoError(w.t, err)
		w.ExpireSession(stat.EphemeralOwner)
		w.WaitChildren("/s/web", 1)
		require.Contains(w.t, log.String(), "the session has expired")
		require.NotContains(w.t, log.Take(), "majority")
	})
}

func TestGrantThatOutlastsItsContextIsLogged(t *testing.T) {
	for _, goesOn := range []bool{false, true} {
		bubble(t, func(w *world) {
			var log testlog.Buffer
			c := w.ConnectConfig(zk.ClientConfig{Logger: log.Logger()})
			g, err := recipes.NewElection(c, "/leader").Campaign(w.ctx)
			require.NoError(t, err)
			leading, cancel := g.Context(w.ctx)
			defer cancel()
			w.Reset(c)
			<-leading.Done()
			require.NoError(t, g.Confirm(w.ctx))
			if goesOn {
				_, cancel := g.Context(w.ctx)
				defer cancel()
			}

			testwait.Sleep(time.Hour)
			require.Equal(t, !goesOn, log.Count("a grant is still held") == 1)
		})
	}
}

func TestLeaderThatReturnsAtOnceIsLogged(t *testing.T) {
	log := testlog.Default(t)
	for term, warnings := range map[time.Duration]int{0: 1, time.Second: 0} {
		bubble(t, func(w *world) {
			selector := recipes.NewLeaderSelector(w.connectService, "/leader")
			defer w.service(func(ctx context.Context) error {
				return selector.Run(ctx, func(ctx context.Context, _ *zk.Client, _ *recipes.Grant) error {
					_ = retry.Sleep(ctx, term)
					return nil
				})
			})()
			testwait.Sleep(5 * time.Minute)
			require.Equal(t, warnings, strings.Count(log.Take(), "keeps returning at once"))
		})
	}
}
