package zkclients

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// cClient compiles testdata/cclient.c with ZooKeeper's C client.
func cClient(t testing.TB) string {
	t.Helper()
	gcc, err := exec.LookPath("gcc")
	if err != nil {
		t.Skipf("the C client needs a compiler: %v", err)
	}
	if _, err := os.Stat("/usr/include/zookeeper/zookeeper.h"); err != nil {
		t.Skipf("ZooKeeper's C client is not installed (%v): apt-get install libzookeeper-mt-dev", err)
	}
	bin := filepath.Join(t.TempDir(), "cclient")
	out, err := exec.Command(gcc, "-DTHREADED", "-Wall", "-o", bin, "testdata/cclient.c", "-lzookeeper_mt", "-lpthread").CombinedOutput()
	require.NoError(t, err, "%s", out)
	return bin
}

// byProcess runs a third party's client in a process of its own, on Apache
// ZooKeeper, which shows that its flows are right, and on ours.
func byProcess(t *testing.T, run func(t *testing.T, servers string)) {
	t.Run("apache", func(t *testing.T) { run(t, strings.Join(harness.StartApacheZK(t, 1).Servers, ",")) })
	t.Run("one", func(t *testing.T) { run(t, strings.Join(harness.StartOurZK(t, 1, false).Servers, ",")) })
	t.Run("three", func(t *testing.T) { run(t, strings.Join(harness.StartOurZK(t, 3, false).Servers, ",")) })
}

// TestKazoo runs kazoo's operations, watches and recipes.
func TestKazoo(t *testing.T) {
	python := harness.KazooPython(t)
	byProcess(t, func(t *testing.T, servers string) { harness.RunToDone(t, python, "testdata/kazoo_flows.py", servers) })
}

// TestCClient runs a program on ZooKeeper's own C client.
func TestCClient(t *testing.T) {
	bin := cClient(t)
	byProcess(t, func(t *testing.T, servers string) { harness.RunToDone(t, bin, servers) })
}
