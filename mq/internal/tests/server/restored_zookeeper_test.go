//go:build integration

package server_test

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// restoreStage has one ZooKeeper server and two brokers.
type restoreStage struct {
	*testing.T
	ctx     context.Context
	network *zk.MemoryNetwork
	disks   [2]*vfs.Mem
	brokers [2]*mq.Broker
	client  *mq.Client
}

func (s *restoreStage) startServer(disk *vfs.Mem) *zk.Server {
	server := harness.Must(zk.StartServer(s.ctx, zk.Config{
		ID: 1, Servers: []zk.ServerSpec{{ID: 1, Peer: "zk:2888"}}, Peers: s.network, Bootstrap: true,
		Clients: []zk.Endpoint{{Network: s.network, Address: "zk:2181"}}, DataDir: "data", FS: disk, Logger: slog.New(slog.DiscardHandler),
	}))
	s.Cleanup(func() { _ = server.Close() })
	return server
}

// deploy starts or restarts the brokers.
func (s *restoreStage) deploy() {
	for i, old := range s.brokers {
		if old != nil {
			require.NoError(s, old.Shutdown(s.ctx))
		}
		broker := harness.Must(mq.StartBroker(s.ctx, mq.Config{
			BrokerID: int32(i), Network: s.network, Listeners: []mq.Listener{{Address: fmt.Sprintf("mq-%d:9092", i)}}, DataDir: "data", FS: s.disks[i],
			Zookeeper: zk.ClientConfig{Servers: []string{"zk:2181"}, Network: s.network}, Logger: slog.New(slog.DiscardHandler),
		}))
		s.Cleanup(func() { _ = broker.Close() })
		s.brokers[i] = broker
		testwait.Sleep(2 * time.Second)
	}
}

// After a short outage the brokers may keep their sessions, and after a long one they rejoin.
func TestHealthFailsAfterZooKeeperWasRestored(t *testing.T) {
	for lost, change := range map[string]func(*restoreStage){
		"nothing":    func(*restoreStage) {},
		"a deploy":   (*restoreStage).deploy,
		"a topic":    func(s *restoreStage) { require.NoError(s, s.client.CreateTopic(s.ctx, mq.TopicSpec{Name: "new"})) },
		"a deletion": func(s *restoreStage) { require.NoError(s, s.client.DeleteTopics(s.ctx, "spare")) },
	} {
		for _, outage := range []time.Duration{0, 20 * time.Second} {
			t.Run(fmt.Sprint(lost, "/", outage), func(t *testing.T) {
				harness.InBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
					s := &restoreStage{T: t, ctx: ctx, network: zk.NewMemoryNetwork(), disks: [2]*vfs.Mem{vfs.NewMem(), vfs.NewMem()}}
					disk := vfs.NewMem()
					server := s.startServer(disk)
					s.deploy()
					s.client = harness.Must(mq.Connect(ctx, mq.ClientConfig{Seeds: s.brokers[0].Addrs(), Network: s.network}))
					defer s.client.Close()
					require.NoError(t, s.client.CreateTopics(ctx, mq.TopicSpec{Name: "t"}, mq.TopicSpec{Name: "spare"}, mq.TopicSpec{Name: "gone"}))
					require.NoError(t, s.client.DeleteTopics(ctx, "gone"))
					testwait.Sleep(5 * time.Second)

					backup := disk.Clone()
					change(s)
					require.NoError(t, server.Close())
					testwait.Sleep(outage)
					s.startServer(backup)
					testwait.Sleep(30 * time.Second)
					for _, b := range s.brokers {
						if lost == "nothing" {
							require.NoError(t, b.Health())
							continue
						}
						require.ErrorIs(t, b.Health(), mq.ErrNotServing)
						require.Regexp(t, "older copy: restart all brokers", b.HealthDetails())
					}

					s.deploy()
					require.NoError(t, harness.Must(s.client.NewProducer(mq.ProducerConfig{})).SendSync(ctx, &mq.Record{Topic: "t"}))
					require.NotRegexp(t, "older copy", s.brokers[0].HealthDetails())
				})
			})
		}
	}
}
