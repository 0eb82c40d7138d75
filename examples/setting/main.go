package main

import (
	"context"
	"log"
	"os"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

func main() {
	ctx := context.Background()
	ensemble, err := zk.Open(ctx, os.Getenv("ZK"))
	check(err)
	session := recipes.NewSharedSession(ensemble.Connect)
	client, err := session.Client(ctx)
	check(err)
	check(client.Put(ctx, "/config/color", []byte("green")))

	for color, err := range recipes.NewLastingConfigWatch(session, "/config/color").Values(ctx) {
		check(err)
		log.Printf("the color is %s", color.Data)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
