//go:build integration

package backuphost

import (
	"context"
	"io"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata/metadatatest"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backupwire"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicahost"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// fixture is the backup of a broker that has a session, and no replicas.
type fixture struct {
	*metadatatest.Cluster
	t               *testing.T
	session         zksession.Session
	backup          backend.Backup
	held, leaseOver bool
}

func (f *fixture) Session() *zksession.Session { return &f.session }

func (f *fixture) All() []*replicahost.Replica { return nil }

func (f *fixture) HoldAppends(time.Duration) func() bool {
	f.held = true
	return func() bool {
		f.held = false
		return !f.leaseOver
	}
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{Cluster: metadatatest.New(t, 1), t: t}
	f.session.ZK = zktest.Start(t, zk.EnsembleConfig{Servers: 1}).Connect()
	f.backup = New(t.Context(), new(brokercfg.Config{BrokerID: 1}.WithDefaults()), f, f, true)
	return f
}

// serve sends a request, checks the response's code, and returns its body.
func (f *fixture) serve(op backupwire.Op, want kerr.Code) string {
	f.t.Helper()
	var resp backupwire.Response
	require.NoError(f.t, resp.ReadFrom(f.backup.Serve(nil, &backupwire.Args{Op: op, KeepMillis: 1000})))
	require.Equal(f.t, want, resp.Code, "%s", resp.Body)
	return string(resp.Body)
}

func TestStepsComeOnceAndInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.AddTopic("t", 1, 1)
		require.Contains(t, f.serve(backupwire.Hold, kerr.BrokerNotAvailable), "out of order")
		require.Contains(t, f.serve(backupwire.Begin, kerr.None), `"missing":"t-0"`)
		f.serve(backupwire.Hold, kerr.None)
		require.True(t, f.held)

		require.Contains(t, f.serve(backupwire.Cut, kerr.None), "its leader does not serve it")
		require.Contains(t, f.serve(backupwire.Hold, kerr.BrokerNotAvailable), "out of order")
		require.False(t, f.held)
	})
}

func TestCutFailsAfterItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.serve(backupwire.Begin, kerr.None)
		f.serve(backupwire.Hold, kerr.None)
		f.leaseOver = true
		require.Contains(t, f.serve(backupwire.Cut, kerr.BrokerNotAvailable), "did not all respond")
	})
}

func TestHungClientLosesItsBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.serve(backupwire.Begin, kerr.None)
		f.serve(backupwire.Hold, kerr.None)
		f.backup.Run()
		require.False(t, f.held)
		require.Contains(t, f.serve(backupwire.Cut, kerr.PolicyViolation), "KeepMax")
	})
}

// beginWithPrivateZnode begins the backup of a client without privileges. The snapshot has this zxid, and a znode that
// the client may not read. The returned channel gets an element when the snapshot's writer ends.
func (f *fixture) beginWithPrivateZnode(zxid int64) <-chan struct{} {
	ended := make(chan struct{}, 1)
	cfg := brokercfg.Config{BrokerID: 1}.WithDefaults()
	cfg.BackUpZnodes = func(_ context.Context, w io.Writer) error {
		out := backupfile.NewWriter(w)
		_ = backupfile.JSON(out, backupfile.KindHeader, &backupfile.Header{Zxid: zxid}) // Close reports any error
		_ = out.Znode(&backupfile.Znode{Path: "/", ACL: []backupfile.ACL{{Scheme: "sasl", ID: "admin"}}})
		_, err := out.Close()
		ended <- struct{}{}
		return err
	}
	f.backup = New(f.t.Context(), &cfg, f, f, false)
	f.serve(backupwire.Begin, kerr.None)
	return ended
}

func TestStaleSnapshotIsFreed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		ended := f.beginWithPrivateZnode(-1)
		require.Contains(t, f.serve(backupwire.Snapshot, kerr.BrokerNotAvailable), "lags behind")
		synctest.Wait()
		require.Len(t, ended, 1)
	})
}

func TestRefusedSnapshotIsFreed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		ended := f.beginWithPrivateZnode(math.MaxInt64)
		f.serve(backupwire.Snapshot, kerr.None)
		f.serve(backupwire.Znodes, kerr.ClusterAuthorizationFailed)
		synctest.Wait()
		require.Len(t, ended, 1)
	})
}
