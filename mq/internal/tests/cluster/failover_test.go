//go:build integration

package cluster

import (
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/zk"
)

// longSession is far longer than a failover, in the time of a bubble.
const longSession = 10 * time.Second

// gatedNetwork is a network in memory whose dials to an address can be made to fail.
type gatedNetwork struct {
	brokercfg.Network
	mu    sync.Mutex
	dials int
	shut  map[string]error
	conns map[string][]net.Conn
}

func (n *gatedNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, addr)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.dials++
	if err == nil {
		n.conns[addr] = append(n.conns[addr], c)
	}
	if n.shut[addr] != nil {
		n.breakLocked(addr)
		return nil, n.shut[addr]
	}
	return c, err
}

// fail breaks the connections to an address, and has further dials end with err.
func (n *gatedNetwork) fail(addr string, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.shut[addr] = err
	n.breakLocked(addr)
}

func (n *gatedNetwork) breakLocked(addr string) {
	for _, c := range n.conns[addr] {
		_ = c.Close()
	}
	delete(n.conns, addr)
}

func (n *gatedNetwork) dialed() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.dials
}

// failoverStage is three brokers, each the leader of one partition of topic t.
type failoverStage struct {
	*rawClient
	net           *gatedNetwork
	zk            *zk.Client
	victim, other int32
}

// withVictims runs fn with the controller as the victim, and with another broker.
func withVictims(t *testing.T, properties map[string]string, fn func(ctx context.Context, t *testing.T, s failoverStage)) {
	for i, name := range []string{"controller", "another"} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 2*time.Minute, func(ctx context.Context, t *testing.T) {
				nw := &gatedNetwork{Network: zk.NewMemoryNetwork(), shut: map[string]error{}, conns: map[string][]net.Conn{}}
				c := startTestCluster(ctx, t, localcluster.Config{Servers: 1, Network: nw, Broker: brokercfg.Config{ZookeeperSessionTimeout: longSession, Properties: properties}})
				s := failoverStage{rawClient: newRawClient(ctx, t, c), net: nw, victim: (c.Controller()-1+int32(i))%3 + 1}
				defer s.close()
				s.other = s.victim%3 + 1
				s.zk = c.Broker(s.other).View().Session().ZK
				s.create("t", 3, 3, nil)
				s.produceToAll()
				synctest.Wait() // for the brokers to have dialed each other
				fn(ctx, t, s)
			})
		})
	}
}

func (s failoverStage) produceToAll() {
	for p := range int32(3) {
		s.mustProduce("t", p, -1, records(nil, "v"))
	}
}

func (s failoverStage) metadata() *kmsg.MetadataResponse {
	return s.do(s.other, &kmsg.MetadataRequest{Version: 9}).(*kmsg.MetadataResponse)
}

func (s failoverStage) leads(topic string) bool {
	return slices.ContainsFunc([]int32{0, 1, 2}, func(p int32) bool { return s.c.Leader(topic, p) == s.victim })
}

func (s failoverStage) stat(path string) zk.Stat {
	_, st, err := s.zk.Get(s.ctx, path)
	require.NoError(s.t, err, path)
	return st
}

func TestFailoverBeforeTheSessionEnds(t *testing.T) {
	withVictims(t, nil, func(ctx context.Context, t *testing.T, s failoverStage) {
		coordinator := func(group int) int32 {
			resp := s.do(s.other, &kmsg.FindCoordinatorRequest{Version: 2, CoordinatorKey: fmt.Sprint("g", group)}).(*kmsg.FindCoordinatorResponse)
			require.Zero(t, resp.ErrorCode)
			return resp.NodeID
		}
		group := 0
		for coordinator(group) != s.victim {
			group++
		}
		require.NoError(t, s.c.Kill(s.victim))
		synctest.Wait()
		require.NotEqual(t, s.victim, coordinator(group), "the first answer names the successor")
		s.produceToAll()
		s.create("later", 3, 3, nil)
		s.awaitTopic("later")
		md := s.metadata()
		require.Len(t, md.Brokers, 2)
		require.NotContains(t, []int32{-1, s.victim}, md.ControllerID)
		for _, topic := range md.Topics {
			for _, p := range topic.Partitions {
				require.Len(t, p.ISR, 2)
				require.Equal(t, []int32{s.victim}, p.OfflineReplicas)
			}
		}
		s.stat(zklayout.BrokerPath(s.victim))
		s.stat(zklayout.SuspicionPath(s.victim))

		elected := s.stat(zklayout.ControllerPath)
		testwait.Until(t, "the suspicion ends with the session", func() bool { return s.stat(zklayout.SuspicionsPath).NumChildren == 0 })
		require.Equal(t, elected, s.stat(zklayout.ControllerPath), "the old session does not take the successor's znode with it")
		require.NoError(t, s.c.Restart(ctx, s.victim))
		testwait.Until(t, "the broker is in sync again", func() bool { return len(s.c.InSync("t", 0)) == 3 })
	})
}

// A producer can notice a kill, and ask for metadata, before the broker that it asks has noticed.
func TestFailoverThatAClientNoticesFirst(t *testing.T) {
	withVictims(t, nil, func(_ context.Context, t *testing.T, s failoverStage) {
		conn, req := s.conns[s.other], &kmsg.MetadataRequest{Version: 9}
		require.NoError(t, conn.Send(req))
		synctest.Wait()
		require.NoError(t, s.c.Kill(s.victim))
		resp, err := conn.Receive(req, conn.LastSent())
		require.NoError(t, err)
		for _, p := range resp.(*kmsg.MetadataResponse).Topics[0].Partitions {
			require.NotContains(t, []int32{-1, s.victim}, p.Leader)
		}
	})
}

func TestSuspectedBrokerKeepsWhatNoOtherHas(t *testing.T) {
	withVictims(t, nil, func(_ context.Context, t *testing.T, s failoverStage) {
		s.create("single", 3, 1, nil)
		require.NoError(t, s.c.Kill(s.victim))
		synctest.Wait()
		md := s.metadata() // waits for the elections
		require.Len(t, md.Brokers, 3)
		for _, topic := range md.Topics {
			leads := slices.ContainsFunc(topic.Partitions, func(p kmsg.MetadataResponseTopicPartition) bool { return p.Leader == s.victim })
			require.Equal(t, *topic.Topic == "single", leads, *topic.Topic)
		}
	})
}

func TestLiveBrokerThatRefusesIsSuspectedOnce(t *testing.T) {
	rebalance := map[string]string{"leader.imbalance.check.interval.seconds": "1"}
	withVictims(t, rebalance, func(ctx context.Context, t *testing.T, s failoverStage) {
		addr := s.c.Broker(s.victim).Addr()
		s.net.fail(addr, syscall.ECONNREFUSED)
		s.produceToAll()
		pause(ctx, zksession.RefuteAfter/2)
		require.Zero(t, s.stat(zklayout.SuspicionsPath).NumChildren, "the broker fetches")
		before := s.c.Broker(s.other).View().Image()
		pause(ctx, longSession)
		require.Same(t, before, s.c.Broker(s.other).View().Image(), "nothing changes any more")
		require.EqualValues(t, 2, s.stat(zklayout.SuspicionsPath).Cversion, "created and deleted")
		require.False(t, s.leads("t"))
		require.Len(t, s.c.InSync("t", 0), 3)

		s.net.fail(addr, nil)
		testwait.Until(t, "it leads again once it accepts connections", func() bool { return s.leads("t") })
		require.NoError(t, s.c.Kill(s.victim))
		s.produceToAll()
		s.stat(zklayout.BrokerPath(s.victim))
	})
}

func TestBrokerWithNothingToFetchRefutes(t *testing.T) {
	withVictims(t, nil, func(ctx context.Context, t *testing.T, s failoverStage) {
		s.do(s.other, &kmsg.DeleteTopicsRequest{Version: 4, TopicNames: []string{"t"}, TimeoutMillis: 5000})
		s.net.fail(s.c.Broker(s.victim).Addr(), syscall.ECONNREFUSED)
		testwait.Until(t, "it is suspected", func() bool { return len(s.metadata().Brokers) == 2 })
		testwait.Until(t, "it is back", func() bool { return len(s.metadata().Brokers) == 3 })
	})
}

func TestOnlyRefusalsRaiseSuspicions(t *testing.T) {
	withVictims(t, nil, func(ctx context.Context, t *testing.T, s failoverStage) {
		dials := s.net.dialed()
		pause(ctx, longSession)
		require.Equal(t, dials, s.net.dialed(), "no broker dials while all is well")
		for _, err := range []error{nil, syscall.ECONNRESET, syscall.EHOSTUNREACH, os.ErrDeadlineExceeded} {
			s.net.fail(s.c.Broker(s.victim).Addr(), err)
			pause(ctx, 3*zksession.RedialPauseMax)
			require.Zero(t, s.stat(zklayout.SuspicionsPath).Cversion, "%v", err)
		}
	})
}

func TestFailoverSwitchedOff(t *testing.T) {
	withVictims(t, map[string]string{"fast.failover.enable": "false"}, func(_ context.Context, t *testing.T, s failoverStage) {
		require.NoError(t, s.c.Kill(s.victim))
		s.produceToAll()
		require.Zero(t, s.stat(zklayout.SuspicionsPath).Cversion)
	})
}
