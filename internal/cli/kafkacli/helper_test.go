//go:build integration

package kafkacli

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// shell runs commands on a cluster in memory. In a line, $B stands for the flag that names brokers and $Z for that of
// ZooKeeper.
type shell struct {
	t *testing.T
	*mqtest.Cluster
	network            mq.Network
	brokers, zookeeper string
	vars               map[string]string
}

func withShell(t *testing.T, cfg mq.ClusterConfig, f func(t *testing.T, sh *shell)) {
	synctest.Test(t, func(t *testing.T) {
		cfg.Servers = 1
		c := mqtest.Start(t, cfg)
		f(t, &shell{t, c, c.Network, strings.Join(c.Addrs(), ","), c.Ensemble().Addrs()[0], map[string]string{}})
	})
}

var oneBroker = mq.ClusterConfig{Brokers: 1}

type result struct {
	status         int
	stdout, stderr string
}

func (sh *shell) exec(ctx context.Context, line string, stdin io.Reader, stdout io.Writer) result {
	args := strings.Fields(strings.NewReplacer("$B", "--bootstrap-server "+sh.brokers, "$Z", "--zookeeper "+sh.zookeeper).Replace(line))
	var out, errs strings.Builder
	status := find(args[0]).exec(ctx, args[1:], environment{
		stdin: stdin, stdout: io.MultiWriter(stdout, &out), stderr: &errs, network: sh.network, asScript: strings.HasPrefix(args[0], "kafka-"),
		getenv: func(name string) string { return sh.vars[name] },
	})
	return result{status, out.String(), errs.String()}
}

func (sh *shell) run(line string, stdin ...string) result {
	return sh.exec(sh.t.Context(), line, strings.NewReader(strings.Join(stdin, "\n")), io.Discard)
}

// ok runs a command that has to succeed, and returns its output.
func (sh *shell) ok(line string, stdin ...string) string {
	sh.t.Helper()
	r := sh.run(line, stdin...)
	require.Zero(sh.t, r.status, "%s: %s%s", line, r.stdout, r.stderr)
	return r.stdout
}

// fails runs a command that has to end with status 1 and say why.
func (sh *shell) fails(line, why string, stdin ...string) {
	sh.t.Helper()
	r := sh.run(line, stdin...)
	require.Contains(sh.t, r.stdout+r.stderr, why, line)
	require.Equal(sh.t, 1, r.status, line)
}

func (sh *shell) file(text string) string {
	name := filepath.Join(sh.t.TempDir(), "file")
	require.NoError(sh.t, os.WriteFile(name, []byte(text), 0o600))
	return name
}
