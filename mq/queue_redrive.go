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
	// redriveBytes is about how much is sent back between two commits.
	redriveBytes = 1 << 20
	// redriveLook is how often Redrive looks whether it is at the end, while no record comes: the end may be a transaction's marker.
	redriveLook = 100 * time.Millisecond
)

// Redrive sends the queue's dead letters back, those that are there when it is called and have not been sent back before, and returns how many. Each is
// appended to its topic as a new message, with all its deliveries and its whole TTL, that other queues pass over; ordinary consumers see it. The letters stay
// where they are, and the group Name + ".redrive" keeps how far they have been read. A call that fails, or two at the same time, may send a letter back twice.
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
	has, err := q.groupSettings(ctx)
	if err != nil {
		return 0, err
	}
	ends, err := q.c.ListOffsets(ctx, q.cfg.DeadLetters, OffsetLatest)
	for index, end := range ends {
		sent, failed := q.redrivePartition(ctx, TopicPartition{q.cfg.DeadLetters, index}, end.Offset, has.ours())
		n, err = n+sent, oneLine(err, failed)
	}
	return n, err
}

// redrivePartition sends back the letters below end. whole says that they have the headers of their messages.
func (q *Queue) redrivePartition(ctx context.Context, tp TopicPartition, end int64, whole bool) (n int, err error) {
	c, err := q.c.NewConsumer(ConsumerConfig{Group: q.cfg.Name + ".redrive", Partitions: map[TopicPartition]int64{tp: OffsetCommitted}})
	if err != nil {
		return 0, err
	}
	defer c.Close()
	for at := int64(0); at < end; at, _ = c.Position(tp) {
		back, err := q.readLetters(ctx, c, end)
		for i := 0; err == nil && i < len(back); i++ {
			back[i], err = q.revive(ctx, back[i], whole)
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

// readLetters reads some of the letters below an offset, and returns those of this queue that have their message.
func (q *Queue) readLetters(ctx context.Context, c *Consumer, end int64) (back []*Record, _ error) {
	look, cancel := context.WithTimeout(ctx, redriveLook)
	defer cancel()
	size := 0
	for letter, err := range c.Records(look) {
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

// revive returns the record that a dead letter becomes.
func (q *Queue) revive(ctx context.Context, letter *Record, whole bool) (_ *Record, err error) {
	topic := headerText(letter, share.LetterTopic)
	if !slices.Contains(q.topics, topic) { // a priority that the queue no longer has
		topic = q.cfg.Topic
	} else if !whole {
		if letter, err = q.original(ctx, topic, letter); err != nil {
			return nil, err
		}
	}
	headers := append(ownHeaders(letter), Header{share.HeaderQueue, []byte(q.cfg.Name)})
	return &Record{Topic: topic, Partition: -1, Key: letter.Key, Value: letter.Value, Headers: headers}, nil
}

// original returns the record that a letter is about, or the letter if that is gone: Apache Kafka copies key and value, and no headers.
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

// ownHeaders returns a record's headers without those that it has from being, or having been, a dead letter.
func ownHeaders(r *Record) []Header {
	return slices.DeleteFunc(slices.Clone(r.Headers), func(h Header) bool { return strings.HasPrefix(h.Key, share.LetterPrefix) || h.Key == share.HeaderQueue })
}
