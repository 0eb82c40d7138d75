package periodic

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// A schedule stores its progress in a compacted topic of its own. Each state record is committed in one transaction
// with the messages of its ticks, so the last committed record says exactly which ticks were sent.

// topicPrefix, before a schedule's name, names its topic and its transactional id.
const topicPrefix = "periodic."

var validName = lazy.Regexp{Expr: `^[a-zA-Z0-9._-]{1,240}$`}

// endPoll is the longest pause between lastCommitted's checks whether its consumer has reached the end of the log.
const endPoll = 100 * time.Millisecond

var errInvalidState = errors.New("the record is not the state of a schedule")

// state is the value of each record of a schedule's topic, as JSON.
type state struct {
	// Through is the time up to which every tick is sent or skipped.
	Through  time.Time `json:"through"`
	Schedule string    `json:"schedule"`
	// Job is what the writer sends, as jobOf describes it. It serves only to warn of two schedules with one name.
	Job string `json:"job,omitempty"`
}

// store is the topic of one schedule. It has one partition, and each transaction appends one record.
type store struct {
	client *mq.Client
	topic  string
}

// producerConfig is for the schedule's transactions. With Linger nothing is written before a flush or the commit.
func (s store) producerConfig() mq.ProducerConfig {
	return mq.ProducerConfig{TransactionalID: s.topic, TransactionTimeout: attemptTimeout, Linger: attemptTimeout}
}

func (s store) record(st *state) *mq.Record {
	value, _ := json.Marshal(st) // fails only beyond the year 9999
	return &mq.Record{Topic: s.topic, Key: []byte("state"), Value: value}
}

// ensureTopic creates the topic if it is missing.
func (s store) ensureTopic(ctx context.Context) error {
	info, err := s.client.DescribeTopic(ctx, s.topic)
	if errors.Is(err, mq.ErrUnknownTopicOrPartition) {
		err = s.client.CreateTopic(ctx, mq.TopicSpec{Name: s.topic, Partitions: 1, Configs: map[string]string{
			"cleanup.policy": "compact", "segment.bytes": "1048576", "message.timestamp.type": "LogAppendTime",
		}})
	}
	if errors.Is(err, mq.ErrTopicAlreadyExists) { // another process was faster
		return nil
	}
	if len(info.Partitions) > 1 {
		return fmt.Errorf("topic %s has %d partitions, want 1: %w", s.topic, len(info.Partitions), mq.ErrInvalidTopicException)
	}
	return err
}

// read returns the last committed state or nil, and the offset up to which it has looked. It waits for an open
// transaction.
func (s store) read(ctx context.Context) (_ *state, end int64, _ error) {
	if err := s.ensureTopic(ctx); err != nil {
		return nil, 0, err
	}
	ends, err := s.client.ListOffsets(ctx, s.topic, mq.OffsetLatest)
	if err != nil {
		return nil, 0, err
	}

	end = ends[0].Offset
	// The log ends with the state and its commit marker, unless transactions were aborted since. So read the last two
	// offsets first, and then ever longer tails.
	from := end
	for tailLength := int64(2); from > 0; tailLength *= 16 {
		from = max(end-tailLength, 0)
		r, err := s.lastCommitted(ctx, from, end)
		if err != nil {
			return nil, 0, err
		}
		if r == nil {
			continue
		}
		st := new(state)
		if json.Unmarshal(r.Value, st) != nil || st.Through.IsZero() {
			return nil, 0, fmt.Errorf("topic %s at offset %d: %w", s.topic, r.Offset, errInvalidState)
		}
		return st, end, nil
	}
	return nil, end, nil
}

// lastCommitted reads the committed records from an offset up to end at least, and returns the last one, or nil.
func (s store) lastCommitted(ctx context.Context, from, end int64) (last *mq.Record, err error) {
	tp := mq.TopicPartition{Topic: s.topic}
	c, err := s.client.NewConsumer(mq.ConsumerConfig{Partitions: map[mq.TopicPartition]int64{tp: from}, Isolation: mq.ReadCommitted, FetchWaitMax: endPoll, DisableHooks: true})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	backoff := retry.Backoff{First: time.Millisecond, Max: endPoll}
	// The consumer yields nothing for markers and aborted records, so only its position shows that it has reached end.
	position := from
	for polls := 1; position < end; polls++ {
		poll, cancel := context.WithTimeout(ctx, backoff.Delay(polls))
		for record, err := range c.Records(poll) { // ends without an error when poll does
			if err != nil {
				cancel()
				return nil, err
			}
			last = record
		}
		cancel()
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		position, _ = c.Position(tp)
	}
	return last, nil
}
