package faults

import (
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/gatewaystate"
)

// upgradeGateways has a release store the gateways' state and a backup. Today's program then opens both.
func upgradeGateways(t *testing.T, old, now build) {
	skipWithoutGateways(t, old)
	dir := t.TempDir()
	data, restored, file := filepath.Join(dir, "data"), filepath.Join(dir, "restored"), filepath.Join(dir, "backup")

	up := startWithGateways(t, old, data)
	up.Populate(t)
	runCommand(t, old, "backup", "--bootstrap-server", up.kafka, "--file", file)
	up.Stop(t)

	runCommand(t, now, "restore", "--file", file, "--data", restored, "--nodes", "3")
	for _, dir := range []string{data, restored} {
		up = startWithGateways(t, now, dir)
		up.Check(t)
		up.Stop(t)
	}
}

func skipWithoutGateways(t *testing.T, b build) {
	help, _ := exec.Command(b.vivarium, "up", "-h").CombinedOutput() // some releases exit with 2
	if !strings.Contains(string(help), "-amqp") {
		t.Skip("the release has no gateways")
	}
}

func runCommand(t *testing.T, b build, args ...string) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), b.vivarium, args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// gatewayProcess is "vivarium up" with gateways.
type gatewayProcess struct {
	*harness.Program
	gatewaystate.Gateways
	kafka string
}

func startWithGateways(t *testing.T, b build, dir string) gatewayProcess {
	t.Helper()
	p := harness.StartProgram(t, dir+".log", b.vivarium, "up", "-data", dir, "-zk-port", "0", "-kafka-port", "0", "-mqtt", "0", "-amqp", "0")
	require.True(t, p.Serves(t), p.Said())

	addrs := map[string]string{}
	for field := range strings.FieldsSeq(p.Line) {
		protocol, addr, _ := strings.Cut(field, "=")
		addrs[protocol] = addr
	}
	return gatewayProcess{
		Program: p,
		MQTT:    addrs["mqtt"],
		AMQP:    addrs["amqp"],
		Dial:    net.Dial,
		kafka:   addrs["kafka"],
	}
}
