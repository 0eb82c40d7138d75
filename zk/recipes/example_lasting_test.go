package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// A map with watches and compare-and-set, on three members. A key is a znode, reads are local, and the map keeps
// working after an expired session. Each replica of a service would open one member, over TCP.
func Example_replicatedMap() {
	ctx, network := context.Background(), zk.NewMemoryNetwork()
	dir, err := os.MkdirTemp("", "map")
	check(err)
	defer os.RemoveAll(dir)
	check(os.WriteFile(dir+"/secret", []byte("vivarium_secret_v1_"+strings.Repeat("5c", 32)), 0o600)) // "vivarium secret" makes one
	opened := make(chan *zk.Connector)
	for id := 1; id <= 3; id++ {
		go func() {
			address := fmt.Sprintf("node:%s/%d?id=%[2]d&hosts=a,b,c&secret-file=%[1]s/secret&network=custom", dir, id)
			member, err := zk.OpenWith(ctx, address, zk.ClientConfig{Network: network})
			check(err)
			opened <- member
		}()
	}
	members := []*zk.Connector{<-opened, <-opened, <-opened}
	for _, member := range members {
		defer member.Close()
	}

	session := recipes.NewSharedSession(members[0].Connect)
	prices := recipes.NewLastingCache(session, "/prices")
	prices.OnEvent = func(e recipes.CacheEvent) { fmt.Printf("%v %q %q\n", e.Type, e.Node.Path, e.Node.Data) }
	check(prices.Start(ctx))

	client, err := session.Client(ctx)
	check(err)
	check(client.Put(ctx, "/prices/tea", []byte("3")))
	check(prices.Sync(ctx)) // the copy shows that write
	tea, _ := prices.Node("/prices/tea")

	_, err = client.Set(ctx, tea.Path, []byte("4"), tea.Stat.Version)
	check(err)
	check(prices.Sync(ctx))
	_, err = client.Set(ctx, tea.Path, []byte("5"), tea.Stat.Version)
	fmt.Println("conflict:", errors.Is(err, zk.ErrBadVersion))
	// Output:
	// initialized "" ""
	// created "/prices" ""
	// created "/prices/tea" "3"
	// updated "/prices/tea" "4"
	// conflict: true
}

// Every handler in every replica waits for a limiter at the same path.
func ExampleRateLimiter() {
	ctx := context.Background()
	ensemble, err := zk.Open(ctx, "mem:")
	check(err)
	defer ensemble.Close()

	session := recipes.NewSharedSession(ensemble.Connect) // or bus.ConnectZookeeper
	limit := recipes.NewRateLimiter(session, "/limits/mail", time.Second/100)
	for _, to := range []string{"ann", "bob"} {
		check(limit.Wait(ctx))
		fmt.Println("mail to", to)
	}
	// Output:
	// mail to ann
	// mail to bob
}

func ExampleSharedSession_WithLock() {
	ctx := context.Background()
	ensemble, err := zk.Open(ctx, "mem:")
	check(err)
	defer ensemble.Close()
	session := recipes.NewSharedSession(ensemble.Connect)

	check(session.WithLock(ctx, "/locks/orders/17", func(held context.Context, client *zk.Client, _ *recipes.Grant) error {
		fmt.Println("shipping order 17")
		return client.Put(held, "/orders/17", []byte("shipped"))
	}))
	// Output: shipping order 17
}

func ExampleNewLastingConfigWatch() {
	ctx := context.Background()
	ensemble, err := zk.Open(ctx, "mem:")
	check(err)
	defer ensemble.Close()
	session := recipes.NewSharedSession(ensemble.Connect)

	for config, err := range recipes.NewLastingConfigWatch(session, "/config/stars").Values(ctx) {
		check(err)
		fmt.Printf("%v %q\n", config.Exists, config.Data)
		if len(config.Data) == 2 {
			break
		}
		client, err := session.Client(ctx)
		check(err)
		check(client.Update(ctx, "/config/stars", func(old []byte) ([]byte, error) { return append(old, '*'), nil }))
	}
	// Output:
	// false ""
	// true "*"
	// true "**"
}

// Each instance of a service registers itself, and its callers pick one.
func ExampleNewLastingService() {
	ctx, stop := context.WithCancel(context.Background())
	ensemble, err := zk.Open(ctx, "mem:")
	check(err)
	defer ensemble.Close()
	session := recipes.NewSharedSession(ensemble.Connect)

	me := recipes.Instance{Service: "search", ID: "search-1", Address: "10.0.0.1", Port: 8080}
	registrar := recipes.NewRegistrar(ensemble.Connect, "/services", me)
	ended := make(chan error, 1)
	go func() { ended <- registrar.Run(ctx) }() // keeps the instance registered until ctx ends

	search, err := recipes.NewLastingService(ctx, session, "/services", "search")
	check(err)

	for instances, err := range search.Watch(ctx) {
		check(err)
		if len(instances) > 0 {
			break
		}
	}

	instance, err := search.Pick() // for each request
	check(err)

	fmt.Println(instance.Address, instance.Port)
	stop()
	fmt.Println(<-ended)
	// Output:
	// 10.0.0.1 8080
	// context canceled
}
