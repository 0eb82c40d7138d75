package mq_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// Mutual TLS between three machines: each runs machine with its own id and host. Only holders of a certificate of
// ca.pem get in, brokers and clients alike.
func Example_mutualTLS() {
	ctx := context.Background()
	dir := certificates("127.0.0.1") // ca.pem, and HOST.pem with a key and a certificate
	defer os.RemoveAll(dir)
	ensemble := orPanic(zk.StartEnsemble(ctx, zk.EnsembleConfig{})) // across machines it needs TLS too: zk.Config.PeerTLS, zk.Endpoint.TLS
	defer ensemble.Close()

	machine := func(id int32, host string) (*mq.Broker, *mq.Client) {
		secure := orPanic(mq.TLSStores{
			KeyStore:   filepath.Join(dir, host+".pem"), // read again when it is renewed
			TrustStore: filepath.Join(dir, "ca.pem"),
			ClientAuth: tls.RequireAndVerifyClientCert,
		}.Load())
		broker := orPanic(mq.StartBroker(ctx, mq.Config{
			BrokerID:  id,
			Listeners: []mq.Listener{{Address: host + ":0", TLS: secure}},
			Zookeeper: ensemble.ClientConfig(),
		}))
		return broker, orPanic(mq.Connect(ctx, mq.ClientConfig{Seeds: broker.Addrs(), TLS: secure}))
	}

	var broker *mq.Broker
	var client *mq.Client
	for id := range int32(3) {
		broker, client = machine(id, "127.0.0.1")
		defer broker.Close()
		defer client.Close()
	}
	fmt.Println(client.CreateTopic(ctx, mq.TopicSpec{Name: "orders"}))
	fmt.Println(orPanic(client.NewProducer(mq.ProducerConfig{})).SendSync(ctx, &mq.Record{Topic: "orders"}))
	// Output:
	// <nil>
	// <nil>
}

// The program uses its cluster in memory. One client outside reaches it over TCP, with a password.
func Example_password() {
	ctx := context.Background()
	dir := certificates("127.0.0.1")
	defer os.RemoveAll(dir)

	outside := mq.Listener{
		Network: &struct {
			net.Dialer
			net.ListenConfig
		}{},
		Address: "127.0.0.1:0",
		TLS:     orPanic(mq.TLSStores{KeyStore: filepath.Join(dir, "127.0.0.1.pem")}.Load()),
		SASL:    &mq.SASLConfig{SCRAMUsers: map[string]string{"reports": "open sesame"}},
	}
	cluster := orPanic(mq.StartCluster(ctx, mq.ClusterConfig{Listen: func(id int32) []mq.Listener {
		return []mq.Listener{{Address: fmt.Sprintf("mq-%d:9092", id)}, outside}
	}}))
	defer cluster.Close()

	cfg := mq.ClientConfig{
		Seeds: cluster.Broker(1).Addrs()[1:],
		TLS:   orPanic(mq.TLSStores{TrustStore: filepath.Join(dir, "ca.pem")}.Load()),
		SASL:  &mq.SASLLogin{User: "reports", Password: "open sesame"},
	}
	client := orPanic(mq.Connect(ctx, cfg))
	defer client.Close()
	fmt.Println(client.CreateTopic(ctx, mq.TopicSpec{Name: "orders"}))

	cfg.SASL = &mq.SASLLogin{User: "reports", Password: "open barley"}
	_, err := mq.Connect(ctx, cfg)
	fmt.Println(errors.Is(err, mq.ErrSASLAuthenticationFailed))
	// Output:
	// <nil>
	// true
}

func certificates(host string) (dir string) {
	dir = orPanic(os.MkdirTemp("", "certificates"))
	testcert.New(dir).Issue(host, host)
	return dir
}

func orPanic[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
