package consume

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/client/kafka"
	"github.com/vivarium-go/vivarium/mq/internal/client/mqerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// With Config.LoadPosition, the program's database says where a partition continues. The consumer remembers what the
// database holds, and the handler replaces that value only if it is still there. Whenever the database turns out to
// hold another value, the partition moves to it. That one rule covers a commit whose response was lost, a former
// owner's late commit, and a database that was restored or cleared.
//
// The group's commits name the stored position in their metadata. A commit may lie beyond that position, past dead
// letters and records that the handler has skipped. So a commit that names the loaded position is the better start.

// positionCheckPeriod is how often the consumer loads the positions of the partitions that no handler has.
const positionCheckPeriod = 10 * time.Second

// storedPosition is what a partition knows of its position in the program's database. Consumer.mu guards it.
type storedPosition struct {
	text    string
	awaited bool  // the partition is not fetched until a load succeeds
	refusal error // why the partition cannot continue at text
	floor   startFloor
}

// startFloor is the offset below which the database already has the partition's records. Starting over at an earlier
// offset would count those twice. It applies to one lookup of the log's start.
type startFloor struct {
	offset    int64
	seekCount int  // of the partition during that lookup
	isCommit  bool // the offset is a commit that no position explains; otherwise it was out of range
}

// storedPrefix precedes the stored position in the metadata of a commit.
const storedPrefix = "stored="

// NamesStoredPosition reports whether a commit with this metadata was made by a consumer with LoadPosition.
func NamesStoredPosition(metadata string) bool { return strings.HasPrefix(metadata, storedPrefix) }

// NamesOtherTopic reports whether a commit's metadata names a position that is not in the topic with this id.
func NamesOtherTopic(metadata string, topicID [16]byte) bool {
	p, err := parsePosition(strings.TrimPrefix(metadata, storedPrefix))
	return err == nil && DifferentTopics(p.topicID, topicID)
}

// errMovedByDatabase refuses a move that the database would not know of.
var errMovedByDatabase = fmt.Errorf("mq: with ConsumerConfig.LoadPosition the database says where a partition continues, so change the position there: %w",
	errors.ErrUnsupported)

// ErrNeedsHandler refuses a loop that cannot store positions.
var ErrNeedsHandler = fmt.Errorf("mq: only Consumer.Handle and HandleBatch read a consumer with ConsumerConfig.LoadPosition: %w", errors.ErrUnsupported)

// position is the content of a stored text.
type position struct {
	at      kafka.CommittedOffset
	topicID [16]byte
}

var startPosition = position{at: kafka.CommittedOffset{Offset: kafka.OffsetEarliest, LeaderEpoch: unknownEpoch}}

// String returns OFFSET/EPOCH/TOPIC_ID.
func (p position) String() string {
	return fmt.Sprintf("%d/%d/%s", p.at.Offset, p.at.LeaderEpoch, base64.RawURLEncoding.EncodeToString(p.topicID[:]))
}

var errNoPosition = errors.New("is neither a position from Checkpoint nor an offset")

// parsePosition reads a result of String, or a plain offset. The empty text is the start of the log.
func parsePosition(text string) (position, error) {
	p := startPosition
	if text == "" {
		return p, nil
	}

	offsetText, rest, isFull := strings.Cut(text, "/")
	offset, err := strconv.ParseUint(offsetText, 10, 63)
	p.at.Offset = int64(offset)
	if err == nil && !isFull {
		return p, nil
	}

	epochText, idText, _ := strings.Cut(rest, "/")
	epoch, _ := strconv.ParseInt(epochText, 10, 32)
	id, _ := base64.RawURLEncoding.DecodeString(idText)
	p.at.LeaderEpoch = int32(epoch)
	copy(p.topicID[:], id)
	if p.String() != text { // which covers the errors above
		return position{}, fmt.Errorf("%.80q %w", text, errNoPosition)
	}
	return p, nil
}

// PositionUpdate is an mq.PositionUpdate.
type PositionUpdate struct{ Key, Old, New string }

// positionKey returns a partition's PositionUpdate.Key. A topic's name has no slash, so no two keys are equal.
func (c *Consumer) positionKey(tp kafka.TopicPartition) string {
	return fmt.Sprintf("%s/%s/%d", c.cfg.Group, tp.Topic, tp.Partition)
}

// PositionUpdate returns the update that covers the yielded records.
func (c *Consumer) PositionUpdate() PositionUpdate {
	next := position{kafka.CommittedOffset{Offset: c.lastYieldedOffset() + 1, LeaderEpoch: c.Yielded.LeaderEpoch}, c.YieldingTopicID}

	c.mu.Lock()
	defer c.mu.Unlock()
	return PositionUpdate{Key: c.positionKey(c.Yielded.Partition), Old: c.yieldingPartition.Load().stored.text, New: next.String()}
}

// NoteStored records that the handler has stored the update of the yielded records.
func (c *Consumer) NoteStored(update PositionUpdate) {
	c.mu.Lock()
	defer c.mu.Unlock()
	pp := c.yieldingPartition.Load()
	pp.setStoredLocked(update.New)
	delete(c.mu.plainPositions, pp.tp)
	if pp.repositioned.Load() { // as by a truncation, and perhaps into the middle of the stored batch
		c.awaitPositionLocked(pp)
		return
	}
	pp.position.Store(c.lastYieldedOffset() + 1) // now, so that a later truncation compares the whole batch
}

func (pp *partition) setStoredLocked(text string) {
	pp.stored.text = text
	pp.commitMetadata = storedPrefix + text
}

// mayMoveToStoredLocked reports whether the partition's stored position has yet to be loaded, or compared with the log.
func (pp *partition) mayMoveToStoredLocked() bool {
	return pp.stored.awaited || (pp.stored.text != "" && pp.needsTruncationCheck)
}

// awaitPositionLocked stops the partition's records and commits until its position is loaded, if it has a stored one.
func (c *Consumer) awaitPositionLocked(pp *partition) {
	if c.cfg.LoadPosition == nil {
		return
	}
	pp.stored.awaited = true
	c.repositionLocked(pp, pp.position.Load(), unknownEpoch)
	c.setConsumedLocked(pp, nothingConsumed)
	pp.uncommittedReset = noOffset
	wake.Up(c.positionsAwaited)
}

// followPositions loads the awaited positions, and checks the others, until the consumer closes. It runs apart from the
// assignment, so that an outage of the database delays no rebalance.
func (c *Consumer) followPositions() {
	var streak retry.Lasting
	rounds := 0 // in a row that have left a partition waiting
	wait := positionCheckPeriod
	for c.client.SleepOr(c.UntilClose, wait, c.positionsAwaited) == nil {
		wait = c.client.LongBackoff(rounds + 1)
		stillAwaited, err := c.loadAllPositions(wait)
		if err == nil {
			streak = retry.Lasting{}
		} else if c.UntilClose.Err() == nil {
			c.logUnloaded(&streak, err)
		}

		rounds++
		if !stillAwaited {
			rounds = 0
			wait = positionCheckPeriod
		}
	}
}

// logUnloaded warns once the loads have failed for long. Their errors are the database's, whatever they resemble.
func (c *Consumer) logUnloaded(streak *retry.Lasting, err error) {
	if lasted, report := streak.Failed(c.client.Running().Now()); report {
		c.client.Logger.Warn("mq consumer: a stored position cannot be loaded", "consumer", c.Name(), "for", lasted, "err", err,
			"cure", "check the database that LoadPosition reads")
	}
}

// loadAllPositions is one round of followPositions. It returns the first error.
func (c *Consumer) loadAllPositions(retryIn time.Duration) (stillAwaited bool, firstErr error) {
	var awaited, others []*partition
	c.mu.Lock()
	for _, pp := range c.mu.partitions {
		if pp.stored.awaited {
			awaited = append(awaited, pp)
		} else {
			others = append(others, pp)
		}
	}
	c.mu.Unlock()

	for i, pp := range slices.Concat(awaited, others) {
		if c.UntilClose.Err() != nil {
			break
		}
		const ofLoop = false
		_, err := c.loadPosition(c.UntilClose, pp, ofLoop)
		if err != nil && i < len(awaited) {
			waiting := awaited[i : i+1]
			if firstErr == nil { // each of the later loads may take a whole timeout
				waiting = awaited[i:]
			}
			c.noteUnplaced(waiting, Retry{At: time.Now().Add(retryIn), Cause: err})
		}
		firstErr = cmp.Or(firstErr, err)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(awaited, func(pp *partition) bool { return pp.stored.awaited }), firstErr
}

// noteUnplaced makes partitions that lack their positions count as retries, so that the waits for idleness end.
func (c *Consumer) noteUnplaced(partitions []*partition, retry Retry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, pp := range partitions {
		if pp.stored.awaited {
			pp.retry = pendingRetry{failed: true, offset: pp.position.Load(), at: retry.At, cause: retry.Cause}
		}
	}
}

// ReloadPosition loads the position of the yielded partition after its handler has failed. It reports whether the
// database holds another position than expected, to which the partition has then moved.
func (c *Consumer) ReloadPosition(ctx context.Context) (moved bool, _ error) {
	const ofLoop = true
	return c.loadPosition(ctx, c.yieldingPartition.Load(), ofLoop)
}

// loadPosition asks the database, and moves the partition if its position is news. Only the loop may do that for the
// partition that it is yielding, whose handler could store another position at any moment.
func (c *Consumer) loadPosition(ctx context.Context, pp *partition, ofLoop bool) (moved bool, _ error) {
	isBusy := func() bool { return !ofLoop && (pp.revoked.Load() || c.yieldingPartition.Load() == pp) }
	c.mu.Lock()
	expected, busy, syncs := pp.stored.text, isBusy(), c.mu.syncs
	c.mu.Unlock()
	if busy {
		return false, nil
	}

	key := c.positionKey(pp.tp)
	text, err := c.callLoadPosition(ctx, key)
	if err != nil {
		return false, &mqerr.OpError{Op: "load the position", Subject: key, Err: err}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	isOutdated := isBusy() || pp.stored.text != expected // a handler has come between
	if isOutdated || (text == expected && !pp.stored.awaited) {
		return false, nil
	}
	p, err := parsePosition(text)
	if text == expected && pp.stored.refusal != nil {
		err = pp.stored.refusal
	}
	if err != nil {
		pp.blocked = blocking{syncs, c.unusablePosition(pp, err)} // no retry repairs it
		return false, pp.blocked.cause
	}

	if !pp.stored.awaited {
		c.client.Logger.Warn("mq consumer: the database holds another position than expected, so the partition continues there",
			"key", key, "expected", expected, "found", text)
	}
	c.moveToStoredLocked(pp, text, p)
	if ofLoop { // a handler that does not store its updates would otherwise spin
		c.backOffLocked(pp)
	}
	return true, nil
}

func (c *Consumer) callLoadPosition(ctx context.Context, key string) (text string, err error) {
	ctx, cancel := c.client.Running().WithTimeout(ctx, c.client.RequestTimeout)
	defer cancel()
	load := func(ctx context.Context, key string) (err error) {
		text, err = c.cfg.LoadPosition(ctx, key)
		return err
	}
	c.callbacks.Run(func() { err = kafka.CallRecovering(ctx, c.client, load, key) })
	return text, err
}

// moveToStoredLocked makes a partition continue at the position that the database holds.
func (c *Consumer) moveToStoredLocked(pp *partition, text string, p position) {
	if given, explicit := c.cfg.Partitions[pp.tp]; text == "" && explicit && given >= 0 {
		p.at.Offset = given
	}
	isPlain := p.topicID == noTopicID && p.at.LeaderEpoch == unknownEpoch
	if !isPlain {
		delete(c.mu.plainPositions, pp.tp)
	} else if outlived := c.outlivesTopicLocked(pp, text); outlived {
		p = startPosition
	}
	if DifferentTopics(p.topicID, pp.topicID) {
		c.client.Logger.Warn("mq consumer: the stored position belongs to another topic of the same name, so it does not count",
			"key", c.positionKey(pp.tp))
		p = startPosition
	}
	pp.topicID = cmp.Or(pp.topicID, p.topicID) // if the topic's id is not known yet, followTopicIDLocked compares them

	pp.stored = storedPosition{}
	pp.setStoredLocked(text)
	at := p.at
	// A commit lags behind a position from Checkpoint. Behind a plain offset it shows that the log has changed.
	commit := pp.committed
	if commit.Metadata == pp.commitMetadata && (isPlain || commit.Offset > at.Offset) {
		at = kafka.CommittedOffset{Offset: commit.Offset, LeaderEpoch: max(commit.LeaderEpoch, at.LeaderEpoch)}
	}
	pp.commitInDoubt = true // the commit may name another position, even if its offset is right
	pp.retry = pendingRetry{}
	pp.backoffUntil = time.Time{}
	c.applySeekLocked(pp, at.Offset)
	pp.setEpochLocked(at.LeaderEpoch)
	pp.needsTruncationCheck = at.LeaderEpoch >= 0 // the topic may have been restored since

	// A database that has lost its position has lost its records too. Of other commits it may well have the records:
	// of those from before LoadPosition, or from the topic of which this one is a copy.
	wasCleared := text == "" && NamesStoredPosition(commit.Metadata)
	if at.Offset == kafka.OffsetEarliest && !wasCleared {
		pp.stored.floor = startFloor{offset: commit.Offset, seekCount: pp.seekCount, isCommit: true}
	}
}

// plainPosition is a position that names no topic, with the topic for which the consumer has first loaded it.
type plainPosition struct {
	text    string
	topicID [16]byte
}

// outlivesTopicLocked notes a plain position, and reports whether it was already there for an earlier topic.
func (c *Consumer) outlivesTopicLocked(pp *partition, text string) bool {
	first := c.mu.plainPositions[pp.tp]
	if first.text != text || first.topicID == noTopicID {
		c.mu.plainPositions[pp.tp] = plainPosition{text, pp.topicID}
		return false
	}
	return DifferentTopics(first.topicID, pp.topicID)
}

// refuseStartLocked stops the partition if it must not start over at the log's start.
func (c *Consumer) refuseStartLocked(pp *partition, start int64) (refused bool) {
	floor := pp.stored.floor
	if c.cfg.LoadPosition == nil || floor.seekCount != pp.seekCount || start >= floor.offset {
		return false
	}

	refusal := fmt.Errorf(`offset %d lies beyond the end of the log; store the offset of the first record that the database lacks: %w`,
		floor.offset, mqerr.Code(kerr.OffsetOutOfRange))
	if floor.isCommit {
		refusal = fmt.Errorf(`the database has none for this topic, but the group has committed offset %d, so the earlier records could count twice; `+
			`store "%[1]d" to go on there or "0" to start over, and likewise for the other partitions: %w`, floor.offset, mqerr.ErrNoOffset)
	}
	pp.stored.refusal = refusal
	c.awaitPositionLocked(pp)

	err := c.unusablePosition(pp, refusal)
	c.client.Logger.Warn("mq consumer: a partition waits for another stored position", "err", err,
		"cure", "store the position that the error asks for")
	if floor.isCommit { // a mistake of the deploy, unlike a wrong row, which must not stop a running service
		c.queueErrorLocked(err)
	}
	return true
}

func (c *Consumer) unusablePosition(pp *partition, why error) error {
	return &mqerr.OpError{Op: "use the position", Subject: c.positionKey(pp.tp), Err: why}
}
