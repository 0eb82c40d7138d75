package mq

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/zk"
)

// lines collects text from several goroutines.
type lines struct {
	mu  sync.Mutex
	all []string
}

func (l *lines) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, string(b))
	return len(b), nil
}

func (l *lines) logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

// take returns what was written since the last call.
func (l *lines) take() (out []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	out, l.all = l.all, nil
	return out
}

func withLoggedQueues(t *testing.T, brokers int, fn func(t *queueTest, log *lines)) {
	inBubble(t, 30*time.Minute, func(ctx context.Context, t *testing.T) {
		log := new(lines)
		cluster := startTestCluster(ctx, t, ClusterConfig{Brokers: brokers, Servers: 1, Logger: log.logger()})
		c, err := cluster.Connect(ctx)
		require.NoError(t, err)
		defer c.Close()
		fn(&queueTest{t, ctx, cluster, c}, log)
	})
}

// background is a receiver that notes the values it gets.
type background struct {
	lines
	stop func()
}

func (t *queueTest) start(cfg QueueConfig, handle func(*Message) error) *background {
	ctx, cancel := context.WithCancel(t.ctx)
	q, done := t.queue(cfg), make(chan error, 1)
	b := &background{stop: func() { cancel(); require.NoError(t, <-done) }}
	go func() {
		done <- q.Receive(ctx, func(_ context.Context, m *Message) error {
			_, _ = b.Write(m.Value)
			if handle == nil {
				return nil
			}
			return handle(m)
		})
	}()
	t.pass(time.Second)
	return b
}

func only(subjects ...string) QueueConfig { return QueueConfig{Filter: Filter{Subjects: subjects}} }

// sendKinds sends a message for each word, whose subject is the word without its digits.
func (t *queueTest) sendKinds(words string) {
	q := t.queue(QueueConfig{})
	for word := range strings.FieldsSeq(words) {
		require.NoError(t, q.Send(t.ctx, &Message{Subject: strings.TrimRight(word, "0123456789"), Value: []byte(word)}))
	}
	t.pass(100 * time.Millisecond)
}

func (t *queueTest) setting(key string) string {
	entries, err := t.c.DescribeGroupConfigs(t.ctx, "mail:eu")
	require.NoError(t, err)
	return byName(entries)[key].Value
}

func (t *queueTest) set(key, value string) {
	require.NoError(t, t.c.AlterGroupConfigs(t.ctx, "mail:eu", ConfigChange{Name: key, Value: value}))
}

func (t *queueTest) restartBroker() {
	require.NoError(t, t.cluster.Kill(1))
	require.NoError(t, t.cluster.Restart(t.ctx, 1))
}

func TestReceiversWithDifferentFilters(t *testing.T) {
	withLoggedQueues(t, 3, func(t *queueTest, log *lines) {
		t.set(share.KeyGrace, "20000")
		mail, sms := t.start(only("mail"), nil), t.start(only("sms"), nil)
		t.sendKinds("mail1 sms1 fax1 sms2 mail2")
		require.Equal(t, []string{"mail1", "mail2"}, mail.take())
		require.Equal(t, []string{"sms1", "sms2"}, sms.take())
		require.Regexp(t, `WARN.*disagree.*queue=mail:eu.*about=Filter`, strings.Join(log.take(), ""))

		mail.stop()
		t.sendKinds("mail3 sms3")
		t.pass(15 * time.Second)
		require.Equal(t, []string{"sms3"}, sms.take())
		mail = t.start(only("mail"), nil)
		require.Equal(t, []string{"mail3"}, mail.take(), "messages wait for a receiver that restarts")

		mail.stop()
		t.sendKinds("mail4")
		t.pass(30 * time.Second)
		require.Regexp(t, `WARN.*narrows.*mail`, strings.Join(log.take(), ""))
		require.JSONEq(t, `{"subjects":["sms"]}`, t.setting(share.KeyFilter))
		mail = t.start(only("mail"), nil)
		require.Empty(t, mail.take(), "the period of grace is over")
		require.Empty(t, sms.take())
		mail.stop()
		sms.stop()
	})
}

func TestGraceCountsOnlyWhileOthersRun(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, _ *lines) {
		t.set(share.KeyGrace, "20000")
		mail, sms := t.start(only("mail"), nil), t.start(only("sms"), nil)
		mail.stop()
		sms.stop()
		t.sendKinds("mail1")
		t.pass(30 * time.Second)
		t.restartBroker()
		sms = t.start(only("sms"), nil)
		t.pass(10 * time.Second)
		mail = t.start(only("mail"), nil)
		require.Equal(t, []string{"mail1"}, mail.take())
		mail.stop()
		sms.stop()
	})
}

func TestGuaranteesHoldWhileAnyReceiverAsks(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, _ *lines) {
		failFirst := func(m *Message) error {
			return map[bool]error{true: errors.New("later")}[string(m.Value) == "a" && m.Deliveries == 1]
		}
		var order lines
		note := func(m *Message) error { _, _ = order.Write(m.Value); return failFirst(m) }
		round := func(id string) string {
			k := []byte("k")
			require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, &Message{Key: k, ID: id, Value: []byte("a")}, &Message{Key: k, ID: id, Value: []byte("c")}, &Message{Key: k, Value: []byte("b")}))
			t.pass(3 * time.Second)
			return strings.Join(order.take(), "")
		}
		strict := t.start(QueueConfig{OrderByKey: true, DuplicateWindow: time.Hour, DurableLocks: true, DeliveriesMax: 8, DeadLetters: "dead"}, note)
		lax := t.start(QueueConfig{DeliveriesMax: 3, DeadLetters: "other"}, note)
		require.Equal(t, "aab", round("1"))
		require.Equal(t, []string{"true", "8"}, []string{t.setting(share.KeyDurableLocks), t.setting(share.KeyDeliveriesMax)})
		lax.stop()
		t.pass(6 * time.Second)
		require.Equal(t, "dead", t.setting(share.KeyDeadLetters))
		require.Equal(t, "aab", round("2"))

		lax = t.start(QueueConfig{DeliveriesMax: 3}, note)
		strict.stop()
		require.Equal(t, "acba", round("3"))
		t.pass(3 * time.Second)
		require.Equal(t, []string{"false", "3"}, []string{t.setting(share.KeyDurableLocks), t.setting(share.KeyDeliveriesMax)})
		lax.stop()
	})
}

func TestMessagesThatWaitKeepTheirGuarantees(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, _ *lines) {
		cfg := only("mail")
		cfg.DuplicateWindow = time.Hour
		mail, sms := t.start(cfg, nil), t.start(only("sms"), nil)
		mail.stop()
		for subject := range strings.FieldsSeq("mail mail sms sms") {
			require.NoError(t, t.queue(cfg).Send(t.ctx, &Message{Subject: subject, ID: subject, Value: []byte(subject)}))
		}
		t.pass(time.Second)
		require.Len(t, sms.take(), 2)
		sms.stop()
		require.Equal(t, []string{"mail/1"}, t.receive(t.queue(cfg), time.Second, nil))
	})
}

// A receiver of an earlier release overwrites the group's keys, waits until it reads them back, and joins without a
// receiver config.
func TestReceiverOfAnEarlierRelease(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, log *lines) {
		cfg := only("mail")
		cfg.OrderByKey, cfg.DuplicateWindow, cfg.DeliveriesMax = true, time.Hour, 20
		mail := t.start(cfg, nil)
		for key, value := range map[string]string{share.KeyOrdered: "false", share.KeyDuplicateWindow: "0", share.KeyFilter: `{"subjects":["sms"]}`} {
			t.set(key, value)
		}
		t.pass(6 * time.Second)
		require.Equal(t, "false", t.setting(share.KeyOrdered))
		heartbeat := func(epoch int32) {
			_, err := t.c.RoundTrip(t.ctx, 1, &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: "mail:eu", MemberID: "old", MemberEpoch: epoch, SubscribedTopicNames: []string{"orders"}})
			require.NoError(t, err)
		}
		heartbeat(0)
		for subject := range strings.FieldsSeq("mail mail sms fax") {
			require.NoError(t, t.queue(cfg).Send(t.ctx, &Message{Subject: subject, ID: subject, Value: []byte(subject)}))
		}
		t.pass(20 * time.Second)
		require.Equal(t, []string{"mail"}, mail.take())
		req := &kmsg.ShareFetchRequest{Version: 1, GroupID: new("mail:eu"), MemberID: new("old"), MaxRecords: 10, MaxBytes: 1 << 20, MaxWaitMillis: 100}
		partitionEntry(&req.Topics, share.Part{Topic: t.c.cluster.View().Topics.Get("orders").ID})
		resp, err := t.c.RoundTrip(t.ctx, 1, req)
		require.NoError(t, err)
		got := resp.(*kmsg.ShareFetchResponse).Topics[0].Partitions[0].AcquiredRecords
		require.Equal(t, []kmsg.ShareFetchResponseTopicPartitionAcquiredRecord{{FirstOffset: 2, LastOffset: 2, DeliveryCount: 1}}, got)
		require.Contains(t, strings.Join(log.take(), ""), `about="DuplicateWindow, Filter, OrderByKey"`)
		for range 2 {
			t.set(share.KeyDeliveriesMax, "3") // as the next such receiver does when it starts
			t.pass(5 * time.Second)            // one heartbeat
			require.Equal(t, "20", t.setting(share.KeyQueueDeliveries))
		}

		heartbeat(-1)
		t.pass(16 * time.Second)
		require.Equal(t, []string{"true", "3600000"}, []string{t.setting(share.KeyOrdered), t.setting(share.KeyDuplicateWindow)})
		mail.stop()
	})
}

func TestDeclare(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, _ *lines) {
		cfg := only("mail", "sms")
		cfg.OrderByKey, cfg.Priorities, cfg.DeadLetters = true, 2, "dead"
		require.NoError(t, t.queue(cfg).Declare(t.ctx))
		for _, topic := range []string{"orders", "orders.priority1", "dead"} {
			require.Empty(t, t.records(topic))
		}
		sms := t.start(only("sms"), func(*Message) error { return RetryAfter(2*time.Second, nil) })
		mail := t.start(only("mail"), nil)
		require.Equal(t, "true", t.setting(share.KeyOrdered), "a declared guarantee holds for receivers that do not ask for it")
		t.sendKinds("sms1")
		sms.stop()
		t.sendKinds("sms2")

		require.NoError(t, t.queue(only("fax")).Declare(t.ctx))
		t.sendKinds("mail1")
		t.pass(5 * time.Second)
		require.Equal(t, []string{"mail1"}, mail.take(), "a declaration takes nothing from a running receiver")
		require.Equal(t, "false", t.setting(share.KeyOrdered))
		require.Empty(t, t.receive(t.queue(only("sms")), time.Second, nil))
		letters := t.records("dead")
		require.Len(t, letters, 1, "only the message that had been tried leaves a letter")
		require.Equal(t, share.ReasonUnwanted, headerText(letters[0], share.LetterReason))
		mail.stop()
	})
}

func TestPause(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, _ *lines) {
		q, worker := t.queue(QueueConfig{}), t.start(QueueConfig{}, nil)
		require.NoError(t, q.Pause(t.ctx))
		t.sendKinds("a")
		worker.stop()
		require.Empty(t, worker.take())
		t.restartBroker()
		require.NoError(t, q.Declare(t.ctx))
		worker = t.start(QueueConfig{}, nil)
		t.pass(3 * time.Second)
		require.Empty(t, worker.take())
		require.Len(t, t.receive(t.queue(QueueConfig{Name: "audit"}), time.Second, nil), 1)
		require.NoError(t, q.Resume(t.ctx))
		t.pass(1100 * time.Millisecond)
		require.Equal(t, []string{"a"}, worker.take())
		worker.stop()
	})
}

func TestEveryPriorityIsRead(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, log *lines) {
		send := func(level int) {
			require.NoError(t, t.queue(QueueConfig{Priorities: level + 1}).Send(t.ctx, &Message{Priority: level, Value: fmt.Append(nil, level)}))
		}
		send(1)
		worker := t.start(QueueConfig{DeadLetters: "dead"}, func(*Message) error { return Reject(nil) })
		require.Equal(t, []string{"1"}, worker.take())
		send(3)
		t.pass(6 * time.Second)
		require.Equal(t, []string{"3"}, worker.take())
		require.Len(t, t.records("dead"), 2)
		require.True(t, slices.ContainsFunc(log.take(), func(line string) bool { return strings.Contains(line, "QueueConfig.Priorities") }))
		require.Equal(t, 4, t.queue(QueueConfig{}).countLevels(t.ctx, 1), "as on brokers that do not count the levels")
		worker.stop()
	})
}

func TestDeletedSettingsAreDeclaredAgain(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, _ *lines) {
		worker := t.start(QueueConfig{OrderByKey: true, DeleteFinished: true}, nil)
		keys := []string{share.KeyReset, share.KeyIsolation, share.KeyOrdered, share.KeyReceivers, share.KeyTopics}
		before := map[string]string{}
		for _, key := range keys {
			before[key] = t.setting(key)
		}
		for _, key := range keys {
			require.NoError(t, t.c.AlterGroupConfigs(t.ctx, "mail:eu", ConfigChange{Name: key, Delete: true}))
		}
		t.pass(6 * time.Second)
		for _, key := range keys {
			require.Equal(t, before[key], t.setting(key), key)
		}
		require.NoError(t, t.c.DeleteTopics(t.ctx, "orders"))
		t.pass(11 * time.Second)
		entries, err := t.c.DescribeTopicConfigs(t.ctx, "orders")
		require.NoError(t, err)
		require.Equal(t, "true", byName(entries)[share.KeyDeleteFinished].Value)
		worker.stop()
	})
}

func TestDeclareLeavesOtherTopicsAlone(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, _ *lines) {
		returns := only("fax")
		returns.Topic = "returns"
		require.NoError(t, t.queue(only("mail")).Declare(t.ctx))
		require.NoError(t, t.queue(returns).Declare(t.ctx))
		require.Equal(t, "orders,returns", t.setting(share.KeyTopics))
		t.sendKinds("mail1")
		sms := t.start(only("sms"), nil)
		require.Equal(t, []string{"mail1/1"}, t.receive(t.queue(only("mail")), time.Second, nil))
		sms.stop()
	})
}

func TestQueueStaysDeclaredForOtherClients(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, _ *lines) {
		require.NoError(t, t.queue(QueueConfig{DeleteFinished: true}).Declare(t.ctx))
		resp, err := t.c.RoundTrip(t.ctx, 1, &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: "mail:eu", MemberID: "old", SubscribedTopicNames: []string{"orders"}})
		require.NoError(t, err)
		require.Zero(t, resp.(*kmsg.ShareGroupHeartbeatResponse).ErrorCode)
		t.pass(time.Second)
		require.NotContains(t, t.setting(share.KeyReceivers), "orders", "the member has taken over from the declared receiver config")
		require.Equal(t, "orders", t.setting(share.KeyTopics))
	})
}

func TestOneQueueOnManyTopics(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, _ *lines) {
		for i := range 53 { // the last ones find the registry full
			cfg := only("mail", fmt.Sprint(strings.Repeat("x", i/49*10_000), i))
			cfg.Topic = fmt.Sprint("orders", i)
			q := t.queue(cfg)
			require.NoError(t, q.Send(t.ctx, &Message{Subject: "fax"}, &Message{Subject: "mail", Value: []byte("mail")}))
			require.Equal(t, []string{"mail/1"}, t.receive(q, 50*time.Millisecond, nil), i)
			require.Contains(t, t.setting(share.KeyTopics), cfg.Topic)
			require.NoError(t, q.Close())
		}
		require.Contains(t, t.setting(share.KeyReceivers), "(others)")
	})
}

func TestGivenUpIsLoggedByTheLimitThatHolds(t *testing.T) {
	withLoggedQueues(t, 1, func(t *queueTest, log *lines) {
		t.sendKinds("mail1")
		require.Len(t, t.receive(t.queue(QueueConfig{}), time.Second, func(_ context.Context, m *Message) error {
			switch m.Deliveries {
			case 5:
				t.set(share.KeyDeliveriesMax, "7")
			case 6: // as if the response that tells the new limit were still to come
				m.lease.session.r.deliveriesMax.Store(5)
			}
			return RetryAfter(0, nil)
		}), 7)
		logged := slices.DeleteFunc(log.take(), func(line string) bool { return !strings.Contains(line, "given up") })
		require.Len(t, logged, 1)
		require.Contains(t, logged[0], "deliveries=7")
	})
}

func TestQueueWaitsForASlowBrokerOnlyIfItIsNeeded(t *testing.T) {
	const farDelay = 4 * nonLeaderWait // there and back
	network := zk.NewMemoryNetwork()
	withQueuesOn(t, 2, network, func(t *queueTest) {
		for name, leader := range map[string]int32{"near": 1, "far": 2} {
			require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: name, Assignment: [][]int32{{leader}}}))
			q := t.queue(QueueConfig{Name: name, Topic: name})
			require.NoError(t, q.Declare(t.ctx))
			require.NoError(t, q.Send(t.ctx, numbered(2)...))
		}
		network.Delay("remote", "mq-2", farDelay/2)
		c, err := Connect(t.ctx, ClientConfig{Seeds: t.cluster.Addrs()[:1], Network: network.Host("remote")})
		require.NoError(t, err)
		defer c.Close()
		t.c = c
		near, far := t.queue(QueueConfig{Name: "near", Topic: "near"}), t.queue(QueueConfig{Name: "far", Topic: "far"})
		waits := func(q *Queue, skipNonLeaders bool) bool {
			began := time.Now()
			_, _, err := q.missingSettings(t.ctx, 1, skipNonLeaders)
			require.NoError(t, err)
			return time.Since(began) >= farDelay
		}
		require.False(t, waits(near, true))
		require.True(t, waits(near, false), "as on Apache Kafka, or beside an earlier release")
		require.True(t, waits(far, true))

		info, err := far.Info(t.ctx)
		require.NoError(t, err, "the brief attempt is not the last")
		require.EqualValues(t, 2, info.Ready)
	})
}

func TestSendDeclaresDeleteFinishedAgain(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{DeleteFinished: true})
		setAfterSend := func() bool {
			require.NoError(t, q.Send(t.ctx, numbered(1)...))
			entries, err := t.c.DescribeTopicConfigs(t.ctx, "orders")
			require.NoError(t, err)
			return byName(entries)[share.KeyDeleteFinished].Value == "true"
		}
		require.False(t, setAfterSend(), "the topic would delete what only its other queues have finished")
		require.NoError(t, q.Declare(t.ctx))
		require.NoError(t, t.c.DeleteTopics(t.ctx, "orders"))
		require.True(t, setAfterSend())
		_, err := q.Delete(t.ctx)
		require.NoError(t, err)
		require.False(t, setAfterSend())
	})
}
