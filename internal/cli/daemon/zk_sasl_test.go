//go:build integration && unix

package daemon_test

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/zkcli"
)

// writeJAAS writes a JAAS file whose client is bob, with a password.
func writeJAAS(t *testing.T, password string) string {
	const module = "org.apache.zookeeper.server.auth.DigestLoginModule required"
	path := filepath.Join(t.TempDir(), "jaas.conf")
	text := fmt.Sprintf("Server { %s user_bob=\"bobsecret\"; };\nClient { %s username=\"bob\" password=\"%s\"; };\n", module, module, password)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// A server with a JAAS file admits the users in that file, and nobody else.
func TestJAASFiles(t *testing.T) {
	t.Parallel()
	dir, jaas := t.TempDir(), writeJAAS(t, "bobsecret")
	file := filepath.Join(dir, "zoo.cfg")
	text := "dataDir=" + dir + "\nclientPort=0\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\nsessionRequireClientSASLAuth=true\n" +
		"authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n"
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	p := startProcess(t, "zk", "-config", file, "-jaas", jaas)
	addr := p.ready(t)[0]
	cli := func(code int, flags ...string) string {
		in := strings.NewReader("create /x y auth::cdrwa\ngetAcl /x\n")
		p := startProcessOn(t, in, append([]string{"cli", "-server", addr, "-timeout", "5s"}, flags...)...)
		out, err := io.ReadAll(p.out)
		require.NoError(t, err)
		_ = p.cmd.Wait()
		require.Equal(t, code, p.cmd.ProcessState.ExitCode(), p.log)
		return string(out) + p.log.String()
	}
	out := cli(0, "-jaas", jaas)
	require.Contains(t, out, "WatchedEvent state:SaslAuthenticated type:None")
	require.Contains(t, out, "'sasl,'bob\n: cdrwa\n")
	require.Contains(t, cli(1, "-jaas", writeJAAS(t, "guess")), "KeeperErrorCode = AuthFailed for /x\n")
	require.ErrorIs(t, zkcli.Shell(t.Context(), []string{"-server", addr, "-jaas", filepath.Join(dir, "none")}, io.Discard, io.Discard), os.ErrNotExist)
	require.NotContains(t, cli(1, "getAcl", "/x"), "vivarium: ", "the command fails, not the shell")
	require.Zero(t, p.end(t, syscall.SIGTERM))
	require.NotContains(t, p.log.String(), "bobsecret")
}
