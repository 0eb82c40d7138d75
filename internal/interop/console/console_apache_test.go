package console

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/console"
	"github.com/vivarium-go/vivarium/zk"
)

// TestConsoleOnApache shows Apache Kafka 4.4 and an Apache ZooKeeper with the stories that TestConsole tells of ours.
func TestConsoleOnApache(t *testing.T) {
	if testing.Short() {
		t.Skip("starts two JVMs")
	}
	s := &consoleStage{chromium: startChromium(t), replicas: 1}
	s.zookeeper = zk.ClientConfig{Servers: harness.StartApacheZK(t, 1).Servers}
	seeds := harness.StartKraftKafkasAs(t, "4.4.0", 1, true).Addrs
	s.connect(t, seeds)
	_, url := serveConsole(t, console.Config{Kafka: mq.ClientConfig{Seeds: seeds}, Zookeeper: s.zookeeper, AllowWrites: true})
	s.run(t, "lag", url, s.testLag)
	s.run(t, "records", url, s.testRecords)
	s.run(t, "queue", url, s.testQueue)
	s.run(t, "ensemble", url, s.testEnsemble)
	s.run(t, "brokers", url, func(t *testing.T) {
		s.press("4")
		s.sees("[aria-label=Storage] tr", "KiB")
		require.Empty(t, s.eval(`all('.notice').map(e => e.innerText)`))
		s.sound()
	})
}
