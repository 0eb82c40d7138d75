//go:build integration

package client_test

import (
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// BenchmarkReplicatedRecord counts what the client and three brokers in memory allocate for one record that is waited
// for.
func BenchmarkReplicatedRecord(b *testing.B) {
	for _, tcp := range []bool{false, true} {
		for _, size := range []int{100, 500_000} {
			b.Run(fmt.Sprintf("tcp=%t/bytes=%d", tcp, size), func(b *testing.B) {
				ctx, cfg := b.Context(), mq.ClusterConfig{Broker: mq.Config{LogRetentionBytes: 16 << 20, ZookeeperSessionTimeout: 30 * time.Second}}
				if tcp {
					cfg.Network = &struct {
						net.Dialer
						net.ListenConfig
					}{}
				}
				cluster, err := mq.StartCluster(ctx, cfg)
				require.NoError(b, err)
				defer cluster.Close()
				client, err := cluster.Connect(ctx)
				require.NoError(b, err)
				require.NoError(b, client.CreateTopic(ctx, mq.TopicSpec{Name: "t"}))
				p, err := client.NewProducer(mq.ProducerConfig{})
				require.NoError(b, err)
				r := &mq.Record{Topic: "t", Value: make([]byte, size)}
				require.NoError(b, p.SendSync(ctx, r))
				b.ReportAllocs()
				for b.Loop() {
					if err := p.SendSync(ctx, r); err != nil {
						b.Fatal(err)
					}
				}
			})
		}
	}
}
