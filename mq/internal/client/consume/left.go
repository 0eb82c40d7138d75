package consume

import (
	"errors"
	"fmt"
	"maps"

	"github.com/vivarium-go/vivarium/mq/internal/client/kafka"
	"github.com/vivarium-go/vivarium/mq/internal/client/mqerr"
)

// In a group, a record is finished when its body reaches its end, or when CommitRecords names it (R50). A body that is
// left by break, return or a panic may have failed, so no commit covers its record, and the record is redelivered.
//
// Most programs that leave a loop name the record in CommitRecords next. So the position stays past the record, with
// all that was prefetched, and only the next loop goes back.
//
// A program that does not know the rule would take the same record for ever. So Commit, the next loop and the run
// report mqerr.ErrRecordLeft, unless a stop has cut the body short.

// leftRecord is the latest record of a partition whose body was left. Consumer.mu guards it.
type leftRecord struct {
	offset  int64
	isError bool // no stop explains the exit, and the program has not moved the partition since
	backAt  int  // the partition's seekCount after it has gone back to the record; 0: it has not
}

// loopExit is the end of the last loop, while its partition's position is still past the left record.
type loopExit struct {
	pp       *partition // nil: there is no such record
	reported bool       // a loop has yielded the error
}

// leaveRecord notes that the body of the yielded record was left.
func (c *Consumer) leaveRecord(pp *partition, cutShort bool) {
	offset := c.Yielded.Fetched.Offset

	c.mu.Lock()
	defer c.mu.Unlock()
	isFinished := pp.consumedOffset.Load() > offset // by CommitRecords, or by a Seek
	hasMoved := pp.position.Load() <= offset || pp.soughtPastLocked(offset)
	if isFinished || hasMoved || c.mu.partitions[pp.tp] != pp {
		return
	}

	wasError := pp.left.isError && pp.left.offset == offset
	pp.left = leftRecord{offset: offset, isError: wasError || !cutShort}
	c.mu.exit = loopExit{pp: pp}
	if cutShort {
		c.returnToLeftLocked()
	}
}

// returnToLeftLocked goes back to the record at which the last loop was left, if there is one.
func (c *Consumer) returnToLeftLocked() {
	if pp := c.mu.exit.pp; pp != nil {
		c.applySeekLocked(pp, pp.left.offset) // which forgets the exit
		pp.left.backAt = pp.seekCount
	}
}

// resumeAfterExit prepares a new loop for the record at which the last one was left. A program's own loop first gets
// the error, and may leave in turn, for which resumeAfterExit returns false. Other loops finish the record themselves.
func (c *Consumer) resumeAfterExit(isOfProgram bool, yield func(*Yielded, error) bool) bool {
	c.mu.Lock()
	err := c.exitErrorLocked()
	isNews := err != nil && !c.mu.exit.reported
	c.mu.exit.reported = true
	c.mu.Unlock()

	if isNews && !isOfProgram {
		c.client.Logger.Warn("mq consumer: a record is redelivered", "group", c.cfg.Group, "err", err)
	}
	if isNews && isOfProgram && !yield(nil, err) {
		return false
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.returnToLeftLocked()
	return true
}

// finishLeftLocked finishes the record before end if its body was left, and it has not been redelivered yet.
func (c *Consumer) finishLeftLocked(pp *partition, end kafka.CommittedOffset) (finished bool) {
	if pp.left.offset != end.Offset-1 {
		return false
	}
	if c.mu.exit.pp == pp {
		c.setConsumedLocked(pp, max(pp.position.Load(), end.Offset)) // Sync may have skipped markers since
		return true
	}

	stillThere := pp.left.backAt != 0 && pp.left.backAt == pp.seekCount && pp.position.Load() == pp.left.offset
	if stillThere {
		c.repositionLocked(pp, end.Offset, end.LeaderEpoch)
		c.setConsumedLocked(pp, end.Offset)
		c.wakeFetcherLocked(pp)
	}
	return stillThere
}

// nextOffsetLocked returns the offset of the record that a loop would get next.
func (c *Consumer) nextOffsetLocked(pp *partition) int64 {
	if c.mu.exit.pp == pp {
		return pp.left.offset
	}
	return pp.position.Load()
}

// exitErrorLocked returns the error for the record at which the last loop was left, or nil.
func (c *Consumer) exitErrorLocked() error {
	pp := c.mu.exit.pp
	if pp == nil {
		return nil
	}
	return LeftError(c.cfg.Group, pp.tp, pp.left.offset)
}

// LeftError returns the error for a record whose body was left.
func LeftError(group string, tp kafka.TopicPartition, offset int64) error {
	return &mqerr.OpError{Op: "finish", Subject: fmt.Sprintf("%s at offset %d in group %s", tp, offset, group), Err: mqerr.ErrRecordLeft}
}

func (pp *partition) hasLeftRecordLocked() bool {
	return pp.left.isError && pp.consumedOffset.Load() <= pp.left.offset
}

// LeftRecords returns the offsets of the records whose bodies were left without a stop, and that this consumer has not
// finished since.
func (c *Consumer) LeftRecords() map[kafka.TopicPartition]int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	offsets := maps.Clone(c.mu.revokedWithLeft)
	for tp, pp := range c.mu.partitions {
		if pp.consumedOffset.Load() > offsets[tp] {
			delete(offsets, tp)
		}
		if pp.hasLeftRecordLocked() {
			offsets[tp] = pp.left.offset
		}
	}
	return offsets
}

var errCommitBesideLoop = errors.New("mq: the loop runs on another goroutine, so Commit would cover records that still wait in a channel " +
	"or a batch; name the finished records in CommitRecords")

// isBesideLoop reports whether a Commit by the caller cannot know which records the running loop has finished. Handle
// and AutoCommitInterval have settled that already.
func (c *Consumer) isBesideLoop() bool {
	if c.cfg.AutoCommitInterval > 0 || c.handleCalls.Load() > 0 || c.CalledFromOwnLoop() {
		return false
	}
	return c.LatestLoop().Running
}
