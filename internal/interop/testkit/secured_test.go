package testkit

import (
	"crypto/tls"
	"crypto/x509"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestFranzLogsInOverTLS(t *testing.T) {
	serverTLS, clientTLS := loopbackTLS()
	users := map[string]string{"broker": "broker-password", "shop": "shop-password"}
	c := mqtest.Start(t, mq.ClusterConfig{
		Listen: func(int32) []mq.Listener {
			return []mq.Listener{{TLS: serverTLS, SASL: &mq.SASLConfig{PlainUsers: users}}}
		},
		Broker: mq.Config{ // the brokers and the fixtures are clients of that listener too
			InterBrokerTLS:  clientTLS,
			InterBrokerSASL: &mq.SASLLogin{Mechanism: "PLAIN", User: "broker", Password: users["broker"]},
		},
	}, mqtest.RealPorts())
	c.CreateTopic("orders", 1)

	logIn := func(password string) *kgo.Client {
		login := plain.Auth{User: "shop", Pass: password}.AsMechanism()
		client, err := kgo.NewClient(kgo.SeedBrokers(c.Addrs()...), kgo.DialTLSConfig(clientTLS), kgo.SASL(login))
		require.NoError(t, err)
		t.Cleanup(client.Close)
		return client
	}
	order := &kgo.Record{Topic: "orders", Value: []byte("tea")}
	require.NoError(t, logIn("shop-password").ProduceSync(t.Context(), order).FirstErr())
	require.Equal(t, []string{"tea"}, mqtest.Values(c.Records("orders")))
	require.ErrorIs(t, logIn("wrong").Ping(t.Context()), kerr.SaslAuthenticationFailed)
}

// loopbackTLS borrows httptest's certificate for 127.0.0.1, and returns the configurations of a server and its clients.
func loopbackTLS() (server, client *tls.Config) {
	web := httptest.NewTLSServer(nil)
	defer web.Close()
	trusted := x509.NewCertPool()
	trusted.AddCert(web.Certificate())
	return &tls.Config{Certificates: web.TLS.Certificates}, &tls.Config{RootCAs: trusted}
}
