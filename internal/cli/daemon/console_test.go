//go:build integration && unix

package daemon_test

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
)

// console and elect reach a TLS broker with a properties file that has a byte-order mark and CRLF line ends.
func TestConsoleOfARunningCluster(t *testing.T) {
	t.Parallel()
	ca := testcert.New(t.TempDir())
	secure, err := mq.TLSStores{KeyStore: ca.Issue("broker", "127.0.0.1"), TrustStore: ca.File}.Load()
	require.NoError(t, err)
	tcp := &struct {
		net.Dialer
		net.ListenConfig
	}{}
	cluster, err := mq.StartCluster(t.Context(), mq.ClusterConfig{Brokers: 1, Servers: 1, Network: tcp, Listen: func(int32) []mq.Listener {
		return []mq.Listener{{Address: "127.0.0.1:0", TLS: secure}}
	}})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close()) })
	client, err := cluster.Connect(t.Context())
	require.NoError(t, err)
	require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Partitions: 1}))
	file := writeProperties(t, "\ufeffsecurity.protocol=ssl \r\nssl.truststore.type=PEM\r\nssl.truststore.location="+ca.File+"\r\n")
	require.Zero(t, command.Run(t.Context(), []string{"elect", "-server", cluster.Addrs()[0], "-command-config", file, "-all"}, io.Discard, t.Output()))

	out, in := io.Pipe()
	ended := make(chan int, 1)
	go func() {
		ended <- command.Run(t.Context(), []string{"console", "-kafka", cluster.Addrs()[0], "-command-config", file, "-port", "0", "-writes"}, in, t.Output())
		_ = in.Close()
	}()
	t.Cleanup(func() { require.Zero(t, <-ended) })
	line, _ := bufio.NewReader(out).ReadString('\n')
	url := strings.TrimSpace(strings.TrimPrefix(line, "ready console="))
	require.Equal(t, http.StatusUnauthorized, postToConsole(t, withoutLogin(url)+"api/produce", `{"topic":"t"}`))
	require.Equal(t, http.StatusOK, postToConsole(t, url+"api/produce", `{"topic":"t"}`))
	ends, err := client.ListOffsets(t.Context(), "t", mq.OffsetLatest)
	require.NoError(t, err)
	require.EqualValues(t, 1, ends[0].Offset)
	require.Equal(t, 2, command.Run(t.Context(), []string{"console"}, io.Discard, io.Discard))
}
