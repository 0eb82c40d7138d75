package mq

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
)

// groupTrial is the group g on the topic t of six partitions, on brokers of ours.
type groupTrial struct {
	t       *testing.T
	ctx     context.Context
	cluster *Cluster
	client  *Client
	loops   sync.WaitGroup

	mu   sync.Mutex
	sent int
	seen map[string]int // how often each value was consumed
}

func withGroupTrial(t *testing.T, cfg ClusterConfig, fn func(t *testing.T, g *groupTrial)) {
	cfg.Brokers, cfg.Servers = max(cfg.Brokers, 1), 1
	withClient(t, cfg, func(ctx context.Context, t *testing.T, cluster *Cluster, client *Client) {
		ctx, cancel := context.WithCancel(ctx)
		g := &groupTrial{t: t, ctx: ctx, cluster: cluster, client: client, seen: map[string]int{}}
		defer g.loops.Wait()
		defer cancel()
		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t", Partitions: 6}))
		fn(t, g)
	})
}

func (g *groupTrial) join(cfg ConsumerConfig) *Consumer {
	cfg.Group, cfg.Topics = "g", []string{"t"}
	c, err := g.client.NewConsumer(cfg)
	require.NoError(g.t, err)
	return c
}

// count has a consumer count what it gets, until stop has closed it.
func (g *groupTrial) count(c *Consumer) (stop func()) {
	ctx, cancel := context.WithCancel(g.ctx)
	done := make(chan struct{})
	g.loops.Go(func() {
		defer close(done)
		for r, err := range c.Records(ctx) {
			if err != nil {
				g.t.Error(err)
				return
			}
			g.mu.Lock()
			g.seen[string(r.Value)]++
			g.mu.Unlock()
		}
	})
	return func() {
		cancel()
		<-done
		require.NoError(g.t, c.Close())
	}
}

// feed produces records until finish is called, which checks that each is counted once.
func (g *groupTrial) feed() (finish func()) {
	p, err := g.client.NewProducer(ProducerConfig{})
	require.NoError(g.t, err)
	ctx, cancel := context.WithCancel(g.ctx)
	done := make(chan struct{})
	g.loops.Go(func() {
		defer close(done)
		for ; g.client.sleep(ctx, 20*time.Millisecond) == nil; g.sent++ {
			value := fmt.Append(nil, g.sent)
			if err := p.SendSync(g.ctx, &Record{Topic: "t", Key: value, Value: value}); err != nil {
				g.t.Error(err)
			}
		}
	})
	return func() {
		cancel()
		<-done
		testwait.Until(g.t, "every record is consumed", func() bool {
			g.mu.Lock()
			defer g.mu.Unlock()
			for value, n := range g.seen {
				require.Equal(g.t, 1, n, "deliveries of record %s", value)
			}
			return len(g.seen) == g.sent
		})
	}
}

// settle waits until the members share the partitions evenly in a stable group, and returns its type and assignor.
func (g *groupTrial) settle(members ...*Consumer) string {
	g.t.Helper()
	var info GroupInfo
	testwait.Until(g.t, "the group settles", func() bool {
		var err error
		info, err = g.client.DescribeGroup(g.ctx, "g")
		require.NoError(g.t, err)
		return info.State == "Stable" && len(info.Members) == len(members) &&
			!slices.ContainsFunc(members, func(c *Consumer) bool { return len(c.Assignment()) != 6/len(members) })
	})
	if info.Type == "" {
		info.Type = "classic"
	}
	return info.Type + " " + info.Protocol
}

func TestGroupProtocolChoice(t *testing.T) {
	withGroupTrial(t, ClusterConfig{}, func(t *testing.T, g *groupTrial) {
		for _, c := range []struct {
			want string
			cfg  ConsumerConfig
		}{
			{"consumer range", ConsumerConfig{}},
			{"classic range", ConsumerConfig{GroupProtocol: GroupProtocolClassic}},
			{"consumer uniform", ConsumerConfig{GroupProtocol: GroupProtocolConsumer}},
			{"classic roundrobin", ConsumerConfig{Assignors: []Assignor{RoundRobinAssignor}}},
			{"consumer range", ConsumerConfig{GroupProtocol: GroupProtocolConsumer, Assignors: []Assignor{RangeAssignor}}},
			{"classic range", ConsumerConfig{OnAssigned: func(context.Context, *Consumer, []TopicPartition) {}}},
			{"classic range", ConsumerConfig{InstanceID: "i"}},
		} {
			member := g.join(c.cfg)
			require.Equal(t, c.want, g.settle(member))
			require.NoError(t, member.Close())
		}
		_, err := g.client.NewConsumer(ConsumerConfig{Topics: []string{"t"}, GroupProtocol: 3})
		require.ErrorContains(t, err, "GroupProtocol: 3 is none of")
		_, err = g.client.NewConsumer(ConsumerConfig{Topics: []string{"t"}, GroupProtocol: GroupProtocolConsumer, Assignors: []Assignor{RoundRobinAssignor}})
		require.ErrorContains(t, err, "can only be RangeAssignor")
		for _, protocol := range []GroupProtocol{GroupProtocolAuto, GroupProtocolConsumer} {
			require.ErrorIs(t, g.firstError(g.join(ConsumerConfig{GroupProtocol: protocol, SessionTimeout: time.Hour})), ErrInvalidSessionTimeout)
		}
	})
}

func TestConsumerFallsBack(t *testing.T) {
	const key = "group.coordinator.rebalance.protocols"
	require.ErrorContains(t, Config{Properties: map[string]string{key: "classic,consumr"}}.Validate(), `"consumr" is none of`)
	withGroupTrial(t, ClusterConfig{Broker: Config{Properties: map[string]string{key: "classic"}}}, func(t *testing.T, g *groupTrial) {
		require.Equal(t, "classic range", g.settle(g.join(ConsumerConfig{}), g.join(ConsumerConfig{GroupProtocol: GroupProtocolConsumer})))
	})
}

// firstError returns the error of what a consumer yields first, and closes it.
func (g *groupTrial) firstError(c *Consumer) error {
	defer c.Close()
	for _, err := range c.Records(g.ctx) {
		return err
	}
	return nil
}

// The members commit only when they give partitions back, so a single refused commit would show as records that come
// twice.
func TestGroupMovesBetweenProtocols(t *testing.T) {
	withGroupTrial(t, ClusterConfig{Brokers: 3}, func(t *testing.T, g *groupTrial) {
		finish := g.feed()
		members, stops := make([]*Consumer, 3), make([]func(), 3)
		start := func(i int, protocol GroupProtocol) {
			members[i] = g.join(ConsumerConfig{GroupProtocol: protocol, AutoCommitInterval: time.Hour})
			stops[i] = g.count(members[i])
		}
		for i := range members {
			start(i, GroupProtocolClassic)
		}
		require.Equal(t, "classic range", g.settle(members...))
		for n, protocol := range []GroupProtocol{GroupProtocolAuto, GroupProtocolConsumer, GroupProtocolAuto, GroupProtocolClassic, GroupProtocolClassic} {
			stops[n%3]()
			start(n%3, protocol)
			require.Equal(t, "consumer range", g.settle(members...))
			if n == 1 {
				coordinator := &groupClient{c: g.client, group: "g"}
				_, err := coordinator.find(g.ctx)
				require.NoError(t, err)
				require.NoError(t, g.cluster.Kill(coordinator.mu.broker))
				g.settle(members...)
			}
		}
		stops[2]()
		start(2, GroupProtocolClassic)
		require.Equal(t, "classic range", g.settle(members...))
		finish()
	})
}

// renamedAssignor is one that other members do not have.
type renamedAssignor struct{ Assignor }

func (renamedAssignor) Name() string { return "custom" }

// Members that have not chosen a protocol agree on an assignor with classic ones as classic members do.
func TestAutoProtocolKeepsClassicAssignors(t *testing.T) {
	withGroupTrial(t, ClusterConfig{}, func(t *testing.T, g *groupTrial) {
		finish := g.feed()
		member := func(assignors ...Assignor) *Consumer {
			c := g.join(ConsumerConfig{AutoCommitInterval: time.Hour, Assignors: assignors})
			g.count(c)
			return c
		}
		first := member()
		require.Equal(t, "consumer range", g.settle(first))
		require.ErrorIs(t, g.firstError(g.join(ConsumerConfig{Assignors: []Assignor{renamedAssignor{RangeAssignor}}})), ErrInconsistentGroupProtocol)
		second := member(RoundRobinAssignor)
		require.Equal(t, "classic roundrobin", g.settle(first, second))
		require.Equal(t, "classic roundrobin", g.settle(first, second, member()))
		finish()
	})
}

func TestOnlyMovingPartitionsStop(t *testing.T) {
	withGroupTrial(t, ClusterConfig{}, func(t *testing.T, g *groupTrial) {
		calls, release := make(chan string, 8), make(chan struct{})
		first := g.join(ConsumerConfig{
			GroupProtocol: GroupProtocolConsumer, SessionTimeout: time.Second,
			OnAssigned: func(_ context.Context, _ *Consumer, tps []TopicPartition) { calls <- fmt.Sprint("assigned ", len(tps)) },
			OnRevoked: func(ctx context.Context, c *Consumer, tps []TopicPartition) {
				calls <- fmt.Sprint("revoked ", len(tps))
				<-release
				calls <- fmt.Sprint("committed ", c.Commit(ctx))
			},
		})
		g.count(first)
		require.Equal(t, "assigned 6", <-calls)
		second := g.join(ConsumerConfig{GroupProtocol: GroupProtocolConsumer, AutoCommitInterval: time.Hour})
		stop := g.count(second)
		require.Equal(t, "revoked 3", <-calls)
		finish := g.feed()
		testwait.Until(t, "the others go on for longer than a session while the callback runs", func() bool {
			g.mu.Lock()
			defer g.mu.Unlock()
			return len(g.seen) > 60
		})
		require.Empty(t, second.Assignment())
		close(release)
		require.Equal(t, "committed <nil>", <-calls)
		g.settle(first, second)
		stop()
		require.Equal(t, "assigned 3", <-calls)
		finish()
	})
}

// A member that is cut off has dropped its partitions when another gets them, after its own session timeout or the
// group's. Time is the bubble's.
func TestSessionUnderTheConsumerProtocol(t *testing.T) {
	withGroupTrial(t, ClusterConfig{}, func(t *testing.T, g *groupTrial) {
		network := g.cluster.Network().(*zk.MemoryNetwork)
		remote, err := Connect(g.ctx, ClientConfig{Seeds: g.cluster.Addrs(), Network: network.Host("remote")})
		require.NoError(t, err)
		defer remote.Close()
		far, err := remote.NewConsumer(ConsumerConfig{Group: "g", Topics: []string{"t"}})
		require.NoError(t, err)
		near := g.join(ConsumerConfig{})
		for _, session := range []time.Duration{10 * time.Second, 3 * time.Second} {
			require.Equal(t, "consumer range", g.settle(near, far))
			network.Partition("remote", "mq-1")
			cut := time.Now()
			g.settle(near)
			require.Empty(t, far.Assignment())
			require.WithinDuration(t, cut.Add(session), time.Now(), 1200*time.Millisecond)
			require.NoError(t, g.client.AlterGroupConfigs(g.ctx, "g",
				ConfigChange{Name: "consumer.session.timeout.ms", Value: "3000"}, ConfigChange{Name: "consumer.heartbeat.interval.ms", Value: "500"}))
			network.Heal()
		}
	})
}

func TestStaticMemberOfTheConsumerProtocol(t *testing.T) {
	withGroupTrial(t, ClusterConfig{}, func(t *testing.T, g *groupTrial) {
		cfg := ConsumerConfig{GroupProtocol: GroupProtocolConsumer, InstanceID: "i"}
		static, other := g.join(cfg), g.join(ConsumerConfig{GroupProtocol: GroupProtocolConsumer})
		g.settle(static, other)
		had := static.Assignment()
		before, _ := static.group.membership()
		require.ErrorIs(t, g.firstError(g.join(cfg)), ErrUnreleasedInstanceID)
		require.NoError(t, static.Close())
		static = g.join(cfg)
		g.settle(static, other)
		require.Equal(t, had, static.Assignment())
		after, _ := static.group.membership()
		require.Equal(t, before, after, "the group's epoch")
	})
}

func TestConsumerProtocolFollowsTopics(t *testing.T) {
	withGroupTrial(t, ClusterConfig{}, func(t *testing.T, g *groupTrial) {
		c := g.join(ConsumerConfig{})
		g.settle(c)
		require.NoError(t, g.client.DeleteTopics(g.ctx, "t"))
		require.NoError(t, g.client.CreateTopic(g.ctx, TopicSpec{Name: "t", Partitions: 2}))
		testwait.Until(t, "the member has the new topic", func() bool { return len(c.Assignment()) == 2 })
		finish := g.feed()
		g.count(c)
		require.NoError(t, g.client.CreatePartitions(g.ctx, "t", 6))
		g.settle(c)
		finish()
	})
}

// A transaction is aborted while some of its partitions are being given back. The next one, on the others, must not
// commit how far it had got there.
func TestAbortWhilePartitionsMove(t *testing.T) {
	withGroupTrial(t, ClusterConfig{}, func(t *testing.T, g *groupTrial) {
		finish := g.feed()
		first := g.join(ConsumerConfig{GroupProtocol: GroupProtocolConsumer, OnRevoked: func(ctx context.Context, _ *Consumer, _ []TopicPartition) {
			_ = g.client.sleep(ctx, time.Second)
		}})
		p, err := g.client.NewProducer(ProducerConfig{TransactionalID: "x"})
		require.NoError(t, err)
		refused := errors.New("refused")
		require.ErrorIs(t, p.Transact(g.ctx, func(tx *Transaction) error {
			for from := map[int32]bool{}; len(from) < 6 && g.client.sleep(g.ctx, 100*time.Millisecond) == nil; {
				for r, err := range tx.Records(first) {
					require.NoError(t, err)
					from[r.Partition] = true
				}
			}
			g.count(g.join(ConsumerConfig{GroupProtocol: GroupProtocolConsumer}))
			testwait.Until(t, "partitions are withheld", func() bool {
				first.mu.Lock()
				defer first.mu.Unlock()
				return first.mu.revoking
			})
			return refused
		}), refused)
		g.loops.Go(func() {
			_ = p.Process(g.ctx, first, func(_ *Transaction, r *Record) error {
				g.mu.Lock()
				defer g.mu.Unlock()
				g.seen[string(r.Value)] = 1 // again after an abort
				return nil
			})
		})
		finish()
	})
}
