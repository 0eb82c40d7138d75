//go:build integration

package zkcli

import (
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/zk"
)

// breaking returns the address of a proxy that drops each connection after forwarding that many bytes to server.
func breaking(t *testing.T, server string, bytes int64) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			from, err := l.Accept()
			if err != nil {
				return
			}
			to, err := net.Dial("tcp", server)
			if err != nil {
				t.Error(err)
				return
			}
			go func() { _, _ = io.Copy(from, to) }()
			go func() {
				_, _ = io.CopyN(to, from, bytes)
				from.Close()
				to.Close()
			}()
		}
	}()
	return l.Addr().String()
}

// A recursive command has no deadline, continues after a lost connection, and prints in zkCli's order.
func TestCLIWalks(t *testing.T) {
	addr := startAlone(t)
	c, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: []string{addr}})
	require.NoError(t, err)
	defer c.Close()
	require.NoError(t, c.EnsurePath(t.Context(), "/tree"))
	var level, below []string
	for i := range 1500 { // more than a chunk
		level = append(level, fmt.Sprintf("/tree/%04d", i))
		for j := range i % 3 {
			below = append(below, fmt.Sprintf("/tree/%04d/%d", i, j))
		}
	}
	all := slices.Concat([]string{"/tree"}, level, below)
	for _, p := range all[1:] {
		c.Go(t.Context(), zk.CreateOp(p, nil, zk.Persistent), nil)
	}
	require.NoError(t, c.Sync(t.Context(), "/"))

	way := breaking(t, addr, 40_000)
	command := func(args ...string) string {
		var out, errs testlog.Buffer
		require.NoError(t, runCLI(t.Context(), append([]string{"-server", way, "-timeout", "60000"}, args...), nil, &out, &errs), errs.String())
		_, after, found := strings.Cut(out.String(), "state:SyncConnected type:None path:null zxid: -1\n")
		require.True(t, found)
		require.Contains(t, after, "state:Disconnected", "it was to break")
		return after
	}
	var printed []string
	for line := range strings.Lines(command("ls", "-R", "/tree")) {
		if strings.HasPrefix(line, "/") {
			printed = append(printed, strings.TrimSpace(line))
		}
	}
	require.Equal(t, all, printed)
	command("setAcl", "-R", "/tree", "world:anyone:cdra")
	for _, p := range []string{"/tree", level[1499], below[1498]} {
		acl, _, err := c.ACL(t.Context(), p)
		require.NoError(t, err)
		require.Equal(t, []zk.ACL{zk.WorldACL(zk.PermAll &^ zk.PermWrite)}, acl)
	}
	command("deleteall", "/tree")
	_, err = c.Exists(t.Context(), "/tree")
	require.ErrorIs(t, err, zk.ErrNoNode)

	sh := &shell{ctx: t.Context(), timeout: time.Hour}
	for name, opts := range map[string]map[string]string{"deleteall": nil, "ls": {"R": ""}} {
		ctx, end := sh.commandContext(isRecursive(name, opts))
		_, limited := ctx.Deadline()
		require.False(t, limited, name)
		end()
	}
}

// The first znode that refuses is named, and ends the walk.
func TestCLIWalkRefused(t *testing.T) {
	addr := startAlone(t)
	c, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: []string{addr}})
	require.NoError(t, err)
	defer c.Close()
	require.NoError(t, c.EnsurePath(t.Context(), "/tree/a/b"))
	_, err = c.SetACL(t.Context(), "/tree/a", zk.AnyVersion, zk.WorldACL(zk.PermCreate))
	require.NoError(t, err)
	for _, args := range [][]string{{"ls", "-R", "/tree"}, {"setAcl", "-R", "/tree", "world:anyone:r"}, {"deleteall", "/tree"}} {
		var out, errs testlog.Buffer
		require.ErrorIs(t, runCLI(t.Context(), append([]string{"-server", addr}, args...), nil, &out, &errs), errCommand)
		require.Contains(t, errs.String(), "Insufficient permission : /tree/a", args)
	}
}
