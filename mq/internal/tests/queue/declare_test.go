//go:build integration

package queue_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func TestReceiversWithDifferentFilters(t *testing.T) {
	harness.WithLoggedQueues(t, 3, func(t *harness.QueueTest, log *harness.Lines) {
		t.Set(share.KeyGrace, "20000")
		mail, sms := t.Start(harness.Only("mail"), nil), t.Start(harness.Only("sms"), nil)
		t.SendKinds("mail1 sms1 fax1 sms2 mail2")
		require.Equal(t, []string{"mail1", "mail2"}, mail.Take())
		require.Equal(t, []string{"sms1", "sms2"}, sms.Take())
		require.Regexp(t, `WARN.*disagree.*queue=mail:eu.*about=Filter`, strings.Join(log.Take(), ""))

		mail.Stop()
		t.SendKinds("mail3 sms3")
		t.Pass(15 * time.Second)
		require.Equal(t, []string{"sms3"}, sms.Take())
		mail = t.Start(harness.Only("mail"), nil)
		require.Equal(t, []string{"mail3"}, mail.Take(), "messages wait for a receiver that restarts")

		mail.Stop()
		t.SendKinds("mail4")
		t.Pass(30 * time.Second)
		require.Regexp(t, `WARN.*narrows.*mail`, strings.Join(log.Take(), ""))
		require.JSONEq(t, `{"subjects":["sms"]}`, t.Setting(share.KeyFilter))
		mail = t.Start(harness.Only("mail"), nil)
		require.Empty(t, mail.Take(), "the period of grace is over")
		require.Empty(t, sms.Take())
		mail.Stop()
		sms.Stop()
	})
}

func TestGraceCountsOnlyWhileOthersRun(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		t.Set(share.KeyGrace, "20000")
		mail, sms := t.Start(harness.Only("mail"), nil), t.Start(harness.Only("sms"), nil)
		mail.Stop()
		sms.Stop()
		t.SendKinds("mail1")
		t.Pass(30 * time.Second)
		t.RestartBroker()
		sms = t.Start(harness.Only("sms"), nil)
		t.Pass(10 * time.Second)
		mail = t.Start(harness.Only("mail"), nil)
		require.Equal(t, []string{"mail1"}, mail.Take())
		mail.Stop()
		sms.Stop()
	})
}

func TestGuaranteesHoldWhileAnyReceiverAsks(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		failFirst := func(m *mq.Message) error {
			return map[bool]error{true: errors.New("later")}[string(m.Value) == "a" && m.Deliveries == 1]
		}
		var order harness.Lines
		note := func(m *mq.Message) error { _, _ = order.Write(m.Value); return failFirst(m) }
		round := func(id string) string {
			k := []byte("k")
			require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, &mq.Message{Key: k, ID: id, Value: []byte("a")}, &mq.Message{Key: k, ID: id, Value: []byte("c")}, &mq.Message{Key: k, Value: []byte("b")}))
			t.Pass(3 * time.Second)
			return strings.Join(order.Take(), "")
		}
		strict := t.Start(mq.QueueConfig{OrderByKey: true, DuplicateWindow: time.Hour, DurableLocks: true, DeliveriesMax: 8, DeadLetters: "dead"}, note)
		lax := t.Start(mq.QueueConfig{DeliveriesMax: 3, DeadLetters: "other"}, note)
		require.Equal(t, "aab", round("1"))
		require.Equal(t, []string{"true", "8"}, []string{t.Setting(share.KeyDurableLocks), t.Setting(share.KeyDeliveriesMax)})
		lax.Stop()
		t.Pass(6 * time.Second)
		require.Equal(t, "dead", t.Setting(share.KeyDeadLetters))
		require.Equal(t, "aab", round("2"))

		lax = t.Start(mq.QueueConfig{DeliveriesMax: 3}, note)
		strict.Stop()
		require.Equal(t, "acba", round("3"))
		t.Pass(3 * time.Second)
		require.Equal(t, []string{"false", "3"}, []string{t.Setting(share.KeyDurableLocks), t.Setting(share.KeyDeliveriesMax)})
		lax.Stop()
	})
}

func TestMessagesThatWaitKeepTheirGuarantees(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		cfg := harness.Only("mail")
		cfg.DuplicateWindow = time.Hour
		mail, sms := t.Start(cfg, nil), t.Start(harness.Only("sms"), nil)
		mail.Stop()
		for subject := range strings.FieldsSeq("mail mail sms sms") {
			require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, &mq.Message{Subject: subject, ID: subject, Value: []byte(subject)}))
		}
		t.Pass(time.Second)
		require.Len(t, sms.Take(), 2)
		sms.Stop()
		require.Equal(t, []string{"mail/1"}, t.Receive(t.Queue(cfg), time.Second, nil))
	})
}

// A receiver of an earlier release overwrites the group's keys, waits until it reads them back, and joins without a
// receiver config.
func TestReceiverOfAnEarlierRelease(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, log *harness.Lines) {
		cfg := harness.Only("mail")
		cfg.OrderByKey, cfg.DuplicateWindow, cfg.DeliveriesMax = true, time.Hour, 20
		mail := t.Start(cfg, nil)
		for key, value := range map[string]string{share.KeyOrdered: "false", share.KeyDuplicateWindow: "0", share.KeyFilter: `{"subjects":["sms"]}`} {
			t.Set(key, value)
		}
		t.Pass(6 * time.Second)
		require.Equal(t, "false", t.Setting(share.KeyOrdered))
		heartbeat := func(epoch int32) {
			_, err := t.Client.RoundTrip(t.Ctx, 1, &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: "mail:eu", MemberID: "old", MemberEpoch: epoch, SubscribedTopicNames: []string{"orders"}})
			require.NoError(t, err)
		}
		heartbeat(0)
		for subject := range strings.FieldsSeq("mail mail sms fax") {
			require.NoError(t, t.Queue(cfg).Send(t.Ctx, &mq.Message{Subject: subject, ID: subject, Value: []byte(subject)}))
		}
		t.Pass(20 * time.Second)
		require.Equal(t, []string{"mail"}, mail.Take())
		req := &kmsg.ShareFetchRequest{Version: 1, GroupID: new("mail:eu"), MemberID: new("old"), MaxRecords: 10, MaxBytes: 1 << 20, MaxWaitMillis: 100}
		req.Topics = []kmsg.ShareFetchRequestTopic{{TopicID: t.TopicID("orders"), Partitions: []kmsg.ShareFetchRequestTopicPartition{{}}}}
		resp, err := t.Client.RoundTrip(t.Ctx, 1, req)
		require.NoError(t, err)
		got := resp.(*kmsg.ShareFetchResponse).Topics[0].Partitions[0].AcquiredRecords
		require.Equal(t, []kmsg.ShareFetchResponseTopicPartitionAcquiredRecord{{FirstOffset: 2, LastOffset: 2, DeliveryCount: 1}}, got)
		require.Contains(t, strings.Join(log.Take(), ""), `about="DuplicateWindow, Filter, OrderByKey"`)
		for range 2 {
			t.Set(share.KeyDeliveriesMax, "3") // as the next such receiver does when it starts
			t.Pass(5 * time.Second)            // one heartbeat
			require.Equal(t, "20", t.Setting(share.KeyQueueDeliveries))
		}

		heartbeat(-1)
		t.Pass(16 * time.Second)
		require.Equal(t, []string{"true", "3600000"}, []string{t.Setting(share.KeyOrdered), t.Setting(share.KeyDuplicateWindow)})
		mail.Stop()
	})
}

func TestDeclare(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		cfg := harness.Only("mail", "sms")
		cfg.OrderByKey, cfg.Priorities, cfg.DeadLetters = true, 2, "dead"
		require.NoError(t, t.Queue(cfg).Declare(t.Ctx))
		for _, topic := range []string{"orders", "orders.priority1", "dead"} {
			require.Empty(t, t.Records(topic))
		}
		sms := t.Start(harness.Only("sms"), func(*mq.Message) error { return mq.RetryAfter(2*time.Second, nil) })
		mail := t.Start(harness.Only("mail"), nil)
		require.Equal(t, "true", t.Setting(share.KeyOrdered), "a declared guarantee holds for receivers that do not ask for it")
		t.SendKinds("sms1")
		sms.Stop()
		t.SendKinds("sms2")

		require.NoError(t, t.Queue(harness.Only("fax")).Declare(t.Ctx))
		t.SendKinds("mail1")
		t.Pass(5 * time.Second)
		require.Equal(t, []string{"mail1"}, mail.Take(), "a declaration takes nothing from a running receiver")
		require.Equal(t, "false", t.Setting(share.KeyOrdered))
		require.Empty(t, t.Receive(t.Queue(harness.Only("sms")), time.Second, nil))
		letters := t.Records("dead")
		require.Len(t, letters, 1, "only the message that had been tried leaves a letter")
		require.Equal(t, sharepartition.ReasonUnwanted, harness.HeaderText(letters[0], share.LetterReason))
		mail.Stop()
	})
}

func TestPause(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		q, worker := t.Queue(mq.QueueConfig{}), t.Start(mq.QueueConfig{}, nil)
		require.NoError(t, q.Pause(t.Ctx))
		t.SendKinds("a")
		worker.Stop()
		require.Empty(t, worker.Take())
		t.RestartBroker()
		require.NoError(t, q.Declare(t.Ctx))
		worker = t.Start(mq.QueueConfig{}, nil)
		t.Pass(3 * time.Second)
		require.Empty(t, worker.Take())
		require.Len(t, t.Receive(t.Queue(mq.QueueConfig{Name: "audit"}), time.Second, nil), 1)
		require.NoError(t, q.Resume(t.Ctx))
		t.Pass(1100 * time.Millisecond)
		require.Equal(t, []string{"a"}, worker.Take())
		worker.Stop()
	})
}

func TestDeletedSettingsAreDeclaredAgain(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		worker := t.Start(mq.QueueConfig{OrderByKey: true, DeleteFinished: true}, nil)
		keys := []string{share.KeyReset, share.KeyIsolation, share.KeyOrdered, share.KeyReceivers, share.KeyTopics}
		before := map[string]string{}
		for _, key := range keys {
			before[key] = t.Setting(key)
		}
		for _, key := range keys {
			require.NoError(t, t.Client.AlterGroupConfigs(t.Ctx, "mail:eu", mq.ConfigChange{Name: key, Delete: true}))
		}
		t.Pass(6 * time.Second)
		for _, key := range keys {
			require.Equal(t, before[key], t.Setting(key), key)
		}
		require.NoError(t, t.Client.DeleteTopics(t.Ctx, "orders"))
		t.Pass(11 * time.Second)
		entries, err := t.Client.DescribeTopicConfigs(t.Ctx, "orders")
		require.NoError(t, err)
		require.Equal(t, "true", harness.ByName(entries)[share.KeyDeleteFinished].Value)
		worker.Stop()
	})
}

func TestDeclareLeavesOtherTopicsAlone(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		returns := harness.Only("fax")
		returns.Topic = "returns"
		require.NoError(t, t.Queue(harness.Only("mail")).Declare(t.Ctx))
		require.NoError(t, t.Queue(returns).Declare(t.Ctx))
		require.Equal(t, "orders,returns", t.Setting(share.KeyTopics))
		t.SendKinds("mail1")
		sms := t.Start(harness.Only("sms"), nil)
		require.Equal(t, []string{"mail1/1"}, t.Receive(t.Queue(harness.Only("mail")), time.Second, nil))
		sms.Stop()
	})
}

func TestQueueStaysDeclaredForOtherClients(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		require.NoError(t, t.Queue(mq.QueueConfig{DeleteFinished: true}).Declare(t.Ctx))
		resp, err := t.Client.RoundTrip(t.Ctx, 1, &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: "mail:eu", MemberID: "old", SubscribedTopicNames: []string{"orders"}})
		require.NoError(t, err)
		require.Zero(t, resp.(*kmsg.ShareGroupHeartbeatResponse).ErrorCode)
		t.Pass(time.Second)
		require.NotContains(t, t.Setting(share.KeyReceivers), "orders", "the member has taken over from the declared receiver config")
		require.Equal(t, "orders", t.Setting(share.KeyTopics))
	})
}

func TestOneQueueOnManyTopics(t *testing.T) {
	harness.WithLoggedQueues(t, 1, func(t *harness.QueueTest, _ *harness.Lines) {
		for i := range 53 { // the last ones find the registry full
			cfg := harness.Only("mail", fmt.Sprint(strings.Repeat("x", i/49*10_000), i))
			cfg.Topic = fmt.Sprint("orders", i)
			q := t.Queue(cfg)
			require.NoError(t, q.Send(t.Ctx, &mq.Message{Subject: "fax"}, &mq.Message{Subject: "mail", Value: []byte("mail")}))
			require.Equal(t, []string{"mail/1"}, t.Receive(q, 50*time.Millisecond, nil), i)
			require.Contains(t, t.Setting(share.KeyTopics), cfg.Topic)
			require.NoError(t, q.Close())
		}
		require.Contains(t, t.Setting(share.KeyReceivers), "(others)")
	})
}

func TestSendDeclaresItsQueueAgain(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{DeleteFinished: true})
		requireHeld := func() {
			require.NoError(t, q.Send(t.Ctx, harness.Numbered(1)...))
			require.Len(t, t.Receive(t.Queue(mq.QueueConfig{Name: "audit"}), 10*time.Second, nil), 1)
			require.Len(t, t.Receive(q, 10*time.Second, nil), 1)
			require.Empty(t, t.Records("orders"))
			harness.Must(t.Queue(mq.QueueConfig{Name: "audit"}).Delete(t.Ctx))
		}
		requireHeld()
		require.NoError(t, t.Client.DeleteTopics(t.Ctx, "orders"))
		requireHeld()
		harness.Must(q.Delete(t.Ctx))
		requireHeld()
	})
}
