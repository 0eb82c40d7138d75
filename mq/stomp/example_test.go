package stomp_test

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/stomp"
)

// A client sends a message to a queue, and receives it.
func Example() {
	ctx := context.Background()
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer cluster.Close()
	gateway, err := stomp.Start(ctx, stomp.Config{Cluster: cluster, Address: "127.0.0.1:0"})
	if err != nil {
		log.Fatal(err)
	}
	defer gateway.Shutdown(ctx)

	// Any STOMP client will do. This one writes its frames by hand.
	conn, err := net.Dial("tcp", gateway.Addr())
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	responses := bufio.NewReader(conn)
	for _, frame := range []string{
		"CONNECT\naccept-version:1.2\nhost:/\n\n",
		"SEND\ndestination:/queue/orders\nreceipt:1\n\ntwo pizzas",
		"SUBSCRIBE\nid:kitchen\ndestination:/queue/orders\n\n",
	} {
		fmt.Fprint(conn, frame, "\x00")
		response, err := responses.ReadString(0)
		if err != nil {
			log.Fatal(err)
		}
		head, body, _ := strings.Cut(strings.Trim(response, "\x00"), "\n\n")
		fmt.Printf("%s %q\n", strings.Fields(head)[0], body)
	}
	// Output:
	// CONNECTED ""
	// RECEIPT ""
	// MESSAGE "two pizzas"
}
