package kafkadiff

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/periodic"
)

// TestShareDiff tells one story of share groups, request by request, to a broker of ours and to Apache Kafka 4.4, and compares what they answer: codes, locked
// offsets with their delivery counts, start offsets, lag, dead letters, and the defaults and bounds of settings. Then one program with a Queue runs on both.
func TestShareDiff(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a JVM, and waits for a lock of 15 s")
	}
	apache := &harness.KafkaTarget{Name: "apache", Seeds: harness.StartKraftKafkasAs(t, "4.4.0", 1, true).Addrs, Brokers: 1, Replication: 1}
	ours := harness.StartOurKafka(t, 1, false)
	t.Run("requests", func(t *testing.T) {
		want := tellShareStory(t, apache)
		require.Equal(t, strings.Join(want, "\n"), strings.Join(tellShareStory(t, ours), "\n"))
		t.Logf("%d answers agree", len(want))
	})
	t.Run("queue on ours", func(t *testing.T) { t.Parallel(); flowQueue(t, ours, "dlq.jobs") })
	t.Run("queue on apache", func(t *testing.T) { t.Parallel(); flowQueue(t, apache, "dlq.jobs") })
	t.Run("schedule on ours", func(t *testing.T) { t.Parallel(); flowSchedule(t, ours) })
	t.Run("schedule on apache", func(t *testing.T) { t.Parallel(); flowSchedule(t, apache) })
	t.Run("relay on ours", func(t *testing.T) { flowRelay(t, ours) })
	t.Run("relay on apache", func(t *testing.T) { flowRelay(t, apache) })
	t.Run("managing on apache", func(t *testing.T) { flowManaging(t, apache) })
	t.Run("what apache lacks", func(t *testing.T) {
		cl, ctx := apache.Connect(t), harness.Context(t)
		for field, cfg := range map[string]mq.QueueConfig{
			"Filter": {Filter: mq.Filter{Subjects: []string{"a"}}}, "OrderByKey": {OrderByKey: true}, "DuplicateWindow": {DuplicateWindow: time.Second},
			"DeadLetters": {DeadLetters: "no.prefix"}, "DurableLocks": {DurableLocks: true},
		} {
			cfg.Name, cfg.Topic = "lacks", "lacks"
			q, err := cl.NewQueue(cfg)
			require.NoError(t, err)
			require.ErrorContains(t, q.Receive(ctx, func(context.Context, *mq.Message) error { return nil }), "QueueConfig."+field)
		}
		q, err := cl.NewQueue(mq.EventQueue("lacks", "shared"))
		require.NoError(t, err)
		require.ErrorIs(t, q.Send(ctx, &mq.Message{Delay: time.Second}), errors.ErrUnsupported)
	})
}

// TestQueueOnKafka42 runs the program on the first release that has what a Queue needs. It has no dead letters, and one limit of deliveries for all groups.
func TestQueueOnKafka42(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a JVM, and waits for a lock of 15 s")
	}
	apache := &harness.KafkaTarget{Name: "apache", Seeds: harness.StartKraftKafkasAs(t, "4.2.1", 1, true).Addrs, Brokers: 1, Replication: 1}
	for field, cfg := range map[string]mq.QueueConfig{"DeadLetters": {DeadLetters: "dlq.jobs"}, "DeliveriesMax": {DeliveriesMax: 2}} {
		cfg.Name, cfg.Topic = "lacks", "lacks"
		q, err := apache.Connect(t).NewQueue(queueseam.Bare(cfg))
		require.NoError(t, err)
		err = q.Receive(harness.Context(t), func(context.Context, *mq.Message) error { return nil })
		require.ErrorIs(t, err, errors.ErrUnsupported)
		require.ErrorContains(t, err, "QueueConfig."+field)
	}
	flowQueue(t, apache, "")
	flowRelay(t, apache)
}

// flowManaging deals with chosen dead letters, which is all of managing a Queue that Apache Kafka has.
func flowManaging(t *testing.T, tg *harness.KafkaTarget) {
	ctx := harness.Context(t)
	q, err := tg.Connect(t).NewQueue(mq.QueueConfig{Name: "managed", Topic: "managed", DeadLetters: "dlq.managed"})
	require.NoError(t, errors.Join(err, q.Send(ctx, &mq.Message{Value: []byte("a")}, &mq.Message{Value: []byte("b")}, &mq.Message{Value: []byte("c")})))
	second := func(_ any, err error) error { return err }
	for _, err := range []error{second(q.Info(ctx)), second(q.Purge(ctx)), second(q.Delete(ctx)), second(q.CancelDelayed(ctx, "0-0"))} {
		require.ErrorIs(t, err, errors.ErrUnsupported)
	}
	require.ErrorIs(t, second(q.Cancel(ctx, "a")), errors.ErrUnsupported)
	var notFound error
	for _, err := range q.Find(ctx, "a") {
		notFound = err
	}
	require.ErrorIs(t, notFound, errors.ErrUnsupported)
	rejected := 0
	for m, err := range q.Messages(ctx) {
		require.NoError(t, errors.Join(err, m.Settle(ctx, mq.Reject(nil))))
		if rejected++; rejected == 3 {
			break
		}
	}
	list := func() map[string]string {
		refs := map[string]string{}
		for m, err := range q.DeadLetters(ctx) {
			require.NoError(t, err)
			refs[string(m.Value)] = m.Ref
		}
		return refs
	}
	refs := list()
	for len(refs) < 3 { // each call waits for the broker, and fails when ctx ends
		refs = list()
	}
	dropped, errDrop := q.DropLetters(ctx, refs["b"])
	sent, errSend := q.RedriveLetters(ctx, refs["b"], refs["c"])
	require.NoError(t, errors.Join(errDrop, errSend))
	require.Equal(t, []int{1, 1}, []int{dropped, sent})
	require.Equal(t, map[string]string{"a": refs["a"]}, list())
}

// flowRelay uses all that a Relay can do on Apache Kafka.
func flowRelay(t *testing.T, tg *harness.KafkaTarget) {
	ctx, heard := harness.Context(t), ""
	asker, err := tg.Connect(t).OpenRelay(ctx, "news")
	require.NoError(t, err)
	responder, err := tg.Connect(t).OpenRelay(ctx, "news")
	require.NoError(t, err)
	_, err = responder.Subscribe(ctx, mq.SubscriptionConfig{Filter: mq.Filter{Subjects: []string{"eu.*"}}}, func(ctx context.Context, m *mq.Message) error {
		if heard += m.Subject + " "; m.Subject != "eu.what" {
			return nil
		}
		return m.Reply(ctx, &mq.Message{Value: []byte(heard)})
	})
	require.NoError(t, errors.Join(err, asker.Publish(ctx, &mq.Message{Subject: "us.rain"}), asker.Publish(ctx, &mq.Message{Subject: "eu.snow"}), asker.Flush(ctx)))
	answer, err := asker.Request(ctx, &mq.Message{Subject: "eu.what"})
	require.NoError(t, err)
	require.Equal(t, "eu.snow eu.what ", string(answer.Value))
}

// flowSchedule has two senders of one schedule, a receiver with credit, and a request that it rejects.
func flowSchedule(t *testing.T, tg *harness.KafkaTarget) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cl, ended := tg.Connect(t), make(chan error, 2)
	q, err := cl.NewQueue(mq.QueueConfig{Name: "sweeper", Topic: "sweeps", Credit: 1, WaitMax: -1})
	require.NoError(t, err)
	for range 2 {
		go func() {
			ended <- periodic.Run(ctx, cl, q, periodic.Config{Name: "sweep", Every: 2 * time.Second, Missed: periodic.SendAll, Message: mq.Message{Key: []byte("k")}})
		}()
	}
	var ticks []time.Time
	var rejection error
	rejected := make(chan error, 1)
	for m, err := range q.Messages(ctx) {
		if errors.Is(err, mq.ErrNoMessage) {
			select {
			case rejection = <-rejected:
			case <-time.After(100 * time.Millisecond):
			}
			if rejection != nil && len(ticks) >= 3 {
				break
			}
			continue
		}
		require.NoError(t, err)
		tick, ok := periodic.Tick(m)
		if !ok {
			require.NoError(t, m.Settle(ctx, mq.Reject(errors.New("no tick"))))
			continue
		}
		require.NoError(t, m.Settle(ctx, nil))
		if ticks = append(ticks, tick); len(ticks) == 1 {
			go func() {
				_, err := cl.Request(ctx, "sweeps", &mq.Message{})
				rejected <- err
			}()
		}
	}
	require.NoError(t, ctx.Err())
	cancel()
	require.NoError(t, errors.Join(<-ended, <-ended))
	require.ErrorIs(t, rejection, mq.ErrRejected)
	for i, tick := range ticks {
		require.Equal(t, time.Duration(i)*2*time.Second, tick.Sub(ticks[0]))
	}
}

// flowQueue uses all that a Queue can do on Apache Kafka, with a topic for dead letters or without.
func flowQueue(t *testing.T, tg *harness.KafkaTarget, letters string) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cl := tg.Connect(t)
	cfg := queueseam.Bare(mq.QueueConfig{Name: "mail:eu", Topic: "jobs", LockDuration: 15 * time.Second, Priorities: 2, Concurrency: 3})
	want := strings.Fields("slow1 failing1 failing2 failing3 failing4 failing5 rejected1 question1")
	if letters != "" {
		cfg.DeadLetters, cfg.DeliveriesMax = letters, 2
		want = strings.Fields("slow1 failing1 failing2 failing1 rejected1 rejected1 question1")
	}
	q, err := cl.NewQueue(cfg)
	require.NoError(t, err)
	require.NoError(t, q.Send(ctx, &mq.Message{ID: "slow"}, &mq.Message{ID: "failing"}, &mq.Message{ID: "rejected", Priority: 1}))
	seen, ended := make(chan string, 100), make(chan error)
	go func() {
		ended <- q.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
			defer func() { seen <- fmt.Sprint(m.ID, m.Deliveries, ctx.Err()) }()
			switch {
			case m.ID == "question":
				return m.Reply(ctx, &mq.Message{ID: "answer"})
			case m.ID == "slow":
				<-time.After(17 * time.Second)
			case m.ID == "failing" && m.Offset == 1:
				return errors.New("no line")
			case m.ID == "rejected" && m.Offset == 0:
				return mq.Reject(nil)
			}
			return nil
		})
	}()
	back := 0
	harness.Eventually(t, "two dead letters are sent back", func() bool {
		n, _ := q.Redrive(ctx) // their topic may not be there yet
		back += n
		return back == 2 || letters == ""
	})
	answer, err := cl.Request(ctx, "jobs", &mq.Message{ID: "question"})
	require.NoError(t, err)
	require.Equal(t, "answer", answer.ID)
	harness.Eventually(t, "all is handled", func() bool { return len(seen) >= len(want) })
	cancel()
	require.NoError(t, <-ended)
	var got []string
	for len(seen) > 0 {
		got = append(got, strings.TrimSuffix(<-seen, " <nil>"))
	}
	require.ElementsMatch(t, want, got)
}

// shareStory is one group on one partition.
type shareStory struct {
	*testing.T
	cl     *mq.Client
	topic  [16]byte
	epochs map[string]int32
	lines  []string
}

const (
	storyGroup = "story:1"
	ann, bob   = "AAAAAAAAAAAAAAAAAAAAAg", "BAAAAAAAAAAAAAAAAAAAAg"
)

type shareAcks = []kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch

func acksOf(first, last int64, types ...int8) shareAcks {
	return shareAcks{{FirstOffset: first, LastOffset: last, AcknowledgeTypes: types}}
}

func (s *shareStory) note(what ...any) {
	s.lines = append(s.lines, strings.TrimSpace(fmt.Sprintln(what...)))
}

func (s *shareStory) ask(req kmsg.Request) kmsg.Response {
	req.SetVersion(req.MaxVersion())
	resp, err := s.cl.RoundTrip(s.Context(), 1, req)
	require.NoError(s, err)
	return resp
}

func (s *shareStory) beat(group, member string, epoch int32, topics ...string) *kmsg.ShareGroupHeartbeatResponse {
	return s.ask(&kmsg.ShareGroupHeartbeatRequest{GroupID: group, MemberID: member, MemberEpoch: epoch, SubscribedTopicNames: topics}).(*kmsg.ShareGroupHeartbeatResponse)
}

// fetch returns the offsets that it has locked.
func (s *shareStory) fetch(member string, records int32, mode int8, acks shareAcks) (offsets []int64) {
	resp := s.ask(&kmsg.ShareFetchRequest{
		GroupID: new(storyGroup), MemberID: &member, ShareSessionEpoch: s.epochs[member], MaxWaitMillis: 8000, MinBytes: 1, MaxBytes: 1 << 20,
		MaxRecords: records, BatchSize: records, ShareAcquireMode: mode,
		Topics: []kmsg.ShareFetchRequestTopic{{TopicID: s.topic, Partitions: []kmsg.ShareFetchRequestTopicPartition{{AcknowledgementBatches: acks}}}},
	}).(*kmsg.ShareFetchResponse)
	line := []any{"fetch", member[:1], records, resp.ErrorCode, resp.AcquisitionLockTimeoutMillis}
	for _, t := range resp.Topics {
		s.epochs[member]++
		line = append(line, t.Partitions[0].ErrorCode, t.Partitions[0].AcknowledgeErrorCode)
		for _, a := range t.Partitions[0].AcquiredRecords {
			for offset := a.FirstOffset; offset <= a.LastOffset; offset++ {
				offsets, line = append(offsets, offset), append(line, fmt.Sprint(offset, "/", a.DeliveryCount))
			}
		}
	}
	s.note(line...)
	return offsets
}

func (s *shareStory) acknowledge(member string, epoch int32, renews bool, acks shareAcks) {
	batches := []kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch(acks[0])}
	resp := s.ask(&kmsg.ShareAcknowledgeRequest{
		GroupID: new(storyGroup), MemberID: &member, ShareSessionEpoch: cmp.Or(epoch, s.epochs[member]), IsRenewAck: renews,
		Topics: []kmsg.ShareAcknowledgeRequestTopic{{TopicID: s.topic, Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{{AcknowledgementBatches: batches}}}},
	}).(*kmsg.ShareAcknowledgeResponse)
	line := []any{"acknowledge", member[:1], acks[0].FirstOffset, acks[0].LastOffset, acks[0].AcknowledgeTypes, resp.ErrorCode}
	for _, t := range resp.Topics {
		s.epochs[member]++
		line = append(line, t.Partitions[0].ErrorCode)
	}
	s.note(line...)
}

func (s *shareStory) offsets(group string, topics ...kmsg.DescribeShareGroupOffsetsRequestGroupTopic) {
	req := &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: group, Topics: topics}}}
	g := s.ask(req).(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0]
	s.note("offsets", group, g.ErrorCode)
	for _, t := range g.Topics {
		s.note(t.Topic, t.Partitions[0].ErrorCode, t.Partitions[0].StartOffset, t.Partitions[0].Lag)
	}
}

func (s *shareStory) describe(group string) {
	g := s.ask(&kmsg.ShareGroupDescribeRequest{GroupIDs: []string{group}}).(*kmsg.ShareGroupDescribeResponse).Groups[0]
	s.note("describe", group, g.ErrorCode, g.GroupState, g.Assignor)
	for _, m := range g.Members {
		s.note(m.MemberID, m.ClientHost, m.SubscribedTopicNames, m.Assignment.TopicPartitions[0].Partitions)
	}
}

func (s *shareStory) administer(group, topic string) {
	altered := s.ask(&kmsg.AlterShareGroupOffsetsRequest{GroupID: group, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{
		{Topic: topic, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: 7}}},
	}}).(*kmsg.AlterShareGroupOffsetsResponse)
	s.note("alter", group, topic, altered.ErrorCode)
	for _, t := range altered.Topics {
		if s.note(t.Partitions[0].ErrorCode); topic == "story" {
			s.offsets(group, kmsg.DescribeShareGroupOffsetsRequestGroupTopic{Topic: topic, Partitions: []int32{0}})
		}
	}
	deleted := s.ask(&kmsg.DeleteShareGroupOffsetsRequest{GroupID: group, Topics: []kmsg.DeleteShareGroupOffsetsRequestTopic{{Topic: topic}}}).(*kmsg.DeleteShareGroupOffsetsResponse)
	s.note("delete", deleted.ErrorCode)
	for _, t := range deleted.Topics {
		s.note(t.ErrorCode)
	}
}

func (s *shareStory) settings() {
	entries, err := s.cl.DescribeGroupConfigs(s.Context(), "other")
	require.NoError(s, err)
	slices.SortFunc(entries, func(a, b mq.ConfigEntry) int { return cmp.Compare(a.Name, b.Name) })
	for _, e := range entries {
		if !strings.HasPrefix(e.Name, "share.") && !strings.HasPrefix(e.Name, "errors.") {
			continue
		}
		taken := slices.DeleteFunc(strings.Fields("-1 0 1 2 10 11 99 100 4000 4001 5000 14999 15000 15001 44999 45000 60000 60001 TRUE __x earliest read_committed"), func(v string) bool {
			return s.cl.AlterGroupConfigs(s.Context(), "other", mq.ConfigChange{Name: e.Name, Value: v}) != nil
		})
		s.note(e.Name, e.Value, taken)
	}
}

// begin fills the topic with batches of five records, and has Ann join.
func (s *shareStory) begin() {
	ctx := s.Context()
	require.NoError(s, s.cl.AlterGroupConfigs(ctx, storyGroup,
		mq.ConfigChange{Name: "share.auto.offset.reset", Value: "earliest"}, mq.ConfigChange{Name: "share.delivery.count.limit", Value: "2"},
		mq.ConfigChange{Name: "share.record.lock.duration.ms", Value: "60000"}, mq.ConfigChange{Name: "errors.deadletterqueue.topic.name", Value: "dlq.story"},
		mq.ConfigChange{Name: "errors.deadletterqueue.copy.record.enable", Value: "true"}))
	require.NoError(s, s.cl.CreateTopics(ctx, mq.TopicSpec{Name: "story"}, mq.TopicSpec{Name: "dlq.story", Configs: map[string]string{"errors.deadletterqueue.group.enable": "true"}}))
	p, err := s.cl.NewProducer(mq.ProducerConfig{Linger: time.Minute})
	require.NoError(s, err)
	for i := range 500 {
		require.NoError(s, p.Send(ctx, &mq.Record{Topic: "story", Key: []byte("k"), Value: fmt.Append(nil, i)}, nil))
		if i%5 == 4 {
			require.NoError(s, p.Flush(ctx))
		}
	}
	require.NoError(s, s.cl.CommitOffsets(ctx, "classic", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "story"}: {}}))
	epoch := int32(0)
	harness.Eventually(s, "the member has its partition", func() bool {
		resp := s.beat(storyGroup, ann, epoch, "story")
		if epoch = resp.MemberEpoch; resp.Assignment == nil || len(resp.Assignment.TopicPartitions) == 0 {
			return false
		}
		s.topic = resp.Assignment.TopicPartitions[0].TopicID
		s.note("joined", resp.HeartbeatIntervalMillis)
		return true
	})
}

func (s *shareStory) letters(n int) {
	c, err := s.cl.NewConsumer(harness.FromTopic("dlq.story"))
	require.NoError(s, err)
	defer c.Close()
	first := len(s.lines)
	for r, err := range c.Records(harness.Context(s)) {
		require.NoError(s, err)
		if s.note(fmt.Sprintf("letter %s %s %s", r.Key, r.Value, r.Headers)); len(s.lines) == first+n {
			break
		}
	}
	slices.Sort(s.lines[first:])
}

func tellShareStory(t *testing.T, tg *harness.KafkaTarget) []string {
	s := &shareStory{T: t, cl: tg.Connect(t), epochs: map[string]int32{}}
	s.settings()
	s.begin()
	s.note("heartbeats", s.beat("", bob, 0, "story").ErrorCode, s.beat(storyGroup, "", 0, "story").ErrorCode, s.beat(storyGroup, bob, 0).ErrorCode,
		s.beat(storyGroup, bob, 1).ErrorCode, s.beat(storyGroup, bob, -1).ErrorCode, s.beat(storyGroup, ann, 99).ErrorCode, s.beat(storyGroup, ann, -2).ErrorCode,
		s.beat("none", ann, 1).ErrorCode, s.beat("classic", ann, 0, "story").ErrorCode)
	for _, group := range []string{storyGroup, "none", "classic"} {
		s.describe(group)
	}
	s.acknowledge(ann, 0, false, acksOf(0, 0, 1))
	s.acknowledge(ann, 1, false, acksOf(0, 0, 1))
	s.fetch(ann, 1, 0, acksOf(0, 0, 1))
	s.fetch(ann, 7, 0, nil)
	s.fetch(bob, 7, 1, nil)
	s.acknowledge(ann, 9, false, acksOf(0, 0, 1))
	for _, acks := range []shareAcks{acksOf(1, 0, 1), acksOf(0, 2, 1, 1), acksOf(0, 0), acksOf(0, 0, 5), acksOf(0, 0, 4), acksOf(10, 10, 1), acksOf(2, 2, 1), acksOf(2, 2, 1)} {
		s.acknowledge(ann, 0, false, acks)
	}
	s.acknowledge(ann, 0, true, acksOf(0, 1, 4))
	s.offsets(storyGroup)
	s.fetch(ann, 2, 1, acksOf(3, 5, 1, 3, 1))
	s.acknowledge(ann, 0, false, acksOf(6, 6, 2))
	s.fetch(bob, 1, 1, nil)
	s.acknowledge(bob, 0, false, acksOf(6, 6, 2))
	s.letters(2)
	r := rand.New(rand.NewPCG(1, 1))
	for range 80 {
		member := []string{ann, bob}[r.IntN(2)]
		for _, offset := range s.fetch(member, 1+r.Int32N(4), 1, nil) {
			s.acknowledge([]string{member, member, member, ann}[r.IntN(4)], 0, false, acksOf(offset, offset, int8(1+r.IntN(3))))
		}
	}
	s.administer(storyGroup, "story")
	s.note(errors.Is(s.cl.DeleteGroups(t.Context(), storyGroup), mq.ErrNonEmptyGroup), s.beat(storyGroup, ann, -1).MemberEpoch)
	s.acknowledge(ann, -1, false, acksOf(0, 0, 1))
	s.acknowledge(ann, -1, false, acksOf(1, 1, 1))
	s.describe(storyGroup)
	s.administer("classic", "story")
	s.administer(storyGroup, "none")
	s.administer(storyGroup, "story")
	s.offsets(storyGroup)
	s.offsets("none")
	s.offsets(storyGroup, kmsg.DescribeShareGroupOffsetsRequestGroupTopic{Topic: "none", Partitions: []int32{0}})
	s.note(s.cl.DeleteGroups(t.Context(), storyGroup))
	s.describe(storyGroup)
	return s.lines
}
