package zkclients

import (
	"context"
	"fmt"
	"log"
	"net"
	"time"

	gozk "github.com/go-zookeeper/zk"

	"github.com/vivarium-go/vivarium/zk"
)

// hosts is a HostProvider that looks no name up: in memory there is no DNS.
type hosts struct {
	servers     []string
	next, tried int
}

func (h *hosts) Init(servers []string) error { h.servers = servers; return nil }
func (h *hosts) Len() int                    { return len(h.servers) }
func (h *hosts) Connected()                  { h.tried = 0 }

// Next gives the next server; retryStart says that all were tried in vain, and has the
// client pause.
func (h *hosts) Next() (server string, retryStart bool) {
	h.next++
	h.tried++
	return h.servers[h.next%len(h.servers)], h.tried > len(h.servers)
}

// go-zookeeper on an ensemble in this process, over its network in memory. It is told
// how to dial, and by a HostProvider not to look names up.
func Example_goZookeeper() {
	ctx := context.Background()
	ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 3})
	if err != nil {
		log.Fatal(err)
	}
	defer ensemble.Close()

	cfg := ensemble.ClientConfig()
	dialer := func(network, address string, timeout time.Duration) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return cfg.Network.DialContext(ctx, network, address)
	}
	client, _, err := gozk.Connect(cfg.Servers, 10*time.Second, gozk.WithDialer(dialer), gozk.WithHostProvider(&hosts{}), gozk.WithLogInfo(false))
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	path, err := client.Create("/greeting", []byte("hello"), 0, gozk.WorldACL(gozk.PermAll))
	fmt.Println(path, err)
	data, _, err := client.Get("/greeting")
	fmt.Println(string(data), err)
	// Output:
	// /greeting <nil>
	// hello <nil>
}
