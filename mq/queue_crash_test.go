package mq

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// crashingProgram has a broker and its workers in one process, which the job "poison" ends.
type crashingProgram struct {
	cfg     QueueConfig
	queues  []string // the topic of each queue, and its name
	iterate bool     // it uses Messages
	disk    *vfs.Mem

	mu      sync.Mutex
	starts  []string // of the poison, as "count/handlers running"
	handled map[string]bool
}

// live runs one life of the process, and returns the dead letters if that has not crashed.
func (p *crashingProgram) live(t *testing.T, first func(t *queueTest)) (dead []string) {
	inBubble(t, 5*time.Minute, func(ctx context.Context, tt *testing.T) {
		disk := p.disk
		cluster := startTestCluster(ctx, tt, ClusterConfig{Brokers: 1, Servers: 1, DataDir: "/data", FS: disk})
		c, err := cluster.Connect(ctx)
		require.NoError(tt, err)
		defer c.Close()
		t := &queueTest{tt, ctx, cluster, c}
		if first != nil {
			first(t)
		}
		ctx, cancel := context.WithTimeout(ctx, 8*time.Second)
		defer cancel()
		running := 0
		handle := func(_ context.Context, m *Message) error {
			p.mu.Lock()
			running++
			p.mu.Unlock()
			t.pass(60 * time.Millisecond)
			p.mu.Lock()
			defer p.mu.Unlock()
			switch {
			case p.disk != disk:
			case string(m.Value) == "poison":
				p.disk, p.starts = disk.CrashClone(rand.New(rand.NewPCG(1, 1))), append(p.starts, fmt.Sprintf("%d/%d", m.Deliveries, running))
				cancel()
			default:
				p.handled[string(m.Value)] = true
			}
			running--
			return nil
		}
		var wg sync.WaitGroup
		for _, name := range p.queues {
			p.cfg.Name, p.cfg.Topic = name, name
			q := t.queue(p.cfg)
			wg.Go(func() {
				if !p.iterate {
					require.NoError(t, q.Receive(ctx, handle))
					return
				}
				for m, err := range q.Messages(ctx) {
					require.NoError(t, err)
					wg.Go(func() { _ = m.Settle(t.ctx, handle(ctx, m)) })
				}
			})
		}
		wg.Wait()
		if p.disk == disk {
			for _, r := range t.records("dead") {
				dead = append(dead, string(r.Value)+": "+headerText(r, share.LetterReason))
			}
		}
	})
	return dead
}

func TestJobThatEndsTheProcessIsGivenUp(t *testing.T) {
	for name, c := range map[string]struct {
		p      *crashingProgram
		starts string
	}{
		"one handler":  {&crashingProgram{cfg: QueueConfig{DeliveriesMax: 2, InFlightMax: 10}}, "1/1 2/1"},
		"one delivery": {&crashingProgram{cfg: QueueConfig{DeliveriesMax: 1, Concurrency: 8, Priorities: 2}}, "1/1"},
		"ordered":      {&crashingProgram{cfg: QueueConfig{DeliveriesMax: 2, Concurrency: 8, OrderByKey: true}}, "1/1 2/1"},
		"Messages":     {&crashingProgram{cfg: QueueConfig{DeliveriesMax: 2, Concurrency: 3}, iterate: true}, "1/1 2/1"},
		"durable":      {&crashingProgram{cfg: QueueConfig{DeliveriesMax: 1, Concurrency: 8, DurableLocks: true, LockDuration: time.Second}}, "1/1"},
		"job queue":    {&crashingProgram{cfg: QueueConfig{DeliveriesMax: 150, Concurrency: 8, jobQueue: true}}, "1/1 2/1 3/1"},
		"two queues":   {&crashingProgram{cfg: QueueConfig{DeliveriesMax: 2, Concurrency: 4}, queues: []string{"returns"}}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			const jobs = 30
			p := c.p
			p.cfg.DeadLetters, p.queues, p.disk, p.handled = "dead", append(p.queues, "orders"), vfs.NewMem(), map[string]bool{}
			dead := p.live(t, func(t *queueTest) {
				for _, topic := range p.queues {
					require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: topic, Partitions: 3}))
					q := t.queue(QueueConfig{Topic: topic, Priorities: p.cfg.Priorities})
					for i := range jobs {
						m := &Message{Key: []byte{byte(i % 10)}, Value: fmt.Append(nil, topic, i), Priority: i % max(p.cfg.Priorities, 1)}
						if i == 11 && topic == "orders" {
							m.Value = []byte("poison")
						}
						require.NoError(t, q.Send(t.ctx, m))
					}
				}
			})
			crashes := share.CrashesToIsolate + min(p.cfg.DeliveriesMax, 3)
			for range crashes {
				require.Empty(t, dead)
				dead = p.live(t, nil)
			}
			require.Equal(t, []string{"poison: " + share.ReasonCrashed}, dead, p.starts)
			require.Len(t, p.starts, crashes)
			require.True(t, c.starts == "" || c.starts == strings.Join(p.starts[share.CrashesToIsolate:], " "), p.starts)
			require.Len(t, p.handled, jobs*len(p.queues)-1)
		})
	}
}

func (s *shareSession) breakConnection() {
	s.r.mu.Lock()
	conn := s.conn
	s.r.mu.Unlock()
	conn.Fail(net.ErrClosed)
}

func TestJobThatEndsItsWorkerTakesNoNeighbour(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		send, q := t.spread(), t.queue(QueueConfig{DeliveriesMax: 2, DeadLetters: "dead", InFlightMax: 10})
		for partition := range 3 {
			send(partition, 2)
		}
		var starts []int
		got := t.receive(q, 5*time.Second, func(ctx context.Context, m *Message) error {
			if m.Partition != 1 || m.Offset != 0 {
				return nil
			}
			t.pass(50 * time.Millisecond)
			r := m.lease.session.r
			r.mu.Lock()
			require.True(t, len(starts) < share.CrashesToIsolate || r.members[0].awaitingHandler == 0, "a message is fetched behind a suspect")
			sessions := slices.Collect(maps.Values(r.members[0].sessions))
			r.mu.Unlock()
			starts = append(starts, m.Deliveries)
			for _, s := range sessions {
				s.breakConnection()
			}
			<-ctx.Done()
			t.pass(time.Millisecond) // until the other sessions have ended too, as they do with a process
			return nil
		})
		require.Equal(t, []int{1, 1, 1, 2}, starts)
		slices.Sort(got)
		require.Equal(t, strings.Fields("0/1 0/1 1/1 1/1 1/1 1/1 1/2 2/1 2/1"), got)
		require.Len(t, t.records("dead"), 1)
	})
}

// suspect sends a message to a queue, and leaves it a suspect that must run alone.
func (t *queueTest) suspect(q *Queue) {
	require.NoError(t, q.Send(t.ctx, &Message{Value: []byte("suspect")}))
	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()
	require.NoError(t, q.Receive(ctx, func(ctx context.Context, m *Message) error {
		m.lease.session.breakConnection()
		<-ctx.Done()
		if m.Suspect {
			cancel()
		}
		return nil
	}))
}

func TestSuspectRunsWithoutTheOtherQueuesOfItsClient(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q, other := t.queue(QueueConfig{}), t.queue(QueueConfig{Name: "returns", Topic: "returns"})
		t.suspect(q)
		require.NoError(t, other.Send(t.ctx, numbered(100)...))
		var running, begun atomic.Int32
		t.beginHandling(other, func(context.Context, *Message) error {
			begun.Add(1)
			running.Add(1)
			defer running.Add(-1)
			testwait.Sleep(300 * time.Millisecond)
			return nil
		})
		var company, during, later int32
		require.Equal(t, []string{"suspect/1"}, t.receive(q, 2*othersPauseMax, func(context.Context, *Message) error {
			company, during = running.Load(), -begun.Load()
			t.pass(othersPauseMax / 2)
			during += begun.Load()
			later = -begun.Load()
			t.pass(othersPauseMax)
			later += begun.Load()
			return nil
		}))
		require.Zero(t, company+during)
		require.Positive(t, later, "the suspect's handler may wait for the other queue")
	})
}

func TestStuckReceiverHoldsUpNoOtherQueuesSuspects(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q, other := t.queue(QueueConfig{WaitMax: -1}), t.queue(QueueConfig{Name: "returns", Topic: "returns"})
		t.suspect(other)
		t.suspect(t.queue(QueueConfig{}))
		require.NoError(t, q.Send(t.ctx, numbered(1)...))
		var got []string
		for m, err := range q.Messages(t.ctx) {
			if err != nil {
				require.ErrorIs(t, err, ErrNoMessage)
				break
			}
			got = append(got, string(m.Value))
			require.NoError(t, m.Settle(t.ctx, nil))
			if len(got) == 1 { // the loop's body goes on, within the isolation
				require.Equal(t, []string{"suspect/1"}, t.receive(other, handlersWaitMax+2*time.Second, nil))
			}
		}
		require.Equal(t, []string{"suspect", "0"}, got)
	})
}

// endlessJobs counts handlers that run until their contexts end.
type endlessJobs struct{ running, suspects atomic.Int32 }

func (j *endlessJobs) handle(ctx context.Context, m *Message) error {
	j.suspects.Add(int32(btoi(m.Suspect)))
	j.running.Add(1)
	defer j.running.Add(-1)
	return hang(ctx, m)
}

func TestOnlyAnUncleanEndLeavesSuspects(t *testing.T) {
	for name, c := range map[string]struct {
		end      func(t *queueTest)
		suspects int
	}{
		"kill": {(*queueTest).restartBroker, 4},
		"stop": {func(t *queueTest) {
			require.NoError(t, t.cluster.Stop(t.ctx, 1))
			require.NoError(t, t.cluster.Restart(t.ctx, 1))
		}, 0},
		"election": {func(t *queueTest) {
			require.NoError(t, t.c.Reassign(t.ctx, map[TopicPartition][]int32{{"orders", 0}: {2}}))
		}, 0},
		"receiver first": {nil, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withQueues(t, 1+btoi(name == "election"), func(t *queueTest) {
				require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Assignment: [][]int32{{1}}}))
				q := t.queue(QueueConfig{Concurrency: 4})
				require.NoError(t, q.Send(t.ctx, numbered(20)...))
				var jobs endlessJobs
				if c.end == nil {
					t.receive(q, time.Second, hang)
					t.restartBroker()
				}
				t.beginHandling(q, hang)
				t.pass(time.Second)
				if c.end != nil {
					c.end(t)
				}
				t.pass(6 * time.Second)
				t.beginHandling(q, jobs.handle) // it gets the next messages, which were in the window
				t.pass(time.Second)
				require.EqualValues(t, 4, jobs.running.Load())
				require.EqualValues(t, c.suspects, jobs.suspects.Load())
			})
		})
	}
}

// The store is at the next leader, so the hand-over reaches it 10 ms after that leader could have claimed the state.
func TestNextLeaderWaitsForTheHandOver(t *testing.T) {
	network := zk.NewMemoryNetwork()
	withQueuesOn(t, 2, network, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopics(t.ctx, TopicSpec{Name: "orders", Assignment: [][]int32{{1}}}, TopicSpec{Name: topicname.ShareState, Assignment: [][]int32{{2}}}))
		q := t.queue(QueueConfig{Concurrency: 4})
		require.NoError(t, q.Send(t.ctx, numbered(20)...))
		var jobs endlessJobs
		t.beginHandling(q, hang)
		t.pass(time.Second)
		network.Delay("mq-1", "mq-2", 10*time.Millisecond)
		require.NoError(t, t.c.Reassign(t.ctx, map[TopicPartition][]int32{{"orders", 0}: {2}}))
		t.pass(6 * time.Second)
		t.beginHandling(q, jobs.handle)
		t.pass(time.Second)
		require.EqualValues(t, 4, jobs.running.Load())
		require.Zero(t, jobs.suspects.Load())
	})
}

// The only receiver is busy, so no request tells the last leader of the move before another receiver starts.
func TestLeaderWithoutAWaitingFetchHandsOver(t *testing.T) {
	withQueues(t, 2, func(t *queueTest) {
		tp := TopicPartition{"orders", 0}
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: tp.Topic, Assignment: [][]int32{{1, 2}}}))
		require.NoError(t, t.c.Reassign(t.ctx, map[TopicPartition][]int32{tp: {2, 1}}))
		busy := t.queue(QueueConfig{Credit: 1})
		require.NoError(t, busy.Send(t.ctx, numbered(5)...))
		t.beginHandling(busy, hang)
		t.pass(200 * time.Millisecond)
		require.EqualValues(t, 1, t.cluster.Leader(tp.Topic, 0))
		require.NoError(t, t.c.ElectLeaders(t.ctx, ElectPreferred, tp))
		var suspects atomic.Int32
		got := t.receive(t.queue(QueueConfig{}), 5*time.Second, func(_ context.Context, m *Message) error {
			suspects.Add(int32(btoi(m.Suspect)))
			return nil
		})
		require.NotEmpty(t, got)
		require.Zero(t, suspects.Load())
	})
}

func TestHealthyQueueWritesOnlyItsVerdicts(t *testing.T) {
	for _, ordered := range []bool{false, true} {
		withQueues(t, 1, func(t *queueTest) {
			q, done := t.queue(QueueConfig{OrderByKey: ordered}), make(chan error)
			b := t.start(q.cfg, func(m *Message) error { done <- m.Settle(t.ctx, nil); return nil })
			defer b.stop()
			writes := func(jobs int) int {
				for range jobs / 2 {
					require.NoError(t, q.Send(t.ctx, &Message{Key: []byte("k")}, &Message{Key: []byte("k")}))
					for range 2 {
						t.pass(100 * time.Millisecond)
						require.NoError(t, <-done)
					}
				}
				return len(t.records(topicname.ShareState))
			}
			before := writes(6)
			require.Equal(t, 40, writes(40)-before)
		})
	}
}

func TestHotKeyHoldsUpNoOther(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{OrderByKey: true, Concurrency: 2})
		messages := numbered(share.EarlierPendingMax + 1000)
		for _, m := range messages {
			m.Key = []byte("hot")
		}
		require.NoError(t, q.Send(t.ctx, messages...))
		for range 2 {
			require.NoError(t, q.Send(t.ctx, &Message{Key: []byte("cold"), Value: []byte("cold")}))
			require.Contains(t, t.receive(q, 2*time.Second, func(_ context.Context, m *Message) error {
				if string(m.Key) == "hot" {
					return Postpone(time.Minute)
				}
				return nil
			}), "cold/1")
			t.restartBroker()
		}
		purged, err := q.Purge(t.ctx)
		require.NoError(t, err)
		require.EqualValues(t, len(messages), purged)
		require.NoError(t, q.Send(t.ctx, &Message{Key: []byte("hot"), Value: []byte("new")}))
		require.Equal(t, []string{"new/1"}, t.receive(q, 2*time.Second, nil))
	})
}

func TestMembersThatDiedWithTheirCoordinatorFreeTheirSlots(t *testing.T) {
	withQueuesUnder(t, Config{Properties: map[string]string{"group.share.max.size": "2"}}, func(t *queueTest, _ *testlog.Buffer) {
		q := t.queue(QueueConfig{})
		require.NoError(t, q.Send(t.ctx, numbered(1)...))
		require.NoError(t, q.Declare(t.ctx))
		for _, id := range []string{"a", "b"} {
			resp, err := t.c.RoundTrip(t.ctx, 1, &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: "mail:eu", MemberID: id, SubscribedTopicNames: q.topics})
			require.NoError(t, err)
			require.Zero(t, resp.(*kmsg.ShareGroupHeartbeatResponse).ErrorCode)
		}
		require.ErrorIs(t, q.Receive(t.ctx, hang), ErrGroupMaxSizeReached)
		t.restartBroker()
		require.Equal(t, []string{"0/1"}, t.receive(q, 3*time.Second, nil))
	})
}
