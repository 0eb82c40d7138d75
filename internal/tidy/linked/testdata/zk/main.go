// This program uses only the client of zk. TestClientsLinkNoServer builds it.
package main

import (
	"context"
	"log"
	"os"

	"github.com/vivarium-go/vivarium/zk"
)

func main() {
	ctx := context.Background()
	client, err := zk.Connect(ctx, zk.ClientConfig{Servers: os.Args[1:]})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	log.Println(client.Create(ctx, "/example", nil, zk.Ephemeral))
	log.Println(client.Get(ctx, "/example"))
}
