package mq

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/share"
)

const (
	// redriveBytes is roughly how much Redrive sends between two commits.
	redriveBytes = 1 << 20
	// redrivePoll is how often an idle Redrive checks for the end, which may be a transaction marker and not a record.
	redrivePoll = 100 * time.Millisecond
)

// Redrive resends the queue's dead letters that exist at the call and were not resent before, and returns their number.
// Each is appended to its topic as a new message with a fresh delivery count and TTL. Other queues skip it; ordinary
// consumers see it. The letters stay in their topic, and the group Name + ".redrive" stores the progress. A failed
// call, or two concurrent calls, may resend a letter twice.
func (q *Queue) Redrive(ctx context.Context) (int, error) {
	n, err := q.redrive(ctx)
	return n, q.failed("redrive", err)
}

func (q *Queue) redrive(ctx context.Context) (n int, err error) {
	if q.producer.isClosed() {
		return 0, ErrClosed
	}
	if q.cfg.DeadLetters == "" {
		return 0, errors.New("QueueConfig.DeadLetters is empty")
	}
	configs, err := q.groupSettings(ctx)
	if err != nil {
		return 0, err
	}
	ends, err := q.c.ListOffsets(ctx, q.cfg.DeadLetters, OffsetLatest)
	for index, end := range ends {
		sent, failed := q.redrivePartition(ctx, TopicPartition{q.cfg.DeadLetters, index}, end.Offset, configs.vivarium())
		n, err = n+sent, oneLine(err, failed)
	}
	return n, err
}

// redrivePartition resends the letters below end. withHeaders says that letters carry their messages' headers.
func (q *Queue) redrivePartition(ctx context.Context, tp TopicPartition, end int64, withHeaders bool) (n int, err error) {
	c, err := q.c.NewConsumer(ConsumerConfig{Group: q.cfg.Name + ".redrive", Partitions: map[TopicPartition]int64{tp: OffsetCommitted}})
	if err != nil {
		return 0, err
	}
	defer c.Close()
	for at := int64(0); at < end; at, _ = c.Position(tp) {
		back, err := q.readLetters(ctx, c, end)
		for i := 0; err == nil && i < len(back); i++ {
			back[i], err = q.resendRecord(ctx, back[i], withHeaders)
		}
		if err == nil {
			err = q.producer.SendSync(ctx, back...)
		}
		if err != nil {
			return n, err
		}
		n += len(back)
		if err := c.Commit(ctx); err != nil {
			return n, err
		}
	}
	return n, nil
}

// readLetters reads some letters below end, and returns those that belong to this queue and contain their message.
func (q *Queue) readLetters(ctx context.Context, c *Consumer, end int64) (back []*Record, _ error) {
	poll, cancel := context.WithTimeout(ctx, redrivePoll)
	defer cancel()
	size := 0
	for letter, err := range c.Records(poll) {
		if err != nil {
			return nil, err
		}
		if letter.Offset >= end {
			return back, c.Seek(TopicPartition{letter.Topic, letter.Partition}, letter.Offset)
		}
		if headerText(letter, share.LetterGroup) == q.cfg.Name && headerText(letter, share.LetterReason) != share.ReasonGone {
			back = append(back, letter)
		}
		if size += recordSizeBound(letter); size >= redriveBytes || letter.Offset == end-1 {
			break
		}
	}
	return back, ctx.Err()
}

func headerText(r *Record, key string) string {
	value, _ := r.Header(key)
	return string(value)
}

// resendRecord returns the record that resends a dead letter.
func (q *Queue) resendRecord(ctx context.Context, letter *Record, withHeaders bool) (_ *Record, err error) {
	topic := headerText(letter, share.LetterTopic)
	if !slices.Contains(q.topics, topic) { // a priority that the queue no longer has
		topic = q.cfg.Topic
	} else if !withHeaders {
		if letter, err = q.original(ctx, topic, letter); err != nil {
			return nil, err
		}
	}
	headers := append(ownHeaders(letter), Header{share.HeaderQueue, []byte(q.cfg.Name)})
	return &Record{Topic: topic, Partition: -1, Key: letter.Key, Value: letter.Value, Headers: headers}, nil
}

// original returns a letter's source record, or the letter if the source is gone. Apache Kafka copies no headers.
func (q *Queue) original(ctx context.Context, topic string, letter *Record) (*Record, error) {
	partition, _ := strconv.ParseUint(headerText(letter, share.LetterPartition), 10, 31)
	offset, _ := strconv.ParseUint(headerText(letter, share.LetterOffset), 10, 63)
	tp, at := TopicPartition{topic, int32(partition)}, int64(offset)
	if ends, err := q.c.ListOffsets(ctx, topic, OffsetLatest); err != nil || at >= ends[tp.Partition].Offset {
		return letter, err
	}
	c, err := q.c.NewConsumer(ConsumerConfig{Partitions: map[TopicPartition]int64{tp: at}, AutoOffsetReset: ResetNone, PartitionBytesMax: 1})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	for r, err := range c.Records(ctx) {
		if errors.Is(err, ErrNoOffset) || err == nil && (r.Offset != at || letter.Value != nil && !bytes.Equal(r.Value, letter.Value)) {
			return letter, nil
		}
		return r, err
	}
	return nil, ctx.Err()
}

// ownHeaders returns a record's headers without those added by dead-lettering or Redrive.
func ownHeaders(r *Record) []Header {
	return slices.DeleteFunc(slices.Clone(r.Headers), func(h Header) bool { return strings.HasPrefix(h.Key, share.LetterPrefix) || h.Key == share.HeaderQueue })
}
