package mqtest_test

import (
	"context"
	"fmt"
	"log"

	"github.com/vivarium-go/vivarium/mq"
)

// A leader whose disk hangs hands its partition over, and the producer goes on. In a test, [mqtest.Start] and
// [mqtest.Cluster.HangDisk] do the same in virtual time.
func Example_hangingDisk() {
	ctx := context.Background()
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer cluster.Close()
	client, err := cluster.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	if err := client.CreateTopic(ctx, mq.TopicSpec{Name: "orders", Assignment: [][]int32{{1, 2, 3}}}); err != nil {
		log.Fatal(err)
	}
	producer, err := client.NewProducer(mq.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}

	cluster.Disk(1).Hang()
	fmt.Println(producer.SendSync(ctx, &mq.Record{Topic: "orders", Value: []byte("one")}))
	fmt.Println("broker 1 leads:", cluster.Leader("orders", 0) == 1)
	// Output:
	// <nil>
	// broker 1 leads: false
}
