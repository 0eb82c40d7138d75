package zk_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testsecret"
	"github.com/vivarium-go/vivarium/zk"
)

// threeHosts is an ensemble on a network in memory. This machine's host name is none of its hosts.
type threeHosts struct {
	dir, secretFile string
	cfg             zk.ClientConfig
}

func newThreeHosts(t *testing.T) threeHosts {
	cfg := zk.ClientConfig{Network: zk.NewMemoryNetwork(), Logger: new(testlog.Buffer).Logger()}
	return threeHosts{t.TempDir(), testsecret.File(t, secret.New()), cfg}
}

func (h threeHosts) address(dir, options string) string {
	return fmt.Sprintf("node:%s?hosts=a.test,b.test,c.test&secret-file=%s&network=custom%s", filepath.Join(h.dir, dir), h.secretFile, options)
}

func (h threeHosts) openAll(t *testing.T) []*zk.Connector {
	return openAll(t, h.cfg, h.address("1", "&id=1"), h.address("2", "&id=2"), h.address("3", "&id=3"))
}

func TestOpenOnAnUnlistedHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newThreeHosts(t)
		require.NoError(t, sessionFrom(t, h.openAll(t)[0]).EnsurePath(t.Context(), "/kept"))
		_, err := zk.OpenWith(t.Context(), h.address("4", ""), h.cfg)
		require.ErrorContains(t, err, "add unlisted=client to the address, or open zk://")
		_, err = zk.OpenWith(t.Context(), h.address("3", "&unlisted=client"), h.cfg)
		require.ErrorContains(t, err, "has the data of a node")

		fourth := openAll(t, h.cfg, h.address("4", "&unlisted=client"))[0]
		require.Nil(t, fourth.Server())
		_, err = sessionFrom(t, fourth).Create(t.Context(), "/kept", nil, zk.Persistent)
		require.ErrorIs(t, err, zk.ErrNodeExists)
	})
}

func TestOpenRefusesASecondGrowthBesideOldDirectories(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newThreeHosts(t)
		first, snapshot := filepath.Join(h.dir, "1"), filepath.Join(h.dir, "snapshot")
		createAlone := func(path string) error {
			c := openAll(t, zk.ClientConfig{}, "file:"+first)[0]
			defer c.Close()
			_, err := sessionFrom(t, c).Create(t.Context(), path, nil, zk.Persistent)
			return err
		}
		require.NoError(t, createAlone("/old"))
		require.NoError(t, os.CopyFS(snapshot, os.DirFS(first)))
		members := h.openAll(t)
		require.NoError(t, sessionFrom(t, members[1]).EnsurePath(t.Context(), "/undone"))
		require.NoError(t, members[0].Close())

		require.NoError(t, os.RemoveAll(first))
		require.NoError(t, os.Rename(snapshot, first))
		require.NoError(t, createAlone("/new"))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := zk.OpenWith(ctx, h.address("1", "&id=1"), h.cfg)
		require.ErrorContains(t, err, "have forked")
		require.NoError(t, ctx.Err(), "the start has waited instead")
		require.ErrorIs(t, createAlone("/new"), zk.ErrNodeExists)
	})
}
