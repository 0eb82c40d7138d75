//go:build integration

package linked

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

const module = "github.com/vivarium-go/vivarium/"

var serverPackages = []string{
	"zk/internal/server", "zk/internal/zab", "zk/internal/txnlog", "zk/internal/session", "zk/internal/watch",
	"zk/internal/peer", "zk/internal/listen", "zk/internal/report", "zk/internal/ensemble", "zk/internal/datadir",
	"mq/internal/api", "mq/internal/broker", "mq/internal/queue/queuehost", "mq/internal/replication/replicahost",
	"mq/internal/control/admin", "mq/internal/core/controller", "mq/internal/control/zksession",
	"mq/internal/coordinator", "mq/internal/core/txn",
	"mq/internal/core/classicgroup", "mq/internal/core/consumergroup",
	"mq/internal/storage/logdir", "mq/internal/storage/partition",
}

// serverCode returns prefixes of the names of functions that no client needs.
func serverCode(t *testing.T) []string {
	names := []string{module + "wal.(*Log).", "kmsg.RequestForKey"}
	for _, dir := range serverPackages {
		require.DirExists(t, filepath.Join("../../..", dir))
		names = append(names, module+dir+".(*")
	}
	return names
}

// A package-level variable whose initialization mentions a server's function keeps that in every program: package lazy
// has the remedy, and -ldflags=-dumpdep shows the reason. The test reads the names that a binary has for stack traces.
func TestClientsLinkNoServer(t *testing.T) {
	if testing.Short() {
		t.Skip("links two programs")
	}
	for _, name := range []string{"zk", "mq"} {
		file := filepath.Join(t.TempDir(), name)
		out, err := exec.CommandContext(t.Context(), "go", "build", "-ldflags=-s -w", "-o", file, "./testdata/"+name).CombinedOutput()
		require.NoError(t, err, "%s", out)
		program, err := os.ReadFile(file)
		require.NoError(t, err)
		require.True(t, bytes.Contains(program, []byte(module+name+".(*Client).")), "the binary has no names of functions")
		for _, prefix := range serverCode(t) {
			if _, rest, kept := bytes.Cut(program, []byte(prefix)); kept {
				rest, _, _ = bytes.Cut(rest, []byte{0})
				t.Errorf("the client of %s links %s%.80s", name, prefix, rest)
			}
		}
	}
}
