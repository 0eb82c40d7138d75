package periodic

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/mq"
)

// A schedule stores its progress in a compacted topic of its own. Each state record is committed in one transaction
// with the messages of its ticks, so the last committed record says exactly which ticks were sent.

// topicPrefix, before a schedule's name, names its topic and its transactional id.
const topicPrefix = "periodic."

var validName = lazy.Regexp{Expr: `^[a-zA-Z0-9._-]{1,240}$`}

var errInvalidState = errors.New("the record is not the state of a schedule")

// state is the value of each record of a schedule's topic, as JSON.
type state struct {
	// Through is the time up to which every tick is sent or skipped.
	Through  time.Time `json:"through"`
	Schedule string    `json:"schedule"`
	// Offset is the schedule's calendar.Calendar.Offset at Through, by the writer's time zones. Release 17 stores none.
	Offset *time.Duration `json:"offset,omitempty"`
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
	starts, err := s.client.ListOffsets(ctx, s.topic, mq.OffsetEarliest)
	if err != nil {
		return nil, 0, err
	}
	ends, err := s.client.ListOffsets(ctx, s.topic, mq.OffsetLatest)
	if err != nil {
		return nil, 0, err
	}

	start := starts[0].Offset
	end = ends[0].Offset
	// The log ends with the state and its commit marker, unless transactions were aborted since. So read the last two
	// offsets first, and then ever longer tails.
	from := end
	for tailLength := int64(2); from > start; tailLength *= 16 {
		from = max(end-tailLength, start)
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

// lastCommitted returns the last committed record from an offset up to end, or nil.
func (s store) lastCommitted(ctx context.Context, from, end int64) (last *mq.Record, _ error) {
	for record, err := range s.client.Read(ctx, s.topic, mq.AtOffsets(map[int32]int64{0: from}), mq.AtOffsets(map[int32]int64{0: end})) {
		if err != nil {
			return nil, err
		}
		last = record
	}
	return last, nil
}
