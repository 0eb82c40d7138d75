package security

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// memoryConn is a raw connection to a server in memory.
func memoryConn(t *testing.T, e *zktest.Ensemble, host string) *harness.RawConn {
	t.Helper()
	nc, err := e.Memory.Host(host).DialContext(t.Context(), "tcp", e.Addrs()[0])
	require.NoError(t, err)
	t.Cleanup(func() { nc.Close() })
	return &harness.RawConn{Conn: nc}
}

// trickle sends a byte a second until the connection ends, and says how long that took.
func trickle(c net.Conn, first []byte) time.Duration {
	begun := time.Now()
	c.Write(first)
	for time.Since(begun) < 5*time.Minute {
		c.SetReadDeadline(time.Now().Add(time.Second))
		if _, err := c.Read(make([]byte, 100)); errors.Is(err, io.EOF) {
			break
		}
		if _, err := c.Write([]byte{0}); err != nil {
			break
		}
	}
	return time.Since(begun)
}

// TestSlowFrames sends a byte now and then: a hello has ten seconds in all, and
// bytes of a request that never ends keep no session alive (S9).
func TestSlowFrames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		require.LessOrEqual(t, trickle(memoryConn(t, e, "slow"), harness.Packer{}.I32(60_000)), 15*time.Second)
		c := memoryConn(t, e, "slow")
		c.Hello(t)
		require.LessOrEqual(t, trickle(c, harness.Packer{}.I32(900_000).I32(1).I32(5)), 15*time.Second)
		require.NoError(t, e.Close())
	})
}

// TestConnectionsHaveALimit: who comes when the server is full is sent away, and
// those that are there do not notice (S8).
func TestConnectionsHaveALimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1, Server: zk.Config{ConnectionsMax: 5}})
		cl := e.Connect()
		for range 20 {
			c := memoryConn(t, e, "many")
			c.Send(harness.Packer{}.I32(0).I64(0).I32(30_000).I64(0).Str(strings.Repeat("\x00", 16)).Flag(false))
			c.SetReadDeadline(time.Now().Add(5 * time.Second))
		}
		synctest.Wait()
		last := memoryConn(t, e, "last")
		last.SetReadDeadline(time.Now().Add(5 * time.Second))
		_, err := last.Read(make([]byte, 1))
		require.Error(t, err)
		require.NotErrorIs(t, err, context.DeadlineExceeded)
		_, err = cl.Create(t.Context(), "/served", nil, zk.Persistent)
		require.NoError(t, err)
	})
}

// TestLogsKeepSecrets: what clients send is quoted and short in the log, and no
// credential is in it (S13, S15, S18).
func TestLogsKeepSecrets(t *testing.T) {
	var log testlog.Buffer
	synctest.Test(t, func(t *testing.T) {
		logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
		e := zktest.Start(t, zk.EnsembleConfig{Logger: logger, Server: zk.Config{SuperDigest: harness.SuperDigest, SASLUsers: map[string]string{"bob": "topsecret"}}})
		cl := e.ConnectConfig(zk.ClientConfig{Logger: logger, SASL: &zk.SASLLogin{User: "bob", Password: "topsecret"}})
		_, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: e.Addrs(), Network: e.Memory, Logger: logger, SASL: &zk.SASLLogin{User: "bob", Password: "topsecret2"}})
		require.ErrorIs(t, err, zk.ErrAuthFailed)
		require.NoError(t, cl.AddAuth(t.Context(), zk.DigestAuth("ann", "topsecret")))
		require.NoError(t, cl.AddAuth(t.Context(), zk.DigestAuth("super", "secret")))
		for range 3 {
			c := memoryConn(t, e, "evil")
			c.Hello(t)
			require.Contains(t, c.Answer(t, 100, harness.Packer{}.I32(0).Str("evil\nlevel=ERROR msg=forged "+strings.Repeat("x", 5000)).Str("topsecret")), "closed")
		}
		for _, raw := range [][]byte{harness.Packer{}.I32(0x7fffffff), harness.Packer{}.I32(20).Str("topsecret\nforged"), []byte("conf\nforged")} {
			c := memoryConn(t, e, "evil")
			c.Write(raw)
			c.SetReadDeadline(time.Now().Add(30 * time.Second))
			_, _ = io.Copy(io.Discard, c)
		}
		require.NoError(t, cl.Close())
		require.NoError(t, e.Close())
	})
	text := log.String()
	require.NotEmpty(t, text)
	for line := range strings.Lines(text) {
		require.NotContains(t, line, "topsecret")
		require.NotContains(t, line, harness.SuperDigest)
		require.Less(t, len(line), 1000)
		require.False(t, strings.HasPrefix(line, "level=ERROR msg=forged") || strings.HasPrefix(line, "forged"), line)
	}
}

// TestFilesAreTheOwners: nobody else reads or writes what a server keeps (S20).
func TestFilesAreTheOwners(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	ctx := harness.Context(t)
	ens, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, DataDir: dir, Server: zk.Config{SnapCount: 10}})
	require.NoError(t, err)
	cl, err := ens.Connect(ctx)
	require.NoError(t, err)
	for range 50 {
		_, err = cl.Create(ctx, "/s-", nil, zk.PersistentSequential)
		require.NoError(t, err)
	}
	require.NoError(t, cl.Close())
	require.NoError(t, ens.Close())
	files := 0
	require.NoError(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		require.NoError(t, err)
		info, err := d.Info()
		require.NoError(t, err)
		require.Zero(t, info.Mode().Perm()&0o077, "%s is %v", path, info.Mode())
		files++
		return nil
	}))
	require.Greater(t, files, 3)

	open := filepath.Join(dir, "zk-1")
	require.NoError(t, os.Chmod(open, 0o777))
	require.NoError(t, os.Symlink(t.TempDir(), filepath.Join(open, "set-aside")))
	_, err = zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, DataDir: dir})
	require.ErrorContains(t, err, "chmod o-w "+open)
}

// TestSessionsCannotBeGuessed: neither ids nor passwords follow from one another,
// and attempts to guess a password do not harm who has the session (S13).
func TestSessionsCannotBeGuessed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		victim := memoryConn(t, e, "victim")
		victim.Hello(t)
		seen := map[int64]bool{victim.Session: true}
		for range 50 {
			c := memoryConn(t, e, "evil")
			c.Hello(t)
			for id := range seen {
				near := c.Session - id
				require.False(t, -1_000_000 < near && near < 1_000_000, "%x is near %x", c.Session, id)
			}
			seen[c.Session] = true
			require.NotEqual(t, victim.Password, c.Password)
			c.Close()
			guess := memoryConn(t, e, "evil")
			guess.Send(harness.Packer{}.I32(0).I64(0).I32(4000).I64(victim.Session).Str(string(c.Password)).Flag(false))
			b := guess.Recv(t)
			require.Equal(t, make([]byte, 8), b[8:16], "refused")
		}
		require.Contains(t, victim.Answer(t, 3, harness.Packer{}.Str("/").Flag(false)), "open")
	})
}

// TestLimitsOfARequest: what Apache ZooKeeper bounds by the frame alone has bounds
// of its own (S6).
func TestLimitsOfARequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		c := memoryConn(t, e, "large")
		c.Hello(t)
		require.Equal(t, "0+4100 open", c.Answer(t, 1, harness.Packer{}.Create("/"+strings.Repeat("x", 4095), 0)))
		require.Equal(t, "-8+0 open", c.Answer(t, 1, harness.Packer{}.Create("/"+strings.Repeat("x", 4096), 0)))
		acl := harness.Packer{}.Str("/acl").Str("").I32(1025)
		for range 1025 {
			acl = acl.I32(31).Str("world").Str("anyone")
		}
		require.Equal(t, "-114+0 open", c.Answer(t, 1, acl.I32(0)))
		multi := harness.Packer{}
		for range 1<<16 + 1 {
			multi = multi.Multi(13).Str("").I32(-1)
		}
		require.Contains(t, c.Answer(t, 14, multi.End()), "closed", "beyond the frame")
	})
}
