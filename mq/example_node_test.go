package mq_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"log"
	"os"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// Each machine makes the same call with its own id. Here the three are in one process, in memory; real ones have a
// DataDir, and TLS in the place of Network.
func ExampleStartNode() {
	ctx, network := context.Background(), zk.NewMemoryNetwork()
	started := make(chan *mq.Node)
	for _, id := range []int32{1, 2, 3} {
		go func() {
			node, err := mq.StartNode(ctx, mq.NodeConfig{ID: id, Hosts: []string{"a", "b", "c"}, Network: network})
			check(err)
			started <- node
		}()
	}
	nodes := []*mq.Node{<-started, <-started, <-started}
	for _, node := range nodes {
		defer node.Close()
	}
	client, err := nodes[0].Connect(ctx)
	check(err)
	check(client.CreateTopic(ctx, mq.TopicSpec{Name: "orders", Replicas: 3}))

	session, err := zk.Connect(ctx, nodes[1].ZookeeperConfig())
	check(err)
	defer session.Close()
	topics, _, err := session.Children(ctx, "/brokers/topics")
	check(err)
	fmt.Println(topics)
	// Output: [orders]
}

// A closed node, as in [the page on security]: an application has a Kafka password and its own znodes, and nothing of
// the brokers'.
//
// [the page on security]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/operations/logins.md
func ExampleStartNode_closed() {
	ctx, network := context.Background(), zk.NewMemoryNetwork()
	dir, err := os.MkdirTemp("", "certificates")
	check(err)
	defer os.RemoveAll(dir)
	ca := testcert.New(dir)
	keys := ca.Issue("node", "a")

	secure, err := mq.TLSStores{KeyStore: keys, TrustStore: ca.File, ClientAuth: tls.RequireAndVerifyClientCert}.Load()
	check(err)
	public, err := mq.TLSStores{KeyStore: keys}.Load()
	check(err)
	node, err := mq.StartNode(ctx, mq.NodeConfig{
		ID: 1, Hosts: []string{"a"}, Network: network, TLS: secure,
		Broker: mq.Config{
			Listeners:       []mq.Listener{{}, {Address: ":9094", TLS: public, SASL: &mq.SASLConfig{Mechanisms: []string{"SCRAM-SHA-512"}}}},
			Authorizer:      &mq.AuthorizerConfig{SuperUsers: []string{"User:CN=node,O=Example"}},
			Zookeeper:       zk.ClientConfig{SASL: &zk.SASLLogin{User: "kafka", Password: "known to nodes only"}},
			ZookeeperSetACL: true,
		},
	})
	check(err)
	defer node.Close()
	admin, err := node.Connect(ctx)
	check(err)
	check(admin.CreateTopic(ctx, mq.TopicSpec{Name: "orders"}))
	check(admin.SetSCRAMPassword(ctx, mq.SCRAMUser{Name: "shop", Mechanism: "SCRAM-SHA-512"}, "open sesame"))
	check(admin.CreateACLs(ctx, mq.ACL{Principal: "User:shop", Operation: mq.ACLWrite, Resource: mq.ACLTopic, Name: "orders"}))

	own, err := mq.TLSStores{KeyStore: ca.Issue("shop"), TrustStore: ca.File}.Load()
	check(err)
	login := &mq.SASLLogin{Mechanism: "SCRAM-SHA-512", User: "shop", Password: "open sesame"}
	shop, err := mq.Connect(ctx, mq.ClientConfig{Seeds: []string{"a:9094"}, Network: network, TLS: own, SASL: login})
	check(err)
	defer shop.Close()
	producer, err := shop.NewProducer(mq.ProducerConfig{})
	check(err)
	check(producer.SendSync(ctx, &mq.Record{Topic: "orders"}))

	session, err := zk.Connect(ctx, zk.ClientConfig{Servers: []string{"a"}, Network: network, TLS: own})
	check(err)
	defer session.Close()
	check(session.EnsurePath(ctx, "/shop/locks", zk.AuthACL(zk.PermAll)))
	_, _, err = session.Get(ctx, "/config/users/shop")
	fmt.Println(err)
	// Output: zk: get /config/users/shop: not authorized
}

func ExampleLoadConfig() {
	file, err := mq.LoadConfig("testdata/server.properties")
	if err != nil {
		log.Fatal(err)
	}
	cfg, err := file.BrokerConfig() // for mq.StartBroker
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(cfg.BrokerID, cfg.Listeners[0].Advertised, cfg.LogRetention)
	// Output: 1 kafka1.example.com:9092 168h0m0s
}
