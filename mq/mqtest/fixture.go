package mqtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/inject"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/api/intercept"
)

// This file has the methods that fill a test's cluster (fixtures) and that wait for a state of it (checks). They share
// one client, which injected faults spare. On failure they end the test, and show the state that they found.

const (
	// ownClientID is the client id, and the host, of the fixtures and checks.
	ownClientID = intercept.FixtureHost
	// A failure shows at most shownMax records, and shownBytesMax bytes of each key and value.
	shownMax, shownBytesMax = 20, 80
)

// ownClient returns the client of the fixtures and checks. The first call waits for a broker if all are down.
func (c *Cluster) ownClient(ctx context.Context) (*mq.Client, error) {
	if client := c.client.Load(); client != nil {
		return client, nil
	}
	var client *mq.Client
	var err error
	_ = inject.Await(ctx, memnet.Pace(c.Network), inject.RequestPeriod, func() error { // err has the last result
		allDown := len(c.Addrs()) == 0
		client, err = c.ConnectWith(ctx, mq.ClientConfig{ClientID: ownClientID, Network: c.Network.Host(ownClientID)})
		if allDown && !errors.Is(err, mq.ErrClosed) {
			return err
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	if c.client.CompareAndSwap(nil, client) {
		c.owner.OnClose(func() { _ = client.Close() }) // an error is expected, since the brokers have stopped by then
	} else {
		_ = client.Close()
	}
	return c.client.Load(), nil
}

// mustDo runs one step with the client of the fixtures and checks, and ends the test if it fails.
func (c *Cluster) mustDo(what string, step func(ctx context.Context, client *mq.Client) error) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	client, err := c.ownClient(ctx)
	if err != nil {
		c.t.Fatalf("mqtest: %s: %v", what, err)
	}
	if err := step(ctx, client); err != nil {
		c.t.Fatalf("mqtest: %s: %v", what, err)
	}
}

// await repeats a check until it returns nil. The check's error describes the state that it has found instead.
func (c *Cluster) await(what string, check func(ctx context.Context, client *mq.Client) error) {
	c.t.Helper()
	c.mustDo(fmt.Sprintf("waited %v for %s", c.patience(), what), func(ctx context.Context, client *mq.Client) error {
		return inject.Await(ctx, memnet.Pace(c.Network), inject.RequestPeriod, func() error { return check(ctx, client) })
	})
}

// CreateTopic creates a topic with the cluster's default number of replicas. For more, see mq.Client.CreateTopic.
func (c *Cluster) CreateTopic(name string, partitions int) {
	c.t.Helper()
	if c.createWithoutClient(name, partitions) {
		for p := range int32(partitions) {
			c.WaitLeader(name, p)
		}
		return
	}
	c.mustDo("create topic", func(ctx context.Context, client *mq.Client) error {
		return client.CreateTopic(ctx, mq.TopicSpec{Name: name, Partitions: partitions})
	})
	c.awaitTopicsEverywhere(name)
}

// createWithoutClient lets a lone broker create a topic, and reports whether it has. Many tests bring their own clients
// and need no other fixture, and this spares them the start of ownClient. Retries and errors are left to that client.
func (c *Cluster) createWithoutClient(name string, partitions int) bool {
	c.t.Helper()
	if c.lone == nil || partitions < 1 {
		return false
	}

	ctx, cancel := c.context()
	defer cancel()
	created := c.lone.CreateTopicAlone(ctx, name, int32(partitions))
	if !created && ctx.Err() != nil {
		c.t.Fatalf("mqtest: create topic: waited %v for %s: %v", c.patience(), name, ctx.Err())
	}
	return created
}

// Produce writes one record for each value to partition 0 of a topic, like ProduceRecords.
func (c *Cluster) Produce(topic string, values ...string) {
	c.t.Helper()
	records := make([]*mq.Record, len(values))
	for i, v := range values {
		records[i] = &mq.Record{Topic: topic, Value: []byte(v)}
	}
	c.ProduceRecords(records...)
}

// ProduceRecords writes records in order, and fills in their offsets. A record with a Key and Partition 0 goes where
// mq.DefaultPartitioner puts it, and any other to its Partition. A missing topic is created with the cluster's
// defaults.
func (c *Cluster) ProduceRecords(records ...*mq.Record) {
	c.t.Helper()
	c.mustDo("produce", func(ctx context.Context, client *mq.Client) error {
		if err := c.createMissingTopics(ctx, client, records); err != nil {
			return err
		}
		metadataWait := c.patience() * 9 / 10 // ends before ctx, so that the error names a missing partition
		p, err := client.NewProducer(mq.ProducerConfig{UnknownTopicTimeout: metadataWait, Partitioner: byKeyOrPartition})
		if err != nil {
			return err
		}
		defer p.Close()
		return p.SendSync(ctx, records...)
	})

	topics := map[string]bool{}
	for _, r := range records {
		topics[r.Topic] = true
	}
	c.awaitTopicsEverywhere(slices.Collect(maps.Keys(topics))...)
}

func (c *Cluster) createMissingTopics(ctx context.Context, client *mq.Client, records []*mq.Record) error {
	checked := map[string]bool{}
	for _, r := range records {
		missing := !checked[r.Topic] && !c.hasTopic(r.Topic)
		checked[r.Topic] = true
		if !missing {
			continue
		}
		err := client.CreateTopic(ctx, mq.TopicSpec{Name: r.Topic})
		if err != nil && !errors.Is(err, mq.ErrTopicAlreadyExists) {
			return err
		}
	}
	return nil
}

func (c *Cluster) hasTopic(name string) bool { return c.InSync(name, 0) != nil }

// byKeyOrPartition is the partitioner of ProduceRecords.
func byKeyOrPartition(r *mq.Record, n, sticky int32) int32 {
	if r.Key != nil && r.Partition == 0 {
		return mq.DefaultPartitioner(r, n, sticky)
	}
	return r.Partition
}

// Records returns what a topic holds now, ordered by partition and offset, without open and aborted transactions.
func (c *Cluster) Records(topic string) []*mq.Record {
	c.t.Helper()
	var records []*mq.Record
	c.mustDo("read "+topic, func(ctx context.Context, client *mq.Client) error {
		all, err := readableSpans(ctx, client, topic)
		if err != nil {
			return err
		}
		records, err = readSpans(ctx, client, all)
		return err
	})
	return records
}

// WaitRecords waits until a topic holds at least n records, and returns all of them, like Records.
func (c *Cluster) WaitRecords(topic string, n int) []*mq.Record {
	c.t.Helper()
	var records []*mq.Record
	var known map[mq.TopicPartition]span // the offsets that were last read into records
	c.await(fmt.Sprintf("%d records in %s", n, topic), func(ctx context.Context, client *mq.Client) error {
		now, err := readableSpans(ctx, client, topic)
		if err != nil {
			known = nil
			return err
		}
		if !maps.Equal(now, known) {
			known = nil
			if records, err = readSpans(ctx, client, now); err != nil {
				return err
			}
			known = now
		}
		if len(records) < n {
			return fmt.Errorf("it has %d%s", len(records), formatRecords(records))
		}
		return nil
	})
	return records
}

// Values returns the records' values, for comparing them.
func Values(records []*mq.Record) []string {
	values := make([]string, len(records))
	for i, r := range records {
		values[i] = string(r.Value)
	}
	return values
}

// WaitCaughtUp waits until a group has committed every record of the topics. Without topics it checks those that the
// group has committed or its members have been assigned, and waits until there is one.
func (c *Cluster) WaitCaughtUp(group string, topics ...string) {
	c.t.Helper()
	c.await("group "+group+" to catch up", func(ctx context.Context, client *mq.Client) error {
		memnet.Hurry(c.Network).Fire(beat.Commits)
		committed, err := client.CommittedOffsets(ctx, group)
		if err != nil {
			return err
		}
		info, err := client.DescribeGroup(ctx, group)
		if err != nil && !errors.Is(err, mq.ErrGroupIDNotFound) {
			return err
		}
		wanted := topics
		if len(wanted) == 0 {
			wanted = topicsOf(info, committed)
		}
		if len(wanted) == 0 {
			return fmt.Errorf("it has no offsets and no partitions; %s", describeGroup(info))
		}
		for _, topic := range wanted {
			left, err := uncommitted(ctx, client, topic, committed)
			if err != nil {
				return err
			}
			if len(left) > 0 {
				return fmt.Errorf("%s; it has not committed these records of %s%s", describeGroup(info), topic, formatRecords(left))
			}
		}
		return nil
	})
}

// uncommitted returns the first few records of each partition that follow a group's offsets.
func uncommitted(ctx context.Context, client *mq.Client, topic string, committed map[mq.TopicPartition]mq.CommittedOffset) ([]*mq.Record, error) {
	all, err := readableSpans(ctx, client, topic)
	if err != nil {
		return nil, err
	}
	for tp, s := range all {
		// One record more than is shown lets formatRecords say "and more".
		all[tp] = span{start: max(s.start, committed[tp].Offset), end: s.end, limit: shownMax + 1}
	}
	return readSpans(ctx, client, all) // the offsets alone would count the markers of transactions
}

// topicsOf returns the topics that a group consumes.
func topicsOf(info mq.GroupInfo, committed map[mq.TopicPartition]mq.CommittedOffset) (topics []string) {
	partitions := slices.Collect(maps.Keys(committed))
	for _, m := range info.Members {
		partitions = append(partitions, m.Assigned...)
	}
	for _, tp := range partitions {
		topics = append(topics, tp.Topic)
	}
	slices.Sort(topics)
	return slices.Compact(topics)
}

// WaitMembers waits until a group has exactly n members and no rebalance is under way, and describes it.
func (c *Cluster) WaitMembers(group string, n int) mq.GroupInfo {
	c.t.Helper()
	var info mq.GroupInfo
	c.await(fmt.Sprintf("%d members of group %s", n, group), func(ctx context.Context, client *mq.Client) (err error) {
		if info, err = client.DescribeGroup(ctx, group); err != nil && !errors.Is(err, mq.ErrGroupIDNotFound) {
			return err
		}
		if len(info.Members) != n || (n > 0 && info.State != "Stable") {
			return errors.New(describeGroup(info))
		}
		return nil
	})
	return info
}

// describeGroup says what state a group is in.
func describeGroup(info mq.GroupInfo) string {
	parts := []string{fmt.Sprintf("it is %s with %d members", cmp.Or(info.State, "unknown"), len(info.Members))}
	for _, m := range info.Members[:min(len(info.Members), shownMax)] {
		parts = append(parts, fmt.Sprintf("%s has %v", m.ClientID, m.Assigned))
	}
	return strings.Join(parts, ", ")
}

// WaitQueueEmpty waits until every message of a queue is handled or has become a dead letter, delayed ones included.
// It returns the queue's counts.
func (c *Cluster) WaitQueueEmpty(name string) mq.QueueInfo {
	c.t.Helper()
	var q mq.QueueInfo
	c.await("queue "+name+" to be empty", func(ctx context.Context, client *mq.Client) error {
		queues, err := client.Queues(ctx, name)
		if err != nil {
			return err
		}
		if q = queues[0]; q.Unfinished() > 0 {
			return fmt.Errorf("it has %d ready, %d locked, %d retrying, %d blocked, %d delayed and %d dying messages, %d dead letters and %d receivers",
				q.Ready, q.Locked, q.Retrying, q.Blocked, q.Delayed, q.Dying, q.Dead, q.Receivers)
		}
		return nil
	})
	return q
}

// formatRecords lists records for a failure, one a line.
func formatRecords(records []*mq.Record) string {
	var b strings.Builder
	for _, r := range records[:min(len(records), shownMax)] {
		fmt.Fprintf(&b, "\n\tpartition %d offset %d: key %.*q value %.*q", r.Partition, r.Offset, shownBytesMax, r.Key, shownBytesMax, r.Value)
	}
	if len(records) > shownMax {
		b.WriteString("\n\tand more")
	}
	return b.String()
}
