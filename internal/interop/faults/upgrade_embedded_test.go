package faults

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// upgradeProcessStories are those of a program that has a whole cluster in it.
var upgradeProcessStories = []upgradeStory{
	{name: "up", run: upgradeEmbedded},
	{name: "gateways and a backup", run: upgradeGateways},
	{name: "closed nodes", from: inWindow, run: upgradeClosed},
}

// upgradeEmbedded stops a process that has servers and brokers, and starts another
// version on its directory: znodes, records and offsets are as they were, and a client
// that comes back has its session.
func upgradeEmbedded(t *testing.T, old, now build) {
	dir := t.TempDir()
	settings := filepath.Join(dir, "zoo.cfg")
	require.NoError(t, os.WriteFile(settings, []byte("extendedTypesEnabled=true\nsnapCount=200\nmaxSessionTimeout=60000\n"), 0o600))
	start := func(b build) (p *harness.Program, servers []string, c *harness.KafkaTarget) {
		p = harness.StartProgram(t, filepath.Join(dir, "log"), b.vivarium, "up", "-data", filepath.Join(dir, "data"), "-zk-port", "0", "-kafka-port", "0", "-zk-config", settings)
		require.True(t, p.Serves(t), p.Said())
		at := map[string][]string{}
		for field := range strings.FieldsSeq(p.Line) {
			name, addrs, _ := strings.Cut(field, "=")
			at[name] = strings.Split(addrs, ",")
		}
		require.Len(t, at["zookeeper"], 3)
		require.Len(t, at["kafka"], 3)
		return p, at["zookeeper"], &harness.KafkaTarget{Name: "up", Brokers: 3, Replication: 3, Seeds: at["kafka"]}
	}

	p, servers, c := start(old)
	cl := harness.ConnectTo(t, servers...)
	plant(t, cl)
	session, znodes := cl.Session(), allBelow(t, cl, "/old")
	w := c.StartWorkload(t, upgradePartitions)
	w.AwaitAcks(500)
	w.Check()
	require.NoError(t, w.Cl.Close()) // its group commits what it has consumed
	records := stateOf(t, c.Connect(t), w.Topic)
	require.Equal(t, records.ends, records.committed)
	cl.Abandon()
	p.Stop(t)

	p, servers, c = start(now)
	cl, err := zk.Connect(harness.Context(t), zk.ClientConfig{Servers: servers, Session: &session, ReplyBytesMax: 64 << 20})
	require.NoError(t, err)
	t.Cleanup(func() { cl.Close() })
	require.Equal(t, znodes, allBelow(t, cl, "/old"))
	require.Equal(t, session.ID, znodes["/old/live"].stat.EphemeralOwner)
	require.Equal(t, records, stateOf(t, c.Connect(t), w.Topic))
	p.Stop(t)
}
