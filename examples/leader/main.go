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
	ensemble, err := zk.Open(ctx, os.Getenv("ZK")) // node:data?hosts=a,b,c&secret-file=secret
	if err != nil {
		log.Fatal(err)
	}
	selector := recipes.NewLeaderSelector(ensemble.Connect, "/scheduler")
	log.Fatal(selector.Run(ctx, func(leading context.Context, _ *zk.Client, _ *recipes.Grant) error {
		log.Print("this process leads")
		<-leading.Done() // a service would work until then
		return nil
	}))
}
