package backup_test

import (
	"bytes"
	"context"
	"fmt"
	"log"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// A backup of three brokers becomes a cluster of one.
func Example() {
	ctx := context.Background()
	original, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 3})
	check(err)
	defer original.Close()
	client, err := original.Connect(ctx)
	check(err)
	check(client.CreateTopic(ctx, mq.TopicSpec{Name: "orders", Partitions: 2}))

	var stream bytes.Buffer
	_, err = backup.Write(ctx, client, &stream, backup.Config{})
	check(err)

	restored, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Backup: &stream})
	check(err)
	defer restored.Close()
	client, err = restored.Connect(ctx)
	check(err)
	topic, err := client.DescribeTopic(ctx, "orders")
	check(err)
	fmt.Println(len(topic.Partitions), "partitions on", topic.Partitions[0].Replicas)
	// Output: 2 partitions on [1]
}
