package kafkacli

import (
	"context"
	"errors"
	"maps"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// This file has the read loop of console-consumer and perf-consumer. A consumer's topics are fixed, but the pattern of
// --include may match new ones. So the loop may run several consumers, one after another:
//
//  1. It starts a consumer for the partitions that match now.
//  2. Two goroutines watch for the idle timeout and for a change of the matching partitions, and stop the consumer.
//  3. After such a change, the loop starts the next consumer at the positions of the last one.

// The reasons why a consumer is stopped.
var (
	errIdle          = errors.New("no record has come in time")
	errRecordsMax    = errors.New("enough records have come")
	errTopicsChanged = errors.New("other topics match")
)

// matchEvery is how often --include looks for new topics.
const matchEvery = 5 * time.Second

// consumption reads the topics of --topic or --include, for console-consumer and perf-consumer.
type consumption struct {
	c           *call
	cfg         mq.ConsumerConfig
	recordsMax  int64         // how many records to read; negative: no limit
	idleTimeout time.Duration // the longest wait for a record; negative: no limit
	onRecord    func(*mq.Record) error

	pattern                   *regexp.Regexp // of --include; nil with --topic
	matchInternal             bool           // --include matches internal topics too
	positions                 offsets        // where the previous consumer stopped
	matched                   []mq.TopicPartition
	recordsBegun, recordsDone atomic.Int64 // calls of onRecord that have begun and ended
	endedAt                   time.Time    // when the last consumer stopped reading, before it left its group
}

func (k *consumption) reachedLimit() bool { return k.recordsMax == k.recordsDone.Load() }

// connect connects to the brokers, and finds the topics to read. A broker may create the topic of --topic in response
// to the metadata request.
func (k *consumption) connect(clientID string) (err error) {
	c := k.c
	req := metadataRequest(c.flagText("topic"))
	req.AllowAutoTopicCreation = c.clientProps.boolean("allow.auto.create.topics", true)
	k.matchInternal = !c.clientProps.boolean("exclude.internal.topics", true)
	if c.hasFlag("include") {
		if k.pattern, err = wholeMatch(c.flagText("include")); err != nil {
			return usagef("%s: %v", c.flagAsTyped("include"), err)
		}
	}

	if err := c.connect(clientID); err != nil {
		return err
	}
	if k.pattern != nil {
		k.matched, err = k.match(c.stepContext())
		return err
	}

	if k.cfg.Partitions == nil {
		k.cfg.Topics = []string{c.flagText("topic")}
	}
	return request(c, c.toAnyBroker, req, func(r *kmsg.MetadataResponse) error {
		if len(r.Topics) > 0 && r.Topics[0].ErrorCode != 0 {
			c.warnf("WARN topic %s: %v\n", c.flagText("topic"), mq.Error(r.Topics[0].ErrorCode))
		}
		return nil
	})
}

func (k *consumption) match(ctx context.Context) (matched []mq.TopicPartition, _ error) {
	infos, err := k.c.client.Topics(ctx)
	for _, t := range infos {
		if k.pattern.MatchString(t.Name) && (k.matchInternal || !t.Internal) {
			matched = append(matched, partitionsOf(t)...)
		}
	}
	return matched, err
}

func partitionsOf(t mq.TopicInfo) (all []mq.TopicPartition) {
	for _, p := range t.Partitions {
		all = append(all, mq.TopicPartition{Topic: t.Name, Partition: p.Partition})
	}
	return all
}

// run consumes until the limit is reached or the command is interrupted. Any other end is an error: errIdle, or an
// error of k.onRecord or of the consumer.
func (k *consumption) run() error {
	if k.recordsMax == 0 {
		return nil
	}
	for {
		if k.pattern != nil {
			k.subscribe()
		}
		err := k.runConsumer()
		if errors.Is(err, errRecordsMax) || k.c.ctx.Err() != nil {
			return nil
		}
		if !errors.Is(err, errTopicsChanged) {
			return err
		}
		k.cfg.AutoOffsetReset = mq.ResetEarliest // a partition that appears later is read from its start
	}
}

// subscribe puts the matching topics or partitions into k.cfg.
func (k *consumption) subscribe() {
	k.cfg.Topics = nil
	k.cfg.Partitions = make(map[mq.TopicPartition]int64)
	for _, tp := range k.matched {
		switch position, known := k.positions[tp]; {
		case k.cfg.Group != "": // the group assigns the partitions
			k.cfg.Topics = append(k.cfg.Topics, tp.Topic)
		case known:
			k.cfg.Partitions[tp] = position
		case k.cfg.AutoOffsetReset == mq.ResetEarliest:
			k.cfg.Partitions[tp] = mq.OffsetEarliest
		default:
			k.cfg.Partitions[tp] = mq.OffsetLatest
		}
	}
}

// newConsumer starts a consumer. A group member that does not commit still resumes at the previous consumer's
// positions.
func (k *consumption) newConsumer() (*mq.Consumer, error) {
	cfg := k.cfg
	resume := k.positions
	memberWithoutCommits := cfg.Group != "" && cfg.AutoCommitInterval == 0
	onAssigned := k.cfg.OnAssigned
	cfg.OnAssigned = func(ctx context.Context, consumer *mq.Consumer, partitions []mq.TopicPartition) {
		for _, tp := range partitions {
			if position, known := resume[tp]; known && memberWithoutCommits {
				_ = consumer.Seek(tp, position) // fails if the partition is gone again
				delete(resume, tp)
			}
		}
		if onAssigned != nil {
			onAssigned(ctx, consumer, partitions)
		}
	}
	return k.c.client.NewConsumer(queueseam.WithCopies(cfg))
}

// runConsumer runs one consumer, and returns why it has ended.
func (k *consumption) runConsumer() error {
	ctx, end := context.WithCancelCause(k.c.ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer end(nil)
	wg.Go(func() { k.watchIdle(ctx, end) })
	wg.Go(func() { k.watchTopics(ctx, end) })
	if len(k.cfg.Topics)+len(k.cfg.Partitions) == 0 { // the pattern matches nothing yet
		<-ctx.Done()
		return context.Cause(ctx)
	}

	consumer, err := k.newConsumer()
	if err != nil {
		return err
	}

	var stopReason error
	for r, err := range consumer.Records(ctx) {
		stopReason = k.handle(r, err)
		if stopReason != nil {
			break // the record is not committed
		}
		if k.reachedLimit() {
			stopReason = errRecordsMax
			end(stopReason) // ends the loop too; a break would leave this record uncommitted
		}
	}

	k.endedAt = time.Now()
	k.savePositions(consumer)

	shutdownCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), k.c.timeout/2)
	defer cancel()
	if err := consumer.Shutdown(shutdownCtx); err != nil { // the last commit has failed
		k.c.printedFailure = true
		k.c.printError(err)
	}

	if stopReason != nil {
		return stopReason
	}
	return context.Cause(ctx)
}

// savePositions records where the next consumer has to resume.
func (k *consumption) savePositions(consumer *mq.Consumer) {
	k.positions = make(offsets)
	maps.Copy(k.positions, k.cfg.Partitions)
	for _, tp := range consumer.Assignment() {
		if position, _ := consumer.Position(tp); position >= 0 {
			k.positions[tp] = position
		}
	}
}

// handle processes a record or an error that the consumer has yielded. A retriable error is only a warning.
func (k *consumption) handle(r *mq.Record, err error) error {
	if code, ok := errors.AsType[mq.Error](err); ok && code.Retriable() {
		k.c.warnf("WARN %v\n", err)
		return nil
	}
	if err != nil {
		return err
	}
	k.recordsBegun.Add(1)
	defer k.recordsDone.Add(1)
	return k.onRecord(r)
}

// watchIdle stops the consumer when no record comes. The time that a slow reader of the output takes does not count.
func (k *consumption) watchIdle(ctx context.Context, end func(error)) {
	if k.idleTimeout < 0 {
		return
	}
	doneAtLastCheck := k.recordsDone.Load()
	idleSince := time.Now()
	for retry.Sleep(ctx, retryPause) == nil {
		busy := k.recordsBegun.Load() != doneAtLastCheck // a record has come since, or onRecord is still running
		if busy {
			doneAtLastCheck = k.recordsDone.Load()
			idleSince = time.Now()
		} else if time.Since(idleSince) >= k.idleTimeout {
			end(errIdle)
		}
	}
}

// watchTopics stops the consumer when the pattern matches other partitions. It owns k.matched until it returns.
func (k *consumption) watchTopics(ctx context.Context, end func(error)) {
	for k.pattern != nil && retry.Sleep(ctx, matchEvery) == nil {
		if matched, err := k.match(ctx); err == nil && !slices.Equal(matched, k.matched) {
			k.matched = matched
			end(errTopicsChanged)
		}
	}
}
