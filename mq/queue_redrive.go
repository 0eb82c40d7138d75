package mq

import (
	"context"
	"errors"
	"slices"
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
	ends, err := q.c.ListOffsets(ctx, q.cfg.DeadLetters, OffsetLatest)
	for index, end := range ends {
		sent, failed := q.redrivePartition(ctx, TopicPartition{q.cfg.DeadLetters, index}, end.Offset)
		n, err = n+sent, oneLine(err, failed)
	}
	return n, err
}

func (q *Queue) redrivePartition(ctx context.Context, tp TopicPartition, end int64) (n int, err error) {
	c, err := q.c.NewConsumer(ConsumerConfig{Group: q.cfg.Name + ".redrive", Partitions: map[TopicPartition]int64{tp: OffsetCommitted}})
	if err != nil {
		return 0, err
	}
	defer c.Close()
	for at := int64(0); at < end; at, _ = c.Position(tp) {
		back, err := q.readLetters(ctx, c, end)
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

// readLetters reads some of the letters below an offset, and returns the records that they become.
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
		if r := q.revived(letter); r != nil {
			back = append(back, r)
		}
		if size += recordSizeBound(letter); size >= redriveBytes || letter.Offset == end-1 {
			break
		}
	}
	return back, ctx.Err()
}

// revived returns the record that a dead letter becomes; nil if it is another queue's, or lacks its message.
func (q *Queue) revived(letter *Record) *Record {
	group, _ := letter.Header(share.LetterGroup)
	topic, _ := letter.Header(share.LetterTopic)
	reason, _ := letter.Header(share.LetterReason)
	if string(group) != q.cfg.Name || string(reason) == share.ReasonGone {
		return nil
	}
	r := &Record{Topic: q.cfg.Topic, Partition: -1, Key: letter.Key, Value: letter.Value}
	if slices.Contains(q.topics, string(topic)) {
		r.Topic = string(topic)
	}
	r.Headers = append(ownHeaders(letter), Header{share.HeaderQueue, group})
	return r
}

// ownHeaders returns a record's headers without those that it has from being, or having been, a dead letter.
func ownHeaders(r *Record) []Header {
	return slices.DeleteFunc(slices.Clone(r.Headers), func(h Header) bool { return strings.HasPrefix(h.Key, share.LetterPrefix) || h.Key == share.HeaderQueue })
}
