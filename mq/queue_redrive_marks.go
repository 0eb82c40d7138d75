package mq

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file keeps the marks of redriven and dropped dead letters true, and deletes the marked letters.

// A call sends its copies before it saves their marks, so two calls would both send the same letters. A queue skips the
// second copy, but a consumer group cannot. So the calls for one name take turns, by a claim that the coordinator of
// the marks keeps in its memory. The claim of a call that has crashed expires (queueadmin.ClaimDuration).

// claimPoll is how often a call asks for a claim that another call holds.
const claimPoll = 200 * time.Millisecond

var errClaimLost = errors.New("the call has stalled for so long that another one has taken the dead letters over")

// letterClaim is a call's turn to resend the dead letters of a name. A nil one does nothing.
type letterClaim struct {
	q           *Queue
	letterTopic string
	holder      string
	askedAt     time.Time
}

// mayHaveOpenLetters reports whether the marks of some partition leave an offset below its end open.
func mayHaveOpenLetters(letterTopic string, ends map[int32]ListedOffset, marks map[TopicPartition]queueadmin.Position) bool {
	for index, end := range ends {
		if marks[TopicPartition{letterTopic, index}].Offset != end.Offset {
			return true
		}
	}
	return false
}

// claimAndReadMarks waits for the caller's turn, and returns the marks that the calls before it have left.
func (q *Queue) claimAndReadMarks(ctx context.Context, letterTopic string) (*letterClaim, map[TopicPartition]queueadmin.Position, error) {
	claim, err := q.claimLetters(ctx, letterTopic)
	if err != nil {
		return nil, nil, err
	}
	marks, err := q.storedMarks(ctx)
	if err != nil {
		claim.release(ctx)
		return nil, nil, err
	}
	return claim, marks, nil
}

// claimLetters waits for the caller's turn. It returns nil if the brokers deny the caller a claim.
func (q *Queue) claimLetters(ctx context.Context, letterTopic string) (*letterClaim, error) {
	if err := q.c.requireMarks(ctx, "claims on dead letters"); err != nil {
		return nil, err
	}
	c := &letterClaim{q: q, letterTopic: letterTopic, holder: rand.Text()}
	for {
		granted, err := c.ask(ctx)
		switch {
		case isDenial(err): // the call fails later, with the right that it lacks
			return nil, nil
		case err != nil:
			c.release(ctx) // only the response may be lost
			return nil, err
		case granted:
			return c, nil
		}
		if err := retry.Sleep(ctx, claimPoll); err != nil {
			return nil, err
		}
	}
}

func (c *letterClaim) ask(ctx context.Context) (granted bool, _ error) {
	c.askedAt = time.Now()
	r, err := c.send(ctx, queueadmin.Claim{Holder: c.holder})
	return !r.ClaimRefused, err
}

// renew extends the claim, once a third of it has passed.
func (c *letterClaim) renew(ctx context.Context) error {
	if c == nil || time.Since(c.askedAt) < queueadmin.ClaimDuration/3 {
		return nil
	}
	granted, err := c.ask(ctx)
	if err == nil && !granted {
		return errClaimLost
	}
	return err
}

// release ends the claim, also if ctx has ended. After a failure the claim expires.
func (c *letterClaim) release(ctx context.Context) {
	if c == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_, _ = c.send(ctx, queueadmin.Claim{Holder: c.holder, Release: true})
}

func (c *letterClaim) send(ctx context.Context, claim queueadmin.Claim) (queueadmin.Result, error) {
	name := c.q.cfg.Name
	queue := queueadmin.Queue{Name: queueadmin.Name(name), DeadLetters: c.letterTopic, Claim: &claim}
	return c.q.atCoordinator(ctx, "claiming dead letters", name+share.RedriveSuffix, queueadmin.MarkLetters, queue)
}

// After an unclean election or a repair, new dead letters may take the offsets of lost ones that were marked. So marks
// are stored with a leader epoch, and are cut where that epoch ends in the log (R36).
//
// The coordinator merges marks by union, so it must cut too, but it does not have the log. A redriver therefore sends
// the stored epoch that it has read, and that epoch's end. If a concurrent call has stored another epoch meanwhile, the
// coordinator refuses, and the redriver reads the stored epoch again.

// mergeAttemptsMax bounds those refusals, each of which takes a change of leader and a concurrent call.
const mergeAttemptsMax = 5

// storedMarks returns the offsets that hold a queue's marks.
func (q *Queue) storedMarks(ctx context.Context) (map[TopicPartition]queueadmin.Position, error) {
	offsets, err := q.c.CommittedOffsets(ctx, q.cfg.Name+share.RedriveSuffix)
	if err != nil && !errors.Is(err, ErrGroupIDNotFound) {
		return nil, err
	}
	marks := map[TopicPartition]queueadmin.Position{}
	for tp, o := range offsets {
		marks[tp] = queueadmin.Position{Offset: o.Offset, Metadata: o.Metadata, Epoch: wire.EpochOf(o.LeaderEpoch)}
	}
	return marks, nil
}

// loadMarks sets the marks from their stored form.
func (d *redriver) loadMarks(ctx context.Context, stored queueadmin.Position) (err error) {
	d.marks, err = share.ParseRedriven(stored.Offset, stored.Metadata)
	if err != nil {
		return fmt.Errorf("the progress in %s: %w", d.tp, err)
	}
	if err := d.findCut(ctx, stored.Epoch); err != nil {
		return err
	}
	if d.cut.Epoch != wire.UnknownEpoch && d.cut.End < d.marks.End() {
		d.marks.Truncate(d.cut.End)
		d.q.c.kafka.Alerts.Warn("a dead-letter topic has lost its last records, so the dead letters from there on count as new",
			"queue", d.q.cfg.Name, "partition", d.tp.String(), "offset", d.cut.End)
	}
	return nil
}

// findCut sets d.cut, if the stored marks are from another epoch than the redriver's.
func (d *redriver) findCut(ctx context.Context, stored wire.OptionalEpoch) error {
	if stored == wire.UnknownEpoch || d.epoch == wire.UnknownEpoch || stored == d.epoch {
		return nil
	}
	end, err := d.q.c.epochEnd(ctx, d.tp, stored, max(stored, d.epoch))
	if err != nil {
		return err
	}
	d.cut = queueadmin.Cut{Epoch: stored, End: end}
	return nil
}

// mergeMarks has the coordinator add the marks to the stored ones.
func (d *redriver) mergeMarks(ctx context.Context) (queueadmin.Result, error) {
	epoch, end := d.epoch, d.listedEnd
	for attempt := 1; ; attempt++ {
		r, err := d.sendMarks(ctx, epoch, end)
		if !errors.Is(err, ErrFencedStateEpoch) || attempt == mergeAttemptsMax {
			return r, err
		}

		stored, err := d.q.storedMarks(ctx)
		if err != nil {
			return r, err
		}
		// Whichever marks are older get cut.
		if storedEpoch := stored[d.tp].Epoch; storedEpoch > d.epoch {
			epoch = storedEpoch
			end, err = d.q.c.epochEnd(ctx, d.tp, d.epoch, storedEpoch)
		} else {
			epoch = d.epoch
			err = d.findCut(ctx, storedEpoch)
		}
		if err != nil {
			return r, err
		}
	}
}

// sendMarks sends the marks below end, as those of an epoch.
func (d *redriver) sendMarks(ctx context.Context, epoch wire.OptionalEpoch, end int64) (queueadmin.Result, error) {
	marks := d.marks
	marks.Truncate(end)
	added := queueadmin.Position{Epoch: epoch, Cut: d.cut, TopicID: d.topicID}
	added.Offset, added.Metadata = marks.Encode()

	const what = "joining offsets" // names the merge in errors
	name := d.q.cfg.Name
	return d.q.atCoordinator(ctx, what, name+share.RedriveSuffix, queueadmin.MarkLetters, queueadmin.Queue{
		Name: queueadmin.Name(name), DeadLetters: d.tp.Topic, Redriven: map[int32]queueadmin.Position{d.tp.Partition: added},
	})
}

// A job queue's dead letters have no retention, so the queue itself deletes those that it has redriven or dropped.
//
// To redrive a dead letter is to send it to its queue again. The topic config share.KeyDeleteLetters permits the
// deletion. Several queues may share the topic, and DeleteRecords removes only a prefix of the log, so the deletion
// stops at the first record that is not this queue's. The brokers remove the others within a day.

// deleteLetters deletes the queue's dead letters below end, if their topic has share.KeyDeleteLetters. It only logs a
// failure, because the letters are dealt with, and the next redrive or drop deletes them too.
func (q *Queue) deleteLetters(ctx context.Context, tp TopicPartition, topicID [16]byte, end int64, epoch wire.OptionalEpoch) {
	ctx, cancel := q.c.kafka.Running().WithTimeout(ctx, q.c.cfg.RequestTimeout)
	defer cancel()
	entries, _ := q.c.DescribeTopicConfigs(ctx, tp.Topic) // a caller without this right just deletes nothing
	if !strings.EqualFold(byName(entries)[share.KeyDeleteLetters].Value, "true") {
		return
	}

	if err := q.deleteOwnLetters(ctx, tp, topicID, end, epoch); err != nil {
		q.c.kafka.Alerts.Warn("dead letters that were redriven or dropped keep their disk space", "topic", tp.Topic, "err", err)
	}
}

func (q *Queue) deleteOwnLetters(ctx context.Context, tp TopicPartition, topicID [16]byte, end int64, epoch wire.OptionalEpoch) error {
	end, err := q.deletableEnd(ctx, tp, end, epoch)
	if err != nil || end == 0 {
		return err
	}

	// DeleteRecords goes by the name, which may belong to a new topic by now.
	if topic, err := q.c.DescribeTopic(ctx, tp.Topic); err != nil || topic.ID != topicID {
		return err
	}
	_, err = q.c.DeleteRecords(ctx, tp.Topic, map[int32]int64{tp.Partition: end})
	return err
}

// deletableEnd lowers end to the first record that is not a letter of this queue, or is newer than the epoch in which
// end was read. It returns 0 if another group uses the topic, or if there is nothing to delete.
func (q *Queue) deletableEnd(ctx context.Context, tp TopicPartition, end int64, epoch wire.OptionalEpoch) (int64, error) {
	asked := queueadmin.Queue{Name: queueadmin.Name(q.cfg.Name), Topics: []string{tp.Topic}}
	users, err := q.atCoordinator(ctx, "deleting dead letters", q.cfg.Name, queueadmin.Users, asked)
	if err != nil || !slices.Contains(users.Unused, tp.Topic) {
		return 0, err
	}

	starts, err := q.c.ListOffsets(ctx, tp.Topic, OffsetEarliest)
	start := starts[tp.Partition].Offset
	if err != nil || start >= end {
		return 0, err
	}

	c, err := q.c.NewConsumer(ConsumerConfig{
		Partitions: map[TopicPartition]int64{tp: start}, AutoOffsetReset: ResetNone, Isolation: ReadUncommitted, DisableHooks: true,
	})
	if err != nil {
		return 0, err
	}
	defer c.Close()
	for ctx.Err() == nil {
		lowered, found, err := q.findDeletableEnd(ctx, c, end, epoch)
		if err != nil || found {
			return lowered, err
		}
		if at, _ := c.Position(tp); at >= end { // the last offsets hold transaction markers
			return end, nil
		}
	}
	return 0, ctx.Err()
}

// findDeletableEnd reads on for redrivePoll, and reports whether a record has decided the result of deletableEnd.
func (q *Queue) findDeletableEnd(ctx context.Context, c *Consumer, end int64, epoch wire.OptionalEpoch) (_ int64, found bool, _ error) {
	poll, cancel := context.WithTimeout(ctx, redrivePoll)
	defer cancel()
	for r, err := range c.Records(poll) {
		switch {
		case err != nil:
			return 0, false, err
		case headerText(r, share.LetterGroup) != q.cfg.Name, epoch.Precedes(r.LeaderEpoch):
			return min(r.Offset, end), true, nil
		case r.Offset >= end-1:
			return end, true, nil
		}
	}
	return 0, false, nil
}
