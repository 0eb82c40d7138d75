package zk_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

func TestPutCreatesOrSets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t)
		ctx := t.Context()
		c := e.ConnectConfig(zk.ClientConfig{Chroot: "/missing/root"})
		acl := zk.WorldACL(zk.PermAll &^ zk.PermDelete)
		e.Inject(zktest.Create, zktest.Fault{Skip: 1, LoseResponse: true}) // of a parent
		for version, value := range []string{"created", "set"} {
			require.NoError(t, c.Put(ctx, "/a/b", []byte(value), acl))
			data, stat, err := c.Get(ctx, "/a/b")
			require.NoError(t, err)
			require.Equal(t, value, string(data))
			require.EqualValues(t, version, stat.Version, "the znode was never empty")
		}
		require.ErrorIs(t, c.Delete(ctx, "/a/b", zk.AnyVersion), zk.ErrNoAuth, "the parent has the ACL")
		require.ErrorIs(t, c.Put(ctx, "a", nil), zk.ErrBadArguments)
		require.ErrorIs(t, c.Update(ctx, "/a", nil), zk.ErrBadArguments)

		require.NoError(t, e.ConnectConfig(zk.ClientConfig{Chroot: "/other/root"}).Put(ctx, "/", []byte("x")))
		e.WaitData("/other/root", "x")
	})
}

func TestPutAndUpdateRepeatNoLostWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		ctx := t.Context()
		c := e.Connect()
		for path, write := range map[string]func() error{
			"/put":    func() error { return c.Put(ctx, "/put", nil) },
			"/update": func() error { return c.Update(ctx, "/update", func([]byte) ([]byte, error) { return nil, nil }) },
		} {
			for version, op := range []zktest.Op{zktest.Create, zktest.Set} {
				e.Inject(op, zktest.Fault{LoseResponse: true})
				require.ErrorIs(t, write(), zk.ErrConnectionLoss)
				stat, err := c.Exists(ctx, path)
				require.NoError(t, err)
				require.EqualValues(t, version, stat.Version)
			}
		}
	})
}

func TestUpdateRepeatsOnlyAfterAChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t)
		ctx := t.Context()
		c := e.Connect()
		meanwhile := []func() error{
			func() error { return c.Put(ctx, "/a", nil) },
			func() error { return c.Put(ctx, "/a", []byte("set")) },
			func() error { return c.Delete(ctx, "/a", zk.AnyVersion) },
			func() error {
				return errors.Join(c.Put(ctx, "/a", []byte("new")), errors.New("a refusal of stale data"))
			},
			func() error { return nil },
		}
		var seen [][]byte
		require.NoError(t, c.Update(ctx, "/a", func(old []byte) ([]byte, error) {
			seen = append(seen, old)
			return []byte("done"), meanwhile[len(seen)-1]()
		}))
		require.Equal(t, [][]byte{nil, {}, []byte("set"), nil, []byte("new")}, seen)

		calls := 0
		err := c.Update(ctx, "/a", func([]byte) ([]byte, error) {
			calls++
			return nil, zk.ErrBadVersion
		})
		require.ErrorIs(t, err, zk.ErrBadVersion)
		require.Equal(t, 1, calls)
		e.WaitData("/a", "done")
	})
}

func TestBurstOfUpdatesTakesFewWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const calls = 200
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		e.SlowDisk(1, time.Millisecond)
		c := e.Connect()
		require.NoError(t, c.Put(t.Context(), "/n", nil))
		before := c.LastZxid()
		errs := make(chan error, calls)
		for range calls {
			go func() {
				errs <- c.Update(t.Context(), "/n", func(old []byte) ([]byte, error) { return append(old, 'x'), nil })
			}()
		}
		for range calls {
			require.NoError(t, <-errs)
		}
		require.Less(t, c.LastZxid()-before, int64(15*calls))
		e.WaitData("/n", strings.Repeat("x", calls))
	})
}

func TestPauseOfUpdateIsShortAndEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := zktest.Start(t, zk.EnsembleConfig{Servers: 1}).Connect()
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		began := time.Now()
		last := began
		err := c.Update(ctx, "/n", func([]byte) ([]byte, error) {
			require.LessOrEqual(t, time.Since(last), 250*time.Millisecond)
			last = time.Now()
			return nil, c.Put(t.Context(), "/n", nil) // causes a conflict
		})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NotErrorIs(t, err, zk.ErrConnectionLoss)
		require.Equal(t, 10*time.Second, time.Since(began))
	})
}
