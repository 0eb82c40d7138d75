package kafkaclients

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

const (
	jobsRelease     = "4.4.0"
	withRetryTopics = "?retry-topics=true"
	noRetryTopics   = "?retry-topics=false"
	jobPatience     = 2 * time.Minute
)

var errNoMailbox = errors.New("no such mailbox")

// jobClient is a client with its log.
type jobClient struct {
	*mq.Client
	t    *testing.T
	ctx  context.Context
	log  testlog.Buffer
	done atomic.Int64 // the jobs that have succeeded
}

func openJobClient(t *testing.T, address string) *jobClient {
	ctx, cancel := context.WithTimeout(t.Context(), 3*jobPatience)
	t.Cleanup(cancel)
	c := &jobClient{t: t, ctx: ctx}
	var err error
	c.Client, err = mq.OpenWith(ctx, address, mq.ClientConfig{Logger: c.log.Logger()})
	require.NoError(t, err)
	t.Cleanup(func() {
		_ = c.Close()
		if t.Failed() {
			t.Log(harness.LastLines([]byte(c.log.String()), 20))
		}
	})
	return c
}

func (c *jobClient) newQueue(cfg mq.QueueConfig) *mq.Queue {
	q, err := c.NewQueue(cfg)
	require.NoError(c.t, err)
	return q
}

// work starts a receiver, for which a job's Subject says what to do.
func (c *jobClient) work(cfg mq.QueueConfig) *mq.Queue {
	cfg.Concurrency = 32
	q := c.newQueue(cfg)
	c.Go(func(ctx context.Context) error {
		return q.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
			switch {
			case m.Subject == "long":
				<-ctx.Done()
				return ctx.Err()
			case m.Subject == "rejected":
				return mq.Reject(errNoMailbox)
			case m.Subject == "stuck":
				return mq.RetryAfter(time.Hour, errNoMailbox)
			case m.Subject == "hopeless":
				return mq.RetryAfter(0, errNoMailbox)
			case m.Subject == "failing" && m.Deliveries == 1:
				return mq.RetryAfter(6*time.Second, errNoMailbox)
			}
			c.done.Add(1)
			return nil
		})
	})
	return q
}

func (c *jobClient) letters(q *mq.Queue) (all []*mq.ListedMessage) {
	for letter, err := range q.DeadLetters(c.ctx) {
		require.NoError(c.t, err)
		all = append(all, letter)
	}
	return all
}

func (c *jobClient) awaitLetter(q *mq.Queue) *mq.ListedMessage {
	testwait.Within(c.t, jobPatience, "a dead letter", func() bool { return len(c.letters(q)) > 0 })
	return c.letters(q)[0]
}

// allow limits everybody's rights on a resource to the given ones.
func (c *jobClient) allow(resource mq.ACLResource, pattern mq.ACLPattern, name string, rights ...mq.ACLOperation) {
	var acls []mq.ACL
	for _, right := range rights {
		acls = append(acls, mq.ACL{Principal: "User:*", Operation: right, Resource: resource, Pattern: pattern, Name: name})
	}
	require.NoError(c.t, c.CreateACLs(c.ctx, acls...))
	for _, acl := range acls {
		testwait.Until(c.t, "the broker has the ACL", func() bool {
			found, _ := c.DescribeACLs(c.ctx, mq.ACLFilter(acl))
			return len(found) > 0
		})
	}
}

// startKafkaWithACLs returns the address of a broker on which everybody may do what no ACL covers.
func startKafkaWithACLs(t *testing.T, release string) string {
	const authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nallow.everyone.if.no.acl.found=true\n"
	address := "kafka://" + harness.StartKraftKafkasWith(t, release, 1, harness.KraftOptions{Newest: true, More: authorizer}).Addrs[0]
	// Create on the cluster would override the rights on topics.
	openJobClient(t, address).allow(mq.ACLCluster, mq.ACLLiteral, "kafka-cluster", mq.ACLClusterAction, mq.ACLAlter)
	return address
}

func TestJobsOnApacheKafka(t *testing.T) {
	address := startKafkaWithACLs(t, jobsRelease)
	for name, test := range map[string]func(*testing.T, string){
		"the README's program": testFirstProgram,
		"a blocked partition":  testBlockedPartition,
		"all deliveries":       testAllDeliveries,
		"an expired retry":     testExpiredRetry,
		"Kafka's own letter":   testKafkasOwnLetter,
		"finished retries":     testFinishedRetries,
		"retention":            testRetention,
		"transactions":         testIdleWithTransactions,
		"the least rights":     testLeastRights,
		"missing rights":       testMissingRights,
	} {
		t.Run(name, func(t *testing.T) { test(t, address) })
	}
}

// Kafka 4.2 writes no dead letters, and has one limit of deliveries for all groups.
func TestJobsOnApacheKafka42(t *testing.T) {
	address := startKafkaWithACLs(t, "4.2.1")
	for name, want := range map[string]struct {
		option     string
		deliveries int
	}{"waits": {"", 12}, "holds": {noRetryTopics, 4}} {
		c := openJobClient(t, address+want.option)
		cfg := mq.JobQueue(name)
		cfg.DeliveriesMax = 12
		q := c.work(cfg)
		require.NoError(t, q.Send(c.ctx, &mq.Message{Subject: "hopeless", ID: "a"}, &mq.Message{Subject: "failing"}))
		letter := c.awaitLetter(q)
		require.Equal(t, []any{"a", want.deliveries, errNoMailbox.Error()}, []any{letter.ID, letter.Deliveries, letter.Reason})
		require.NoError(t, c.ShutdownWhenIdle(c.ctx))
		require.EqualValues(t, 1, c.done.Load())
	}
	testFinishedRetries(t, address)

	c := openJobClient(t, address)
	c.allow(mq.ACLTopic, mq.ACLLiteral, "dlq.noletters", mq.ACLCreate, mq.ACLRead, mq.ACLDescribeConfigs)
	q := c.newQueue(mq.JobQueue("noletters"))
	require.NoError(t, q.Send(c.ctx, &mq.Message{}))
	err := q.Receive(c.ctx, func(context.Context, *mq.Message) error { return nil })
	require.ErrorIs(t, err, mq.ErrTopicAuthorizationFailed)
	require.ErrorContains(t, err, "WRITE on topic dlq.noletters")
	_, err = q.Redrive(c.ctx)
	require.NoError(t, err)
}

func testFirstProgram(t *testing.T, address string) {
	text, err := os.ReadFile(filepath.Join(harness.Root, "examples", "orders", "main.go"))
	require.NoError(t, err)
	require.Contains(t, string(text), `"file:data"`)
	source := filepath.Join(t.TempDir(), "main.go")
	for _, run := range []struct{ option, want string }{{noRetryTopics, "order 0: one tea\n"}, {"", "order 1: one tea\n"}} {
		require.NoError(t, os.WriteFile(source, []byte(strings.Replace(string(text), "file:data", address+run.option, 1)), 0o600))
		program := harness.Build(t, harness.Root, "orders-on-apache", source)
		out, err := exec.CommandContext(harness.Context(t), program).CombinedOutput()
		require.NoError(t, err, "%s", out)
		require.Contains(t, string(out), run.want)
		require.Equal(t, 1, strings.Count(string(out), "one tea"))
	}
}

func testBlockedPartition(t *testing.T, address string) {
	for _, test := range []struct{ name, option, first, warning string }{
		{"backoff", noRetryTopics, "stuck", "the backoff of a failed message holds up its partition"},
		{"long", withRetryTopics, "long", "a long job holds up its partition"},
		{"free", "", "stuck", ""},
	} {
		c := openJobClient(t, address+test.option)
		q := c.work(mq.JobQueue(test.name))
		require.NoError(t, q.Send(c.ctx, &mq.Message{Subject: test.first}))
		for range 60 { // the broker would deliver one large batch whole
			require.NoError(t, q.Send(c.ctx, slices.Repeat([]*mq.Message{{}}, 50)...))
		}

		if test.warning != "" {
			testwait.Within(t, jobPatience, test.warning, func() bool { return c.log.Count(test.warning) > 0 })
			require.Less(t, c.done.Load(), int64(3000))
			continue
		}
		require.NoError(t, c.WaitIdle(c.ctx))
		require.EqualValues(t, 3000, c.done.Load())
		require.ErrorContains(t, c.ShutdownWhenIdle(c.ctx), "1 waiting for a retry")
	}
}

func testAllDeliveries(t *testing.T, address string) {
	c := openJobClient(t, address+withRetryTopics)
	cfg := mq.EventQueue("audit", "events")
	cfg.DeliveriesMax = 25
	cfg.Priorities = 2
	q := c.work(cfg)
	require.NoError(t, q.Send(c.ctx, &mq.Message{Subject: "hopeless", ID: "a", Priority: 1}))
	letter := c.awaitLetter(q)
	require.Equal(t, 25, letter.Deliveries)
	require.Equal(t, []string{"a", "events.priority1", errNoMailbox.Error()}, []string{letter.ID, letter.Topic, letter.Reason})
	ends, err := c.ListOffsets(c.ctx, letter.Topic, mq.OffsetLatest)
	require.NoError(t, err)
	require.EqualValues(t, 1, ends[0].Offset, "other readers see the event once")
}

func testRetention(t *testing.T, address string) {
	c := openJobClient(t, address+withRetryTopics)
	require.NoError(t, c.CreateTopics(c.ctx, mq.TopicSpec{Name: "clicks"}, mq.TopicSpec{Name: "chores"}))
	for _, cfg := range []mq.QueueConfig{mq.EventQueue("stats.clicks", "clicks"), mq.EventQueue("stats.views", "views"), mq.JobQueue("chores")} {
		require.NoError(t, c.work(cfg).Send(c.ctx, &mq.Message{}))
	}
	require.NoError(t, c.WaitIdle(c.ctx))
	require.EqualValues(t, 3, c.done.Load())

	const sevenDays, unlimited = "604800000", "-1"
	for topic, want := range map[string]string{
		"clicks": sevenDays, "views": unlimited, "chores": unlimited,
		"stats.clicks.vivarium-waiting.clicks": unlimited, "stats.clicks.vivarium-retry.clicks": unlimited,
	} {
		entries, err := c.DescribeTopicConfigs(c.ctx, topic)
		require.NoError(t, err)
		i := slices.IndexFunc(entries, func(entry mq.ConfigEntry) bool { return entry.Name == "retention.ms" })
		require.Equal(t, want, entries[i].Value, topic)
	}

	const warning = "has deleted events that a subscriber had not finished"
	require.NoError(t, c.Shutdown(c.ctx))
	c = openJobClient(t, address)
	cfg := mq.EventQueue("stats.clicks", "clicks")
	require.NoError(t, c.newQueue(cfg).Send(c.ctx, &mq.Message{}, &mq.Message{}))
	_, err := c.DeleteRecords(c.ctx, "clicks", map[int32]int64{0: 2})
	require.NoError(t, err)
	_, err = c.DeleteRecords(c.ctx, "views", map[int32]int64{0: 1}) // which is finished
	require.NoError(t, err)
	c.work(mq.EventQueue("stats.views", "views"))
	require.NoError(t, c.WaitIdle(c.ctx))
	require.Zero(t, c.log.Count(warning))
	c.work(cfg)
	require.NoError(t, c.WaitIdle(c.ctx))
	require.EqualValues(t, 1, c.done.Load())
	require.Equal(t, 1, c.log.Count(warning))
}

// A loop that leaves a message unsettled uses up its deliveries, as crashes do.
func testKafkasOwnLetter(t *testing.T, address string) {
	c := openJobClient(t, address+noRetryTopics)
	cfg := mq.JobQueue("returned")
	cfg.DeliveriesMax = 2
	q := c.newQueue(cfg)
	require.NoError(t, q.Send(c.ctx, &mq.Message{ID: "a", Subject: "failing"}))
	for delivery := 1; delivery <= 10; delivery++ {
		for m, err := range q.Messages(c.ctx) {
			require.NoError(t, err)
			require.Equal(t, delivery, m.Deliveries)
			break
		}
	}
	require.Empty(t, c.awaitLetter(q).Reason)

	worker := openJobClient(t, address)
	worker.work(cfg)
	testwait.Within(t, jobPatience, "the job has run", func() bool { return worker.done.Load() == 1 })
	require.Equal(t, 1, worker.log.Count("will be retried"), "it has its Subject, and all its attempts")
	require.Empty(t, c.letters(q))
}

func testFinishedRetries(t *testing.T, address string) {
	c := openJobClient(t, address)
	q := c.work(mq.JobQueue("swept"))
	require.NoError(t, q.Send(c.ctx, slices.Repeat([]*mq.Message{{Subject: "failing"}}, 3)...))
	testwait.Within(t, jobPatience, "the retries are deleted", func() bool {
		starts, _ := c.ListOffsets(c.ctx, "swept.vivarium-retry", mq.OffsetEarliest)
		return starts[0].Offset == 3
	})
	require.EqualValues(t, 3, c.done.Load())
}

func testExpiredRetry(t *testing.T, address string) {
	c := openJobClient(t, address+withRetryTopics)
	q := c.work(mq.JobQueue("expiring"))
	require.NoError(t, q.Send(c.ctx, &mq.Message{}))
	require.NoError(t, c.WaitIdle(c.ctx))
	require.NoError(t, q.Send(c.ctx, &mq.Message{Subject: "failing", Value: []byte("tea"), TTL: 6 * time.Second}))
	require.Equal(t, "Time to live exceeded.", c.awaitLetter(q).Cause)

	n, err := q.Redrive(c.ctx)
	require.NoError(t, err)
	require.Equal(t, 1, n)
	require.Equal(t, "tea", string(c.awaitLetter(q).Value), "with its Subject and TTL, the job fails and expires again")
}

func testIdleWithTransactions(t *testing.T, address string) {
	c, sender := openJobClient(t, address+withRetryTopics), openJobClient(t, address+withRetryTopics)
	c.work(mq.JobQueue("outbox"))
	q := sender.newQueue(mq.JobQueue("outbox"))
	p, err := sender.NewProducer(mq.ProducerConfig{TransactionalID: "outbox"})
	require.NoError(t, err)

	var want int64
	for _, result := range []error{errNoMailbox, nil, errNoMailbox} {
		require.ErrorIs(t, p.Transact(c.ctx, func(tx *mq.Transaction) error {
			require.NoError(t, q.SendIn(tx, &mq.Message{}))
			require.NoError(t, p.Flush(c.ctx))
			require.NoError(t, c.WaitIdle(harness.Context(t)), "the transaction is open")
			require.NoError(t, q.SendIn(tx, &mq.Message{Delay: time.Millisecond}))
			require.NoError(t, p.Flush(c.ctx))
			return result
		}), result)
		if result == nil {
			want += 2
		}
		require.NoError(t, c.WaitIdle(harness.Context(t)))
		require.Equal(t, want, c.done.Load())
	}
}

// These are the rights that the guide lists.
func testLeastRights(t *testing.T, address string) {
	c := openJobClient(t, address+withRetryTopics)
	cfg := mq.JobQueue("least")
	cfg.DeliveriesMax = 12
	require.NoError(t, c.newQueue(cfg).Declare(c.ctx))
	for _, topic := range []string{"least", "dlq.least", "least.vivarium-retry", "least.vivarium-waiting"} {
		c.allow(mq.ACLTopic, mq.ACLLiteral, topic, mq.ACLRead, mq.ACLWrite, mq.ACLDescribeConfigs)
	}
	c.allow(mq.ACLTopic, mq.ACLPrefixed, "least.vivarium-", mq.ACLDelete)
	c.allow(mq.ACLGroup, mq.ACLPrefixed, "least", mq.ACLRead, mq.ACLDescribeConfigs)

	q := c.work(cfg)
	require.NoError(t, q.Send(c.ctx, &mq.Message{Subject: "hopeless", Delay: time.Second}))
	require.Equal(t, 12, c.awaitLetter(q).Deliveries)
	testwait.Within(t, jobPatience, "the retries are deleted", func() bool {
		starts, _ := c.ListOffsets(c.ctx, "least.vivarium-retry", mq.OffsetEarliest)
		return starts[0].Offset == 11
	})
	require.NoError(t, c.ShutdownWhenIdle(c.ctx))
	require.Zero(t, c.log.Count("AUTHORIZATION_FAILED"))
}

func testMissingRights(t *testing.T, address string) {
	c, strict := openJobClient(t, address), openJobClient(t, address+withRetryTopics)
	c.allow(mq.ACLGroup, mq.ACLLiteral, "unset", mq.ACLRead, mq.ACLDescribeConfigs)
	err := c.newQueue(mq.JobQueue("unset")).Declare(c.ctx)
	require.ErrorIs(t, err, mq.ErrGroupAuthorizationFailed)
	require.ErrorContains(t, err, "share.auto.offset.reset=earliest")
	require.ErrorContains(t, err, "errors.deadletterqueue.group.enable=true")

	require.NoError(t, c.newQueue(mq.JobQueue("nodelete")).Send(c.ctx, &mq.Message{Delay: time.Second}))
	c.allow(mq.ACLTopic, mq.ACLPrefixed, "nodelete.vivarium-", mq.ACLRead, mq.ACLWrite, mq.ACLDescribeConfigs)
	c.allow(mq.ACLTopic, mq.ACLPrefixed, "notopics.vivarium-", mq.ACLAlterConfigs)
	c.allow(mq.ACLTopic, mq.ACLPrefixed, "nocreate.vivarium-", mq.ACLRead, mq.ACLWrite)
	c.allow(mq.ACLGroup, mq.ACLPrefixed, "nogroups.vivarium-", mq.ACLDescribe)
	c.allow(mq.ACLGroup, mq.ACLPrefixed, "noalter.vivarium-", mq.ACLRead, mq.ACLDescribeConfigs)
	for name, named := range map[string]string{
		"nodelete": "DELETE on topic", "notopics": "notopics.vivarium-waiting", "nocreate": "6 partitions",
		"nogroups": "READ on group", "noalter": "share.auto.offset.reset=earliest",
	} {
		require.ErrorContains(t, strict.newQueue(mq.JobQueue(name)).Declare(c.ctx), named)
		q := c.work(mq.JobQueue(name))
		err := q.Send(c.ctx, &mq.Message{Delay: time.Second})
		require.ErrorIs(t, err, errors.ErrUnsupported)
		require.ErrorContains(t, err, named)
		require.NoError(t, q.Send(c.ctx, &mq.Message{Subject: "hopeless"}))
		letter := c.awaitLetter(q)
		require.Equal(t, 10, letter.Deliveries)
		require.Equal(t, errNoMailbox.Error(), letter.Reason)
		require.Equal(t, 1, c.log.Count(name+" cannot use retry topics"))
	}
	testwait.Until(t, "the job that waited already has run", func() bool { return c.done.Load() == 1 })

	c.allow(mq.ACLTopic, mq.ACLLiteral, "dlq.noletters", mq.ACLCreate, mq.ACLRead, mq.ACLDescribeConfigs)
	cfg := mq.JobQueue("noletters")
	cfg.DeliveriesMax = 2
	q := c.work(cfg)
	require.NoError(t, q.Send(c.ctx, &mq.Message{Subject: "hopeless"}))
	require.NoError(t, c.ShutdownWhenIdle(harness.Context(t)))
	require.Equal(t, 1, c.log.Count("refuses a failed message"))
}
