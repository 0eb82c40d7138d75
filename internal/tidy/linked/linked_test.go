package linked

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const module = "github.com/vivarium-go/vivarium/"

// serverCode returns prefixes of the names of functions that no client needs.
func serverCode() []string {
	names := []string{module + "wal.(*Log).", "kmsg.RequestForKey"}
	for name := range strings.FieldsSeq("server zab txnlog session watch") {
		names = append(names, module+"zk/internal/"+name+".(*")
	}
	for name := range strings.FieldsSeq("admin api broker consumergroup controller coordinator group logdir partition queues replicas txn zksession") {
		names = append(names, module+"mq/internal/"+name+".(*")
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
		for _, prefix := range serverCode() {
			if _, rest, kept := bytes.Cut(program, []byte(prefix)); kept {
				rest, _, _ = bytes.Cut(rest, []byte{0})
				t.Errorf("the client of %s links %s%.80s", name, prefix, rest)
			}
		}
	}
}
