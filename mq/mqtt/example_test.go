package mqtt_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

// A device publishes, and a Kafka client reads.
func Example() {
	ctx := context.Background()
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer cluster.Close()
	gateway, err := mqtt.Start(ctx, mqtt.Config{Cluster: cluster, Address: "127.0.0.1:0"})
	if err != nil {
		log.Fatal(err)
	}
	defer gateway.Shutdown(ctx)

	// Any MQTT client will do. This one sends CONNECT and PUBLISH, and reads their acknowledgements.
	device, err := net.Dial("tcp", gateway.Addr())
	if err != nil {
		log.Fatal(err)
	}
	defer device.Close()
	fmt.Fprint(device, "\x10\x0d\x00\x04MQTT\x04\x02\x00\x00\x00\x01d", "\x32\x13\x00\x0bhall/degree\x00\x0121.5")
	if _, err := io.ReadFull(device, make([]byte, 8)); err != nil {
		log.Fatal(err)
	}

	client, err := cluster.Connect(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"mqtt.messages"}})
	if err != nil {
		log.Fatal(err)
	}
	for record, err := range consumer.Records(ctx) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s: %s\n", record.Key, record.Value)
		break
	}
	// Output: hall/degree: 21.5
}
