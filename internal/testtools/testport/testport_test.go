package testport

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

// Two processes that each take most of a block get no port in common, though neither listens on its ports.
func TestFreePortsOfTwoProcesses(t *testing.T) {
	const childVariable = "VIVARIUM_TEST_PARENT_PORT"
	mine := Free(t, portBlock*3/4)
	if parent := os.Getenv(childVariable); parent != "" {
		require.NotEqual(t, parent, fmt.Sprint(ports.base))
		return
	}
	_, err := listen(ports.base)
	require.Error(t, err, "the block is claimed")
	for _, port := range mine {
		require.Greater(t, port, ports.base)
		require.Less(t, port, ports.base+portBlock)
	}
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), fmt.Sprint(childVariable, "=", ports.base))
	out, err := child.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// A port stays with its test while other tests use up the rest of the block, again and again.
func TestFreePortsAreKeptUntilTheTestEnds(t *testing.T) {
	kept := Free(t, 1)[0]
	for range 4 {
		t.Run("other", func(t *testing.T) { require.NotContains(t, Free(t, portBlock/2), kept) })
	}
}
