package mq_test

import (
	"context"
	"fmt"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// Each machine makes the same call with its own id. Here the three are in one process, in memory; real ones have a DataDir, and TLS in the place of Network.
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
