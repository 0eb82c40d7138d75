//go:build integration

package server_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// joinFlock is an ensemble whose servers start with the join secret that secrets has for them at that moment.
type joinFlock struct {
	*flock
	secrets map[int64]string
}

func newJoinFlock(t *testing.T, withTLS bool) *joinFlock {
	f, a := &joinFlock{secrets: map[int64]string{}}, newAuthority(t)
	f.flock = newFlock(t, func(cfg *servercfg.Config) {
		cfg.PeerJoinSecret = []byte(f.secrets[cfg.ID])
		host, _, _ := net.SplitHostPort(cfg.Clients[0].Address)
		if withTLS {
			cfg.PeerTLS = a.config(host)
		}
	})
	for id := int64(1); id <= 3; id++ {
		f.start(id, true, specs(1, 2, 3)...)
	}
	f.ready(1, 2, 3)
	return f
}

func (f *joinFlock) restart(id int64, secret string) {
	if s := f.servers[id]; s != nil {
		require.NoError(f.t, s.Close())
	}
	f.secrets[id] = secret
	f.start(id, false, specs(1, 2, 3, 4)[:max(id, 3)]...)
	time.Sleep(time.Second) // virtual: all links are made
}

func (f *joinFlock) refused(id int64) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 3*time.Second)
	defer cancel()
	require.Error(f.t, f.servers[id].Ready(ctx))
}

func TestJoinSecret(t *testing.T) {
	for name, withTLS := range map[string]bool{"tls": true, "plain": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newJoinFlock(t, withTLS)
				f.restart(1, "right")
				f.restart(2, "right")
				f.restart(2, "") // a step back, while the secret is introduced
				f.ready(1, 2, 3)
				f.restart(2, "right")
				f.restart(3, "right")
				f.ready(1, 2, 3)
				for _, secret := range []string{"", "wrong"} {
					f.restart(4, secret)
					f.refused(4)
				}
				f.restart(4, "right")
				f.ready(4)

				// Only a certificate tells a member without the secret from a client that claims the member's id.
				f.restart(3, "")
				if withTLS {
					f.ready(3)
				} else {
					f.refused(3)
				}
			})
		})
	}
}

func TestEnsembleWithLoginsAdmitsNoServerWithoutASecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &joinFlock{secrets: map[int64]string{}}
		f.flock = newFlock(t, func(cfg *servercfg.Config) {
			cfg.PeerJoinSecret = []byte(f.secrets[cfg.ID])
			if cfg.ID <= 3 {
				cfg.RequireAuth = []string{servercfg.SchemeSASL}
				cfg.SASLUsers = map[string]string{"app": "sesame"}
			}
		})
		for id := int64(1); id <= 3; id++ {
			f.start(id, true, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
		for _, secret := range []string{"", "made up"} {
			f.restart(4, secret)
			f.refused(4)
		}

		for id := int64(1); id <= 4; id++ {
			f.restart(id, "right")
		}
		f.ready(1, 2, 3, 4)
	})
}

func TestMayWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		asked := map[string]zk.Perm{}
		owner := zk.DigestACL(0, "owner", "o").ID
		ens, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Servers: 1, Server: zk.Config{
			SuperDigest: zk.DigestACL(0, "super", "s").ID.ID,
			MayWrite: func(who []zk.ID, perm zk.Perm, path string) bool {
				asked[path] |= perm
				return path != "/kept" || (len(who) > 0 && who[len(who)-1] == owner)
			},
		}})
		require.NoError(t, err)
		defer ens.Close()
		for _, auth := range []zk.Auth{zk.DigestAuth("owner", "o"), zk.DigestAuth("super", "s")} {
			c, err := ens.Connect(t.Context())
			require.NoError(t, err)
			defer c.Close()
			ctx := t.Context()
			for _, op := range []zk.Op{zk.CreateOp("/kept", nil, zk.Container), zk.SetOp("/kept", nil, -1), zk.DeleteOp("/kept", -1)} {
				_, err = c.Do(ctx, op)
				require.ErrorIs(t, err, zk.ErrNoAuth)
				_, err = c.Multi(ctx, zk.CreateOp("/other", nil, zk.Persistent), op)
				require.ErrorIs(t, err, zk.ErrNoAuth)
			}
			_, err = c.SetACL(ctx, "/kept", -1, zk.WorldACL(zk.PermAll))
			require.ErrorIs(t, err, zk.ErrNoAuth)
			_, err = c.Exists(ctx, "/other")
			require.ErrorIs(t, err, zk.ErrNoNode)
			require.NoError(t, c.AddAuth(ctx, auth))
			_, err = c.Multi(ctx, zk.CreateOp("/kept", nil, zk.Persistent), zk.DeleteOp("/kept", -1))
			require.NoError(t, err)
		}
		require.Equal(t, map[string]zk.Perm{"/kept": zk.PermAll &^ zk.PermRead, "/other": zk.PermCreate}, asked)
	})
}
