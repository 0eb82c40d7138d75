package mqtt_test

import (
	"bytes"
	"net"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

// output runs a program with input, and returns what it printed.
func output(t *testing.T, input, program, args string) string {
	t.Helper()
	cmd := exec.CommandContext(harness.Context(t), program, strings.Fields(args)...)
	var errs bytes.Buffer
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &errs
	out, err := cmd.Output()
	require.NoError(t, err, "%s %s: %s%s", program, args, out, &errs)
	return string(out)
}

func TestMosquittoClientsAndKcat(t *testing.T) {
	t.Parallel()
	pub, sub := needProgram(t, "mosquitto_pub", "mosquitto-clients"), needProgram(t, "mosquitto_sub", "mosquitto-clients")
	kcat, cluster := needProgram(t, "kcat", "kcat"), startCluster(t)
	gateway := startGateway(t, mqtt.Config{Cluster: cluster, Routes: []mqtt.Route{{Filter: "plant/+/heat", Topic: "heat"}}})
	host, port, err := net.SplitHostPort(gateway.Addr())
	require.NoError(t, err)
	toGateway, toBroker := "-h "+host+" -p "+port, "-q -b "+cluster.Addrs()[0]

	output(t, "", pub, toGateway+" -V 31 -q 1 -t plant/1/heat -m 20.5")
	output(t, "", pub, toGateway+" -V 311 -q 2 -t plant/1/heat -m 21.5")
	output(t, "\x00\xff", pub, toGateway+" -V 5 -q 0 -t plant/1/heat -s")
	output(t, "", pub, toGateway+" -V 5 -q 1 -t plant/1/door -m open -D publish user-property site north")
	require.Equal(t, "plant/1/heat=20.5;plant/1/heat=21.5;plant/1/heat=\x00\xff;", output(t, "", kcat, toBroker+" -C -t heat -c 3 -f %k=%s;"))
	door := output(t, "", kcat, toBroker+" -C -t mqtt.messages -c 1 -f %k=%s;%h")
	require.Contains(t, door, "plant/1/door=open;")
	require.Contains(t, door, "north")

	// -E ends mosquitto_sub at its SUBACK, and -c keeps its session for the second run.
	session := toGateway + " -c -i valve -q 1 -t plant/2/# -v"
	output(t, "", sub, session+" -E")
	output(t, "plant/3/valve=not for it\nplant/2/valve=open\nplant/2/valve=close\n", kcat, toBroker+" -P -t mqtt.messages -K =")
	require.Equal(t, "plant/2/valve open\nplant/2/valve close\n", output(t, "", sub, session+" -C 2"))
}
