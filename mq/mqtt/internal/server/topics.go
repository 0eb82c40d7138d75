package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

const (
	// packetBytesDefault is the default of Config.PacketBytesMax.
	packetBytesDefault = 1 << 20
	// recordExtraBytes is how much larger a record may be than its packet, mostly for the client id and the subject.
	recordExtraBytes = 4 << 10
	// outageMax is how long a gateway keeps its clients while a leader is out of its reach. Another gateway may
	// serve them.
	outageMax = 30 * time.Second
	// endsTimeout is how long a subscription waits for a partition without a leader. endsTimeoutBrief applies instead
	// once the gateway has noticed the missing leader.
	endsTimeout, endsTimeoutBrief = 3 * time.Second, 500 * time.Millisecond
	// leaderWait is how long a starting gateway waits for leaders, as in an election. Then it serves without them.
	leaderWait = 5 * time.Second
)

// logName returns a topic's name with a part of its id, which tells it from a deleted topic of the same name.
func logName(info mq.TopicInfo) string { return fmt.Sprintf("%s@%x", info.Name, info.ID[:6]) }

// topicOf returns the topic in a result of logName.
func topicOf(log string) string {
	topic, _, _ := strings.Cut(log, "@")
	return topic
}

// openTopics creates the topics that are missing, and starts to write and read them.
func (b *backend) openTopics() (err error) {
	ctx, cancel := context.WithTimeout(b.ctx, 3*stepTimeout)
	defer cancel()
	batchBytesMax := b.cfg.PacketBytesMax + recordExtraBytes
	var infos []mq.TopicInfo
	for _, topic := range append([]string{b.cfg.retainedTopic()}, b.g.topics...) {
		info, bytesMax, err := b.ensureTopic(ctx, topic)
		if err != nil {
			return err
		}
		infos, batchBytesMax = append(infos, info), min(batchBytesMax, b.raiseLimit(ctx, topic, bytesMax))
	}

	b.packetBytesMax = max(batchBytesMax-recordExtraBytes, batchBytesMax/2)
	// Records practically never time out here: if one did while a later one was written, the client's retransmission
	// would break their order. With one request in flight, the single messages of many devices gather into batches.
	b.producer, err = b.kafka.NewProducer(mq.ProducerConfig{
		BatchBytesMax: batchBytesMax, DeliveryTimeout: 24 * time.Hour, InFlightMax: 1, AwaitCallbacks: true, DisableHooks: true,
	})
	if err != nil {
		return err
	}

	deadline := time.Now().Add(leaderWait)
	if b.feed, err = startFeed(ctx, b, infos[1:], deadline); err != nil {
		return err
	}
	b.retained, err = loadRetained(ctx, b, infos[0], deadline)
	return err
}

// stableEnds returns where a topic's partitions end for a reader of committed records. A partition that has no leader
// at the deadline gets the offset 0, and an entry with its leader epoch.
func (b *backend) stableEnds(ctx context.Context, topic string, deadline time.Time) (list []int64, leaderless map[int32]int32, _ error) {
	for timeout := max(time.Until(deadline), endsTimeoutBrief); ; timeout *= 2 {
		attempt, cancel := context.WithTimeout(ctx, timeout)
		listed, failure := b.kafka.ListStableOffsets(attempt, topic, mq.OffsetLatest)
		waited := attempt.Err() != nil || errors.Is(failure, mq.ErrLeaderNotAvailable)
		cancel()
		if failure == nil || !waited || ctx.Err() != nil {
			return offsetList(listed), nil, failure
		}
		info, err := b.kafka.DescribeTopic(ctx, topic)
		if err != nil {
			return nil, nil, err
		}
		list = make([]int64, len(info.Partitions))
		leaderless = map[int32]int32{}
		for i, p := range info.Partitions {
			if at, found := listed[p.Partition]; found {
				list[i] = at.Offset
			} else if p.Leader < 0 {
				leaderless[p.Partition] = p.LeaderEpoch
			}
		}
		if len(leaderless) > 0 && len(listed)+len(leaderless) == len(list) {
			b.setTopicsErr(fmt.Errorf("a partition of topic %s has no leader", topic))
			b.log.Warn("the MQTT gateway starts without a partition, and reads it when it has a leader", "err", failure,
				"cure", gateway.Cure(failure))
			return list, leaderless, nil
		}
	}
}

func (b *backend) setTopicsErr(err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.topicsErr = err
}

// ensureTopic returns a topic with its max.message.bytes, and creates it if it is missing.
func (b *backend) ensureTopic(ctx context.Context, topic string) (info mq.TopicInfo, bytesMax int, err error) {
	var configs []mq.ConfigEntry
	for attempts := 1; ; attempts++ { // not every broker knows a new topic at once
		if info, err = b.kafka.DescribeTopic(ctx, topic); err == nil {
			if configs, err = b.kafka.DescribeTopicConfigs(ctx, topic); errors.Is(err, mq.ErrTopicAuthorizationFailed) {
				err = nil // reading and writing need no right to describe the configuration
			}
		}
		if !errors.Is(err, mq.ErrUnknownTopicOrPartition) {
			break
		}
		if attempts == 1 {
			err = b.createTopic(ctx, topic)
		} else {
			err = retry.Sleep(ctx, gateway.Backoff.Delay(attempts))
		}
		if err != nil {
			break
		}
	}

	bytesMax = 1_000_000
	for _, c := range configs {
		if n, bad := strconv.Atoi(c.Value); c.Name == "max.message.bytes" && bad == nil {
			bytesMax = n
		}
		if c.Name == "cleanup.policy" && c.Value != "compact" && topic == b.cfg.retainedTopic() {
			err = fmt.Errorf("topic %s has cleanup.policy %q, want \"compact\"", topic, c.Value)
		}
	}

	if len(info.Partitions) > 1 && topic == b.cfg.retainedTopic() {
		err = fmt.Errorf("topic %s has %d partitions, want 1", topic, len(info.Partitions))
	}
	return info, bytesMax, err
}

// raiseLimit returns the max.message.bytes that a topic has after the call; bytesMax is its current value. It raises
// that limit only for a PacketBytesMax above the default. The gateway creates topics that fit the default, so a lower
// limit is an operator's choice, and stays.
func (b *backend) raiseLimit(ctx context.Context, topic string, bytesMax int) int {
	wanted := b.cfg.PacketBytesMax + recordExtraBytes
	if bytesMax >= wanted || b.cfg.PacketBytesMax == packetBytesDefault {
		return bytesMax
	}
	log := b.log.With("topic", topic, "has", bytesMax, "needs", wanted)
	if b.cfg.PacketBytesMax < packetBytesDefault {
		log.Warn("the MQTT gateway lowers PacketBytesMax (packet-bytes-max) to fit a topic's max.message.bytes")
		return bytesMax
	}

	err := b.kafka.AlterTopicConfigs(ctx, topic, mq.ConfigChange{Name: "max.message.bytes", Value: strconv.Itoa(wanted)})
	if err != nil {
		log.Warn("the MQTT gateway lowers PacketBytesMax (packet-bytes-max), since it cannot raise a topic's max.message.bytes", "err", err)
		return bytesMax
	}
	log.Info("the MQTT gateway has raised a topic's max.message.bytes to fit PacketBytesMax (packet-bytes-max)")
	return wanted
}

func (b *backend) createTopic(ctx context.Context, topic string) error {
	spec := mq.TopicSpec{Name: topic, Configs: map[string]string{
		"max.message.bytes": strconv.Itoa(max(b.cfg.PacketBytesMax, packetBytesDefault) + recordExtraBytes),
	}}
	if topic == b.cfg.retainedTopic() {
		spec.Partitions = 1
		spec.Configs["cleanup.policy"], spec.Configs["segment.bytes"] = "compact", strconv.Itoa(16<<20)
	}
	return b.store.CreateTopic(ctx, b.kafka, spec)
}

func (b *backend) widenTopics(ctx context.Context) error { return b.store.WidenTopics(ctx, b.kafka) }

// watchTopics follows new partitions, and ends the backend when a topic has been deleted or a leader is out of reach.
func (b *backend) watchTopics() {
	failedBefore := false // one failed check is no outage: the process may have stood still during it
	for reached := time.Now(); retry.Sleep(b.ctx, checkPeriod) == nil; {
		ctx, cancel := context.WithTimeout(b.ctx, stepTimeout)
		failure := b.checkTopic(ctx, b.cfg.retainedTopic(), b.retained.log)
		for topic, log := range b.feed.logs {
			failure = cmp.Or(failure, b.checkTopic(ctx, topic, log))
		}
		if ctx.Err() == nil {
			reached = time.Now()
		} else if failedBefore && time.Since(reached) >= outageMax {
			b.cancel(fmt.Errorf("brokers have not responded for %v: %w", outageMax, failure))
		}
		failedBefore = ctx.Err() != nil
		cancel()
		b.setTopicsErr(failure)
	}
}

func (b *backend) checkTopic(ctx context.Context, topic, log string) error {
	info, err := b.kafka.DescribeTopic(ctx, topic)
	if errors.Is(err, mq.ErrUnknownTopicOrPartition) && retry.Sleep(ctx, time.Second) == nil { // the broker may be behind
		info, err = b.kafka.DescribeTopic(ctx, topic)
	}
	if errors.Is(err, mq.ErrUnknownTopicOrPartition) || (err == nil && logName(info) != log) {
		b.cancel(fmt.Errorf("topic %s was deleted", topic))
	}
	if err != nil {
		return err
	}
	b.feed.grow(log, len(info.Partitions))
	for _, p := range info.Partitions {
		if p.Leader < 0 {
			return fmt.Errorf("partition %d of topic %s has no leader", p.Partition, topic)
		}
	}
	_, err = b.kafka.ListOffsets(ctx, topic, mq.OffsetLatest) // only to hear from each leader
	return err
}

// offsetFinder asks the brokers where logs end or begin. Callers that arrive during a request share the next request.
type offsetFinder struct {
	b     *backend
	logs  map[string]string // by topic
	at    int64             // mq.OffsetLatest, or mq.OffsetEarliest for where the logs begin
	begun atomic.Int64      // counts the requests

	mu     wake.Mutex
	latest session.Offsets
	number int64 // of the request that gave latest
}

// find returns the logs' ends as of the call or later. If a partition does not respond in time, its end is missing or
// -1. The caller must not change the result.
func (e *offsetFinder) find() session.Offsets {
	before := e.begun.Load()
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.number > before {
		return e.latest
	}

	e.number = e.begun.Add(1)
	e.latest = session.Offsets{}
	timeout := endsTimeout
	if e.b.health() != nil || e.at == mq.OffsetEarliest {
		timeout = endsTimeoutBrief
	}

	ctx, cancel := context.WithTimeout(e.b.ctx, timeout)
	defer cancel()
	var asking sync.WaitGroup
	var noting sync.Mutex
	for topic, log := range e.logs {
		asking.Go(func() {
			listed, err := e.b.kafka.ListOffsets(ctx, topic, e.at)
			if err != nil && e.b.ctx.Err() == nil && e.at == mq.OffsetLatest {
				e.b.log.Warn("the MQTT gateway cannot find the end of a topic, and goes on from what it has read", "err", err,
					"cure", gateway.Cure(err))
			}
			noting.Lock()
			defer noting.Unlock()
			e.latest[log] = offsetList(listed)
		})
	}
	asking.Wait()
	return e.latest
}

// endIn returns a partition's end from a result of find, or math.MaxInt64 if the end is unknown.
func endIn(found session.Offsets, log string, partition int32) int64 {
	if list := found[log]; int(partition) < len(list) && list[partition] >= 0 {
		return list[partition]
	}
	return math.MaxInt64
}

// hasLost reports whether a partition ends before a record that a session has read, as after an unclean election. One
// low end offset is no proof, since it may come from an isolated leader that has been replaced. The new leader is among
// the old leader's in-sync replicas, so hasLost asks them all. After a failure it returns false.
func (b *backend) hasLost(ctx context.Context, at session.Position) (lost bool) {
	ctx, cancel := context.WithTimeout(ctx, endsTimeout)
	defer cancel()
	info, _ := b.kafka.DescribeTopic(ctx, topicOf(at.Log)) // after an error it has no partitions
	for _, broker := range inSync(info, at.Partition) {
		resp, err := b.kafka.RoundTrip(ctx, broker, &kmsg.ListOffsetsRequest{Version: 2, ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{{
			Topic: info.Name, Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Partition: at.Partition, Timestamp: mq.OffsetLatest}},
		}}})
		if err != nil {
			return false
		}
		for _, topic := range resp.(*kmsg.ListOffsetsResponse).Topics {
			for _, p := range topic.Partitions {
				if p.ErrorCode == 0 && p.Offset <= at.Offset {
					lost = true
				} else if mq.Error(p.ErrorCode) != mq.ErrNotLeaderOrFollower {
					return false
				}
			}
		}
	}
	return lost
}

// inSync returns a partition's in-sync replicas, or nil if it has no leader.
func inSync(info mq.TopicInfo, partition int32) []int32 {
	for _, p := range info.Partitions {
		if p.Partition == partition && p.Leader >= 0 {
			return p.ISR
		}
	}
	return nil
}

func offsetList(listed map[int32]mq.ListedOffset) (list []int64) {
	for p, at := range listed {
		for len(list) <= int(p) {
			list = append(list, -1)
		}
		list[p] = at.Offset
	}
	return list
}

// consumer returns a consumer of committed records that starts at the given offsets.
func (b *backend) consumer(starts map[mq.TopicPartition]int64) (*mq.Consumer, error) {
	return b.kafka.NewConsumer(mq.ConsumerConfig{
		Partitions: starts, Isolation: mq.ReadCommitted, FetchBytesMax: 4 << 20, PrefetchBytesMax: 4 << 20, DisableHooks: true,
	})
}

// smallConsumer is like consumer, but for a few records: its fetches are small, and it does not read ahead.
func (b *backend) smallConsumer(starts map[mq.TopicPartition]int64) (*mq.Consumer, error) {
	return b.kafka.NewConsumer(mq.ConsumerConfig{
		Partitions: starts, Isolation: mq.ReadCommitted,
		PartitionBytesMax: 16 << 10, PrefetchBytesMax: 1, FetchWaitMax: 10 * time.Millisecond, DisableHooks: true,
	})
}

// readFor passes records to take until take returns false, ctx ends or d has passed. The consumer skips transaction
// markers and gaps silently, so afterwards its Position may be beyond the last record.
func (b *backend) readFor(ctx context.Context, d time.Duration, c *mq.Consumer, take func(*mq.Record) bool) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	for r, err := range c.Records(ctx) {
		switch {
		case errors.Is(err, mq.ErrClosed):
			b.cancel(fmt.Errorf("the Kafka client is closed: %w", err))
		case err != nil:
			b.log.Warn("the MQTT gateway cannot read a topic, and keeps trying", "err", err, "cure", gateway.Cure(err))
		case !take(r):
			return
		}
	}
}
