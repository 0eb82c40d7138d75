package mqtest_test

import (
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// localhostTLS returns the configurations of a server whose certificate names only localhost, and of its clients.
func localhostTLS(t *testing.T) (server, client *tls.Config) {
	authority := testcert.New(t.TempDir())
	file := authority.Issue("broker", "localhost")
	certificate, err := tls.LoadX509KeyPair(file, file)
	require.NoError(t, err)
	root, err := os.ReadFile(authority.File)
	require.NoError(t, err)
	trusted := x509.NewCertPool()
	require.True(t, trusted.AppendCertsFromPEM(root))
	return &tls.Config{Certificates: []tls.Certificate{certificate}}, &tls.Config{RootCAs: trusted}
}

func listening(l mq.Listener, broker mq.Config) mq.ClusterConfig {
	return mq.ClusterConfig{
		Servers: 1, Broker: broker, Logger: slog.New(slog.DiscardHandler),
		Listen: func(int32) []mq.Listener { return []mq.Listener{l} },
	}
}

func TestFixturesReachBrokersThatAdvertiseLocalhost(t *testing.T) {
	server, client := localhostTLS(t)
	listener := mq.Listener{TLS: server, Advertised: "localhost:0"}
	c := mqtest.Start(t, listening(listener, mq.Config{InterBrokerTLS: client}), mqtest.RealPorts())
	c.Produce("orders", "tea")
	c.WaitInSync("orders", 0, 3)
	require.Equal(t, []string{"tea"}, mqtest.Values(c.Records("orders")))
}

func TestSecuredClusterNamesTheFieldThatItLacks(t *testing.T) {
	_, err := mqtest.StartShared(listening(mq.Listener{SASL: &mq.SASLConfig{PlainUsers: map[string]string{"shop": "x"}}}, mq.Config{}))
	require.ErrorContains(t, err, "InterBrokerSASL is missing")

	server, _ := localhostTLS(t)
	c := mqtest.Start(t, listening(mq.Listener{TLS: server}, mq.Config{}))
	_, err = c.Cluster.Connect(t.Context())
	require.ErrorContains(t, err, "set Config.InterBrokerTLS")
	_, err = c.ConnectWith(t.Context(), mq.ClientConfig{TLS: new(tls.Config)})
	require.ErrorContains(t, err, "certificate")
	require.NotContains(t, err.Error(), "InterBrokerTLS", "the caller has given its own configuration")
}
