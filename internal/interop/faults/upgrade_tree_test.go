package faults

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
)

// plant makes znodes of every kind below /old.
func plant(t *testing.T, cl *zk.Client) {
	t.Helper()
	ctx := t.Context()
	big := bytes.Repeat([]byte("0123456789abcdef"), 50_000)
	for _, op := range []zk.Op{
		zk.CreateOp("/old", []byte("root"), zk.Persistent),
		zk.CreateOp("/old/empty", nil, zk.Persistent),
		zk.CreateOp("/old/big", big, zk.Persistent),
		zk.CreateOp("/old/read-only", []byte("x"), zk.Persistent, zk.WorldACL(zk.PermRead), zk.DigestACL(zk.PermAll, "ann", "secret")),
		zk.CreateOp("/old/names ünd ☃", []byte{0, 0xff}, zk.Persistent),
		zk.CreateOp("/old/container", nil, zk.Container),
		zk.CreateOp("/old/container/child", nil, zk.Persistent),
		zk.CreateOp("/old/ttl", nil, zk.PersistentTTL(time.Hour)),
		zk.CreateOp("/old/s-", nil, zk.PersistentSequential),
		zk.CreateOp("/old/s-", nil, zk.PersistentSequential),
		zk.CreateOp("/old/live", []byte("of this session"), zk.Ephemeral),
		zk.SetOp("/old/empty", []byte("no more"), 0),
		zk.DeleteOp("/old/s-0000000007", 0),
	} {
		_, err := cl.Do(ctx, op)
		require.NoError(t, err, op.Path())
	}
	_, err := cl.SetACL(ctx, "/old/empty", 0, zk.WorldACL(zk.PermRead|zk.PermAdmin))
	require.NoError(t, err)
}

// planted is all that clients see of a znode.
type planted struct {
	data string
	stat zk.Stat
	acl  []zk.ACL
}

// allBelow reads a znode and all below it.
func allBelow(t *testing.T, cl *zk.Client, path string) map[string]planted {
	t.Helper()
	ctx := t.Context()
	require.NoError(t, cl.Sync(ctx, "/"))
	all := map[string]planted{}
	for paths := []string{path}; len(paths) > 0; paths = paths[1:] {
		data, stat, err := cl.Get(ctx, paths[0])
		require.NoError(t, err)
		acl, _, err := cl.ACL(ctx, paths[0])
		require.NoError(t, err)
		all[paths[0]] = planted{string(data), stat, acl}
		names, _, err := cl.Children(ctx, paths[0])
		require.NoError(t, err)
		for _, name := range names {
			paths = append(paths, zk.JoinPath(paths[0], name))
		}
	}
	require.Greater(t, len(all), 1)
	return all
}
