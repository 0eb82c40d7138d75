package zk

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
)

// A client whose session outlasts an outage is served soon after it, whether its connection or its dial was waiting for
// a retransmission.
func TestClientGoesOnSoonAfterAnOutage(t *testing.T) {
	for _, outage := range []time.Duration{7 * time.Second, 13 * time.Second, 26 * time.Second, 112 * time.Second} {
		t.Run(fmt.Sprint(outage), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := memnet.New()
				network.BackOff()
				s, err := StartServer(t.Context(), Config{
					ID: 1, Servers: []ServerSpec{{ID: 1, Peer: "zk:2888"}}, Peers: network, Bootstrap: true, MaxSessionTimeout: time.Hour,
					Clients: []Endpoint{{Network: network.Host("zk"), Address: "zk:2181"}},
				})
				require.NoError(t, err)
				defer s.Close()
				c, err := Connect(t.Context(), ClientConfig{Servers: []string{"zk:2181"}, Network: network.Host("app"), SessionTimeout: 2 * time.Minute})
				require.NoError(t, err)
				defer c.Close()

				network.Partition("app", "zk")
				time.AfterFunc(outage, network.Heal)
				ctx, cancel := context.WithTimeout(t.Context(), outage+4*time.Second)
				defer cancel()
				_, _, err = c.Get(ctx, "/")
				require.NoError(t, err)
			})
		})
	}
}
