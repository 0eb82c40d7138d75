//go:build integration && unix

package daemon_test

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/mq"
)

func TestSecretClosesANodeAndAdmitsCommands(t *testing.T) {
	t.Parallel()
	run := func(code int, line string) string {
		t.Helper()
		var output testlog.Buffer
		require.Equal(t, code, command.Run(t.Context(), strings.Fields(line), &output, &output), "%s: %s", line, &output)
		return output.String()
	}
	dir, ports := t.TempDir(), testport.Free(t, 3)
	file, other := filepath.Join(dir, "secret"), filepath.Join(dir, "other")
	require.Empty(t, run(0, "secret "+file)+run(0, "secret "+other))
	require.Contains(t, run(1, "secret "+file), "exists")

	node := fmt.Sprintf("node -id 1 -hosts 127.0.0.1:%d:%d:%d -data %s -secret-file %s ", ports[0], ports[1], ports[2], dir, file)
	for flags, want := range map[string]string{
		"-mqtt 0":     "does not secure this port",
		"-amqp 0":     "does not secure this port",
		"-stomp-ws 0": "does not secure this port",
		"--override listeners=A://:1,B://127.0.0.1:2 --override listener.security.protocol.map=A:PLAINTEXT,B:PLAINTEXT " +
			"--override inter.broker.listener.name=A": "would admit any client",
	} {
		require.Contains(t, run(1, node+"-check "+flags), want)
	}
	run(2, node+"-check -allow-insecure")
	run(2, node+"-check -secret-file=")

	p := startProcess(t, strings.Fields(node+"-metrics 0 -mqtt 0 -mqtt-allow-insecure")...)
	require.Empty(t, p.answers(t, "/ready", http.StatusOK)+p.answers(t, "/serving", http.StatusOK))
	p.answers(t, "/metrics", http.StatusForbidden)
	p.answers(t, "/metrics/zookeeper", http.StatusForbidden)

	pems := filepath.Join(dir, "pems")
	run(2, "secret -pem "+pems)
	require.Contains(t, run(0, "secret -secret-file "+file+" -pem "+pems), "as powerful as the secret")
	require.Contains(t, run(1, "secret -secret-file "+other+" -pem "+pems), "name a new directory")
	holder, err := mq.Open(t.Context(), fmt.Sprintf("kafka://localhost:%d?ca=%s/ca.pem&cert=%[2]s/client.pem", ports[0], pems))
	require.NoError(t, err)
	require.NoError(t, holder.Close())

	expand := strings.NewReplacer(
		"KAFKA", fmt.Sprintf("localhost:%d -secret-file %s", ports[0], file),
		"ZK", fmt.Sprintf("localhost:%d -secret-file %s", ports[1], file))
	for _, line := range []string{
		"topics -server KAFKA --list", "topics --zookeeper ZK --create --topic a --partitions 1 --replication-factor 1",
		"queues -server KAFKA list", "elect -server KAFKA -all", "spread -server KAFKA",
		"cli -server ZK ls /", "status -server ZK", "mqtt-sessions -server ZK",
	} {
		run(0, expand.Replace(line))
	}
	for _, line := range []string{"topics -server KAFKA --list", "status -server ZK"} {
		require.Contains(t, run(1, strings.Replace(expand.Replace(line), file, other, 1)), "the secrets differ")
	}
}

func TestCommandsUseTheSecretOfADirectory(t *testing.T) {
	t.Parallel()
	dir, ports := t.TempDir(), testport.Free(t, 3)
	client, err := mq.Open(t.Context(), fmt.Sprintf("node:%s?port=%d:%d:%d", dir, ports[0], ports[1], ports[2]))
	require.NoError(t, err)
	require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "payouts"}))
	require.NoError(t, client.Close())

	for _, server := range []string{
		fmt.Sprintf("up -data %s -kafka-port %d -zk-port %d -metrics 0", dir, ports[0], ports[1]),
		fmt.Sprintf("node -data %s -id 1 -hosts localhost:%d:%d:%d -metrics 0", dir, ports[0], ports[1], ports[2]),
	} {
		code, out := runCommand(t, strings.Fields(server+" -check -stomp 0")...)
		require.Equal(t, 1, code)
		require.Contains(t, out, "does not secure this port")

		p := startProcess(t, strings.Fields(server)...)
		p.answers(t, "/ready", http.StatusOK)
		p.answers(t, "/metrics", http.StatusForbidden)
		for _, port := range ports[:2] {
			_, err := tls.Dial("tcp", fmt.Sprint("localhost:", port), nil)
			require.ErrorAs(t, err, new(*tls.CertificateVerificationError), "the port has TLS")
		}
		for line, want := range map[string]string{
			fmt.Sprintf("topics -server localhost:%d -secret-file %s/secret --list", ports[0], dir):          "payouts",
			fmt.Sprintf("cli -server localhost:%d -secret-file %s/secret ls /brokers/topics", ports[1], dir): "payouts",
		} {
			_, out := runCommand(t, strings.Fields(line)...)
			require.Contains(t, out, want)
		}
		require.Zero(t, p.end(t, syscall.SIGTERM))
	}
}
