package recipes_test

import (
	"context"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// The answer to a release is lost. Whoever waited for the name or the item has it by
// the time that this is found out, and keeps it.
func TestReleaseSparesSuccessor(t *testing.T) {
	bubble(t, func(w *world) {
		a, b := w.Connect(), w.Connect()
		member, err := recipes.NewMembership(a, "/g").Join(w.ctx, "name", nil)
		require.NoError(t, err)
		join := background(func() (*recipes.Grant, error) { return recipes.NewMembership(b, "/g").Join(w.ctx, "name", nil) })
		require.NoError(t, recipes.NewQueue(a, "/q").Put(w.ctx, []byte("x")))
		item, err := recipes.NewQueue(a, "/q").Claim(w.ctx)
		require.NoError(t, err)
		claim := background(func() (*recipes.Item, error) { return recipes.NewQueue(b, "/q").Claim(w.ctx) })

		w.LoseReply(a)
		require.NoError(t, member.Release(w.ctx))
		w.LoseReply(a)
		require.NoError(t, item.Release(w.ctx))
		nextMember, nextItem := join.get(t), claim.get(t)
		testwait.Sleep(time.Minute)
		synctest.Wait()
		require.NoError(t, nextMember.Err())
		require.NoError(t, nextItem.Err())
	})
}

// The same, if the caller does not wait for the answer: the deletion gets through,
// and the next in line does, while nobody can tell the one who has left.
func TestReleaseGivenUpSparesSuccessor(t *testing.T) {
	bubble(t, func(w *world) {
		a, b := w.Connect(), w.Connect()
		member, err := recipes.NewMembership(a, "/g").Join(w.ctx, "name", nil)
		require.NoError(t, err)
		join := background(func() (*recipes.Grant, error) { return recipes.NewMembership(b, "/g").Join(w.ctx, "name", nil) })
		for _, id := range w.IDs() {
			w.Memory.PartitionOneWay(zktest.Host(id), w.ClientHost(a))
		}
		ctx, cancel := context.WithTimeout(w.ctx, time.Second)
		defer cancel()
		require.ErrorIs(t, member.Release(ctx), context.DeadlineExceeded)
		next := join.get(t)
		w.Heal()
		testwait.Sleep(time.Minute)
		synctest.Wait()
		require.NoError(t, a.Err())
		require.NoError(t, next.Err())
	})
}

// What a Multi is to be fenced by fails when the grant has ended, also where its
// name is another's by now.
func TestCheckWhereNamesAreUsedAgain(t *testing.T) {
	bubble(t, func(w *world) {
		a, b := w.Connect(), w.Connect()
		require.NoError(t, recipes.NewQueue(a, "/q").Put(w.ctx, []byte("x")))
		before, err := recipes.NewQueue(a, "/q").Claim(w.ctx)
		require.NoError(t, err)
		_, err = a.Multi(w.ctx, before.Check(), zk.CreateOp("/1", nil, zk.Persistent))
		require.NoError(t, err)
		require.NoError(t, before.Release(w.ctx))
		after, err := recipes.NewQueue(b, "/q").Claim(w.ctx)
		require.NoError(t, err)
		require.Equal(t, before.Path(), after.Path())
		_, err = a.Multi(w.ctx, before.Check(), zk.CreateOp("/2", nil, zk.Persistent))
		require.ErrorIs(t, err, zk.ErrNoNode)
		_, err = b.Multi(w.ctx, after.Check(), zk.CreateOp("/2", nil, zk.Persistent))
		require.NoError(t, err)
	})
}

// A member leaves and joins again, and gives an item back and claims it again, while
// its connection breaks now and then and calls are given up. When all is quiet, what
// it holds it keeps, and what it has left is gone.
func TestLeaveAndComeBack(t *testing.T) {
	for seed := range uint64(20) {
		bubble(t, func(w *world) {
			rng := rand.New(rand.NewPCG(seed, 1))
			c := w.Connect()
			m, q := recipes.NewMembership(c, "/g"), recipes.NewQueue(c, "/q")
			require.NoError(t, q.Put(w.ctx, []byte("x")))
			member := inAndOut{enter: func(ctx context.Context) (*recipes.Grant, error) { return m.Join(ctx, "name", nil) }}
			claim := inAndOut{enter: func(ctx context.Context) (*recipes.Grant, error) {
				it, err := q.TryClaim(ctx)
				if err != nil {
					return nil, err
				}
				return it.Grant, nil
			}}
			for range 12 {
				for _, id := range w.IDs() {
					if rng.IntN(2) == 0 {
						w.Memory.CutAfter(zktest.Host(id), w.ClientHost(c), int64(rng.IntN(400)))
					}
				}
				if rng.IntN(3) == 0 {
					w.CutOff(c)
				}
				ctx, cancel := context.WithTimeout(w.ctx, time.Duration(1+rng.IntN(9000))*time.Millisecond)
				if rng.IntN(2) == 0 {
					member.turn(ctx)
				} else {
					claim.turn(ctx)
				}
				cancel()
				w.Heal()
			}
			testwait.Sleep(time.Minute)
			synctest.Wait()
			if c.Err() == nil { // it may have been cut off for too long
				member.check(w, seed, "/g")
				claim.check(w, seed, "/q/claims")
			}
		})
	}
}

// inAndOut is something that is held and given back in turn.
type inAndOut struct {
	enter func(context.Context) (*recipes.Grant, error)
	held  *recipes.Grant
}

func (x *inAndOut) turn(ctx context.Context) {
	if x.held == nil {
		x.held, _ = x.enter(ctx)
		return
	}
	_ = x.held.Release(ctx) // if it fails it goes on in the background
	x.held = nil
}

func (x *inAndOut) check(w *world, seed uint64, path string) {
	if x.held == nil {
		require.Empty(w.t, w.children(path), "seed %d", seed)
		return
	}
	require.NoError(w.t, x.held.Err(), "seed %d", seed)
}

// Somebody deletes the znode of a member that has no connection, and another takes the
// name. The first one leaves, and that one stays.
func TestReleaseWithoutConnectionSparesSuccessor(t *testing.T) {
	bubble(t, func(w *world) {
		a, b := w.Connect(), w.Connect()
		member, err := recipes.NewMembership(a, "/g").Join(w.ctx, "name", nil)
		require.NoError(t, err)
		join := background(func() (*recipes.Grant, error) { return recipes.NewMembership(b, "/g").Join(w.ctx, "name", nil) })
		w.CutOff(a)
		<-a.WhileConnected().Done()
		require.NoError(t, b.Delete(w.ctx, "/g/name", zk.AnyVersion))
		next := join.get(t)
		leave := background(func() (any, error) { return nil, member.Release(w.ctx) })
		w.Heal()
		<-leave.done
		require.ErrorIs(t, leave.err, recipes.ErrLost)
		testwait.Sleep(time.Minute)
		synctest.Wait()
		require.NoError(t, next.Err())
	})
}
