package mqtt_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	_ "github.com/eclipse/paho.mqtt.golang" // keeps what its tests need in go.mod
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// envSuite holds the folder of Paho's test binary during the second run of TestPahoSuite, inside the namespace.
const envSuite = "MQTT_PAHO_SUITE"

// pahoRaces are Paho's tests that have a race of their own.
var pahoRaces = []string{
	// The test expects a publish to fail, but the publish can complete before the client disconnects.
	"Test_cleanUpMids_2",
	// One client publishes without waiting for the other's SUBACK.
	"Test_Ack_After_Disconnect",
}

// TestPahoSuite runs the tests of paho.mqtt.golang that need a server. They dial the ports 1883 and 10000 of loopback
// and look up a name, so they run in a network namespace that leads nowhere.
func TestPahoSuite(t *testing.T) {
	if testing.Short() {
		t.Skip("Paho's tests sleep, and have deadlines of 300 ms")
	}
	if dir := os.Getenv(envSuite); dir != "" {
		output(t, "", "ip", "link set lo up")
		for _, server := range servers {
			t.Run(server.name, func(t *testing.T) {
				server.start(t, 1883)
				runPahoSuite(t, dir)
			})
		}
		for _, name := range pahoRaces {
			t.Run(name, func(t *testing.T) { comparePahoRace(t, dir, name) })
		}
		return
	}
	isolated := &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	probe := exec.Command(needProgram(t, "ip", "iproute2"), "link", "set", "lo", "up")
	if probe.SysProcAttr = isolated; probe.Run() != nil {
		t.Skip("it needs root, for a network namespace")
	}
	const module = "github.com/eclipse/paho.mqtt.golang"
	dir := t.TempDir()
	out, err := exec.Command("go", "test", "-vet=off", "-c", "-o", filepath.Join(dir, "suite"), module).CombinedOutput()
	require.NoError(t, err, "%s", out)
	source := strings.TrimSpace(output(t, "", "go", "list -f {{.Dir}} "+module))
	require.NoError(t, os.Symlink(filepath.Join(source, "fvt_client_test.go"), filepath.Join(dir, "source")))

	again := exec.Command("/proc/self/exe", "-test.run=^TestPahoSuite$", "-test.v")
	again.Env, again.SysProcAttr = append(os.Environ(), envSuite+"="+dir), isolated
	again.Stdout = t.Output()
	again.Stderr = again.Stdout
	require.NoError(t, again.Run(), "the run in the namespace")
}

func runPahoSuite(t *testing.T, dir string) {
	source, err := os.ReadFile(filepath.Join(dir, "source"))
	require.NoError(t, err)
	var names []string
	for _, match := range regexp.MustCompile(`(?m)^func (Test\w+)`).FindAllSubmatch(source, -1) {
		if name := string(match[1]); !slices.Contains(pahoRaces, name) {
			names = append(names, name)
		}
	}
	out, err := runPaho(t, dir, "-test.run=^("+strings.Join(names, "|")+")$")
	require.NoError(t, err, harness.LastLines(out, 100))
	passed := len(regexp.MustCompile(`(?m)^--- PASS`).FindAll(out, -1))
	require.NotEmpty(t, names)
	require.Equal(t, len(names), passed, harness.LastLines(out, 100))
	t.Logf("%d of %d passed", passed, len(names))
}

func comparePahoRace(t *testing.T, dir, name string) {
	repeatOn := func(start func(*testing.T, int) string) func(*testing.T, int) int {
		return func(t *testing.T, runs int) int {
			start(t, 1883)
			out, _ := runPaho(t, dir, "-test.run=^"+name+"$", fmt.Sprint("-test.count=", runs))
			passes, failures := bytes.Count(out, []byte("--- PASS")), bytes.Count(out, []byte("--- FAIL"))
			require.Equal(t, runs, passes+failures, harness.LastLines(out, 100))
			return failures
		}
	}
	mosquitto, gateway := servers[0], servers[1]
	harness.CompareRacingTest(t, 100, repeatOn(gateway.start), repeatOn(mosquitto.start))
}

// runPaho runs Paho's test binary, and returns its output.
func runPaho(t *testing.T, dir string, flags ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*patience)
	defer cancel()
	suite := exec.CommandContext(ctx, filepath.Join(dir, "suite"), append(flags, "-test.v")...)
	suite.Env = []string{"GODEBUG=netdns=go"} // no proxy, no other address, and no resolver outside the namespace
	suite.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return suite.CombinedOutput()
}
