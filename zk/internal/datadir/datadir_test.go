package datadir

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/snapshot"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

func TestRestoreAndRecoverFoundNewEnsembles(t *testing.T) {
	cfg := servercfg.Config{ID: 1, Servers: []membership.ServerSpec{{ID: 1, Peer: "127.0.0.1:1"}}, FS: vfs.NewMem(), DataDir: "d"}
	cfg, err := cfg.WithDefaults()
	require.NoError(t, err)
	storedID := func() identity.EnsembleID {
		stored, _, err := readState(&cfg)
		require.NoError(t, err)
		require.Equal(t, []byte("secret"), stored.Property(identity.SecretProperty))
		return identity.OfTree(stored).ID
	}

	original := tree.New(tree.Config{})
	txn := tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: identity.SecretProperty, Value: []byte("secret")}
	original.Apply(1<<32+1, &txn, new(tree.Result))
	original.Publish(original.Applied())
	var saved bytes.Buffer
	require.NoError(t, snapshot.Take(original, nil, nil).Stream(&saved))

	_, err = Restore(cfg, bytes.NewReader(saved.Bytes()))
	require.NoError(t, err)
	restored := storedID()
	require.NotEqual(t, identity.OfTree(original).ID, restored)

	_, err = Restore(cfg, &saved)
	require.ErrorContains(t, err, "not empty")

	_, err = Recover(cfg)
	require.NoError(t, err)
	require.NotEqual(t, restored, storedID())
}
