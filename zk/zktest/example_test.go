package zktest_test

import (
	"context"
	"fmt"
	"log"

	"github.com/vivarium-go/vivarium/zk"
)

// An ensemble takes writes while the disk of a follower hangs. In a test, [zktest.Start] and [zktest.Ensemble.HangDisk]
// do the same.
func Example_hangingDisk() {
	ctx := context.Background()
	ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer ensemble.Close()
	sick := ensemble.Leader()%3 + 1
	cfg := ensemble.ClientConfig()
	cfg.Servers = []string{cfg.Servers[sick%3]} // another server
	client, err := zk.Connect(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	ensemble.Disk(sick).Hang()
	fmt.Println(client.Create(ctx, "/config", nil, zk.Persistent))
	// Output:
	// /config <nil>
}
