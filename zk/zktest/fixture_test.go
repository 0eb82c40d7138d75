package zktest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

func TestFixturesAreVisibleOnEveryServer(t *testing.T) {
	for range 5 { // the fixtures' own client chooses its server at random
		synctest.Test(t, func(t *testing.T) {
			e := zktest.Start(t)
			late := e.Leader()%3 + 1
			reader, writer := e.ConnectTo(late), e.ConnectTo(e.Leader())
			e.Memory.Delay(zktest.Host(late), zktest.Host(e.Leader()), 20*time.Millisecond)
			ctx := t.Context()
			requireData := func(path, want string) {
				data, _, err := reader.Get(ctx, path)
				require.NoError(t, err)
				require.Equal(t, want, string(data))
			}
			requireGone := func(path string) {
				_, err := reader.Exists(ctx, path)
				require.ErrorIs(t, err, zk.ErrNoNode)
			}

			e.Put("/config", "blue")
			requireData("/config", "blue")

			_, err := writer.Set(ctx, "/config", []byte("green"), zk.AnyVersion)
			require.NoError(t, err)
			e.WaitData("/config", "green")
			requireData("/config", "green")

			_, err = writer.Create(ctx, "/config/child", []byte("red"), zk.Persistent)
			require.NoError(t, err)
			e.WaitChildren("/config", 1)
			requireData("/config/child", "red")

			require.NoError(t, writer.Delete(ctx, "/config/child", zk.AnyVersion))
			e.WaitGone("/config/child")
			requireGone("/config/child")

			for _, expire := range []func(*zk.Client){e.Expire, func(c *zk.Client) { e.ExpireSession(c.SessionID()) }} {
				owner := e.ConnectTo(e.Leader())
				_, err = owner.Create(ctx, "/owner", nil, zk.Ephemeral)
				require.NoError(t, err)
				e.WaitData("/owner", "")
				expire(owner)
				requireGone("/owner")
			}
		})
	}
}

func TestFixturesDoNotWaitForAServerThatCannotFollow(t *testing.T) {
	for name, fault := range map[string]func(e *zktest.Ensemble, id int64){
		"killed":    (*zktest.Ensemble).Kill,
		"isolated":  func(e *zktest.Ensemble, id int64) { e.Isolate(id) },
		"hung disk": (*zktest.Ensemble).HangDisk,
		"full disk": (*zktest.Ensemble).FillDisk,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := zktest.Start(t, zk.EnsembleConfig{Server: zk.Config{SyncLimit: 2000}}) // beyond the Patience
				follower := e.Leader()%3 + 1
				e.Partition("zktest", zktest.Host(follower)) // keeps the fixtures' client away from it
				e.Put("/config", "blue")
				fault(e, follower)

				began := time.Now()
				e.Put("/config", "green")
				e.WaitData("/config", "green")
				require.Less(t, time.Since(began), 5*time.Second) // a server steps aside 2 s after its disk has hung
				e.Heal()
			})
		})
	}
}

func TestWaitAfterAnElectionWithoutWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t)
		e.Put("/config", "blue")
		old := e.Leader()
		e.Kill(old)
		e.WaitLeader(old)
		e.Restart(old)
		e.WaitData("/config", "blue")
		data, _, err := e.ConnectTo(old).Get(t.Context(), "/config")
		require.NoError(t, err)
		require.Equal(t, "blue", string(data))
	})
}
