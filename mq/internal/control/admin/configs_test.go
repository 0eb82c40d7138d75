//go:build integration

package admin

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

const (
	adminHost = "admin"
	roundTrip = 20 * time.Millisecond
	lockKey   = "share.record.lock.duration.ms"
)

// distantAdmin is an admin that is a roundTrip away from ZooKeeper, where the group "billing" has a configuration.
type distantAdmin struct {
	*Admin
	t        *testing.T
	ensemble *zktest.Ensemble
}

func withDistantAdmin(t *testing.T, test func(*distantAdmin)) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		cfg := e.ClientConfig()
		cfg.Network = e.Memory.Host(adminHost)
		a := &distantAdmin{Admin: newAdminWith(t, cfg), t: t, ensemble: e}
		e.Memory.Delay(adminHost, zktest.Host(1), roundTrip/2)
		a.setLock("billing", "20000", func() {})
		test(a)
	})
}

// setLock changes a group's configuration. It calls beforeWrite between its first read of the znode and its write.
func (a *distantAdmin) setLock(group, value string, beforeWrite func()) {
	node := configZnodeOf(backend.Resource{Type: kmsg.ConfigResourceTypeGroupConfig, Name: group})
	first := true
	out := a.alterZnode(a.t.Context(), node, false, func(map[string]string) (map[string]string, backend.Outcome) {
		if first {
			first = false
			beforeWrite()
		}
		return map[string]string{lockKey: value}, backend.Outcome{}
	})
	require.Zero(a.t, out)
}

func TestChangeThatIsOverwrittenAtOnceReturnsAtOnce(t *testing.T) {
	withDistantAdmin(t, func(a *distantAdmin) {
		near := a.ensemble.Connect()
		overwrite := func() {
			data := zklayout.EncodeConfig(map[string]string{lockKey: "22000"})
			_, _ = near.Set(a.t.Context(), zklayout.GroupConfigPath("billing"), data, zk.AnyVersion)
		}
		began := time.Now()
		a.setLock("billing", "21000", func() { time.AfterFunc(roundTrip, overwrite) })
		require.LessOrEqual(a.t, time.Since(began), 5*roundTrip)
		require.Equal(a.t, "22000", a.Image().GroupConfig("billing")[lockKey])
	})
}

func TestChangeWhoseResponseIsLostShowsInTheImage(t *testing.T) {
	withDistantAdmin(t, func(a *distantAdmin) {
		a.setLock("billing", "21000", func() { a.ensemble.Memory.CutAfter(zktest.Host(1), adminHost, 1) })
		require.Equal(a.t, "21000", a.Image().GroupConfig("billing")[lockKey])
	})
}

// After a reconnection the session reads all znodes again. A receiver of a known queue must not wait for that.
func TestUnchangedConfigurationAwaitsNoScan(t *testing.T) {
	withDistantAdmin(t, func(a *distantAdmin) {
		near := a.ensemble.Connect()
		for i := range 300 {
			data := zklayout.EncodeConfig(map[string]string{lockKey: "20000"})
			_, err := near.Create(a.t.Context(), zklayout.GroupConfigPath(fmt.Sprint("q", i)), data, zk.Persistent)
			require.NoError(a.t, err)
		}
		testwait.Sleep(time.Second)
		a.ensemble.Memory.Reset(adminHost, zktest.Host(1))
		testwait.Sleep(time.Millisecond)
		require.NoError(a.t, a.view.Session().ZK.Sync(a.t.Context(), "/"))

		began := time.Now()
		a.AwaitGroupConfig(a.t.Context(), "billing")
		require.LessOrEqual(a.t, time.Since(began), 2*roundTrip)
	})
}
