//go:build integration && unix

package daemon_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/zk"
)

// Two of three servers have lost their disks for good. The third logs what to do, and after that the three form an
// ensemble with its data.
func TestSurvivor(t *testing.T) {
	t.Parallel()
	files := writeEnsemble(t, 3)
	servers := make([]*process, 3)
	start := func() {
		for i, f := range files {
			servers[i] = startProcess(t, "zk", "-config", f)
		}
	}
	connect := func(i int) *zk.Client {
		var addrs []string
		for _, p := range servers {
			addrs = append(addrs, p.ready(t)...)
		}
		c, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: addrs[i : i+1]})
		require.NoError(t, err)
		return c
	}
	start()
	c := connect(0) // so that the survivor is not one that lags
	_, err := c.Create(t.Context(), "/kept", nil, zk.Persistent)
	require.NoError(t, err)
	require.NoError(t, c.Close())
	for i, p := range servers {
		require.Zero(t, p.end(t, syscall.SIGTERM), p.log)
		if i > 0 {
			require.NoError(t, os.RemoveAll(filepath.Join(filepath.Dir(files[i]), "vivarium")))
		}
	}

	start()
	require.Eventually(t, func() bool { return strings.Contains(servers[0].log.String(), "vivarium zk -survivor") }, time.Minute, time.Millisecond, "%s", servers[0].log)
	var out, errs bytes.Buffer
	require.Equal(t, 1, command.Run(t.Context(), []string{"zk", "-config", files[0], "-survivor"}, &out, &errs), "it runs")
	require.Zero(t, servers[0].end(t, syscall.SIGTERM))
	require.Zero(t, command.Run(t.Context(), []string{"zk", "-config", files[0], "-survivor"}, &out, &errs), "%s", &errs)
	require.Contains(t, out.String(), "recovered zxid=0x")
	servers[0] = startProcess(t, "zk", "-config", files[0])
	c = connect(1)
	_, err = c.Exists(t.Context(), "/kept")
	require.NoError(t, err)
	require.NoError(t, c.Close())
	for _, p := range servers {
		require.Zero(t, p.end(t, syscall.SIGTERM), p.log)
	}
}
