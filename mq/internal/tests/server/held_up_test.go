//go:build integration

package server_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func TestRemovalThatWaitsIsLogged(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		var log testlog.Buffer
		m.Start(1, 2, 3)
		client := harness.Must(m.Nodes[1].ConnectWith(m.Ctx, mq.ClientConfig{Logger: log.Logger()}))
		defer client.Close()
		m.Kill(2, 3)

		ctx, cancel := context.WithTimeout(m.Ctx, 40*time.Second)
		defer cancel()
		require.Error(m, client.RemoveNode(ctx, 3))
		require.Regexp(m, "RemoveNode waits.*cure=", log.String())
	})
}

func TestNodeWhoseLeaderCommitsNothingSaysSo(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		var log testlog.Buffer
		startAlone(m)
		m.Config.Logger = log.Logger()
		m.Disks[1].Hang() // the cluster can write nothing
		defer m.Disks[1].Resume()

		_, err := m.Try(20*time.Second, 2, vfs.NewMem(), "a", "b")
		require.Error(m, err)
		require.Regexp(m, "server 1 is elected but commits nothing.*cure=", log.String())
	})
}

func TestNodeThatWaitsToBecomeAMemberSaysSo(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		var log testlog.Buffer
		var overloaded atomic.Bool
		m.Config.Logger = log.Logger()
		first := m.Config
		first.ID = 1
		first.Hosts = []string{"a"}
		first.FS = vfs.Inject(m.Disks[1], func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && overloaded.Load() {
				testwait.Sleep(4 * time.Second)
			}
			return nil
		})
		m.Nodes[1] = harness.Must(mq.StartNode(m.Ctx, first))

		overloaded.Store(true)
		time.AfterFunc(20*time.Second, func() { overloaded.Store(false) })
		m.Nodes[2] = harness.Must(m.Try(time.Minute, 2, m.Disks[2], "a", "b"))
		require.Regexp(m, "waits to become a member.*node=2.*cure=", log.String())
	})
}
