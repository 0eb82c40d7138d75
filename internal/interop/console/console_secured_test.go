package console

import (
	"flag"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/testtools/testsecret"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/console"
	"github.com/vivarium-go/vivarium/zk"
)

var secured = flag.Bool("secured", false, "show nodes that a shared secret secures, as vivarium console does, and leave out faults and gateways")

// startSecured starts the stage's cluster as nodes with a shared secret.
func (s *consoleStage) startSecured(t *testing.T) {
	file := testsecret.File(t, secret.New())
	var hosts []string
	for range s.replicas {
		ports := harness.FreePorts(t, 3)
		hosts = append(hosts, fmt.Sprintf("127.0.0.1:%d:%d:%d", ports[0], ports[1], ports[2]))
		s.kafka.Seeds = append(s.kafka.Seeds, fmt.Sprint("127.0.0.1:", ports[0]))
		s.zookeeper.Servers = append(s.zookeeper.Servers, fmt.Sprint("127.0.0.1:", ports[1]))
	}
	ofNodes, err := mq.SecretTLS(file, "127.0.0.1")
	require.NoError(t, err)
	s.kafka.TLS, err = mq.SecretTLS(file)
	require.NoError(t, err)
	s.zookeeper.TLS = s.kafka.TLS

	server := zk.Config{FourLetterWords: []string{"srvr", "cons", "wchc", "dump"}} // the last three list the sessions
	var starting errgroup.Group
	for i := range hosts {
		starting.Go(func() error {
			node, err := mq.StartNode(t.Context(), mq.NodeConfig{ID: int32(i + 1), Hosts: hosts, TLS: ofNodes, Server: server})
			if err != nil {
				return err
			}
			t.Cleanup(func() { _ = node.Close() })
			return node.Ready(t.Context())
		})
	}
	require.NoError(t, starting.Wait())
}

// consoleConfig returns the configuration of a console that allows all it can.
func (s *consoleStage) consoleConfig() console.Config {
	if s.cluster == nil {
		return console.Config{Kafka: s.kafka, Zookeeper: s.zookeeper, AllowWrites: true}
	}
	return console.Config{Cluster: s.cluster, AllowWrites: true, AllowFaults: true}
}
