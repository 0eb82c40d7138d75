package consume

import (
	"cmp"
	"slices"
)

// A loop with LoopConfig.BatchRecordsMax gathers the records of a chunk, and runs its body once for many of them. To
// the rest of the consumer such a batch is its first record: the position stays just past that record until the body
// has ended. So retries, rebalances, Sync and the waits for idleness need not know of batches.
//
// Elsewhere in this package a batch is a producer's record batch. One of the loop's batches may span many of those.

// gathered describes the records that wait in Consumer.Batch.
type gathered struct {
	bytes int
	end   int64 // after the last record batch that was read to its end
}

// offsetRange is the offsets from first to last. The zero value has no offset after its first.
type offsetRange struct{ first, last int64 }

// gather adds a record to the batch, and yields the batch if it is full.
func (y *chunkYielder) gather(in *Yielded) error {
	c := y.consumer
	c.Batch = append(c.Batch, *in)
	y.gathered.bytes += in.Fetched.DataBytes()
	recordsMax := min(cmp.Or(y.pp.batchRecordsMax, y.cfg.BatchRecordsMax), y.cfg.BatchRecordsMax)
	if len(c.Batch) < recordsMax && y.gathered.bytes < c.cfg.PartitionBytesMax {
		return nil
	}
	return y.yieldGathered()
}

// endEpoch yields the gathered records if they are of another leader epoch. A commit names one epoch for a whole batch.
func (y *chunkYielder) endEpoch(next int32) error {
	if records := y.consumer.Batch; len(records) == 0 || records[0].LeaderEpoch == next {
		return nil
	}
	return y.yieldGathered()
}

// yieldGathered yields the batch, if there is one, and skips the markers and gaps behind it.
func (y *chunkYielder) yieldGathered() error {
	c, pp := y.consumer, y.pp
	if len(c.Batch) == 0 {
		return nil
	}
	end := y.gathered.end
	y.gathered = gathered{}
	defer c.dropBatch(pp)

	running := offsetRange{c.Batch[0].Fetched.Offset, c.lastYieldedOffset()}
	c.mu.Lock()
	pp.runningBatch = running
	c.mu.Unlock()
	if err := y.yieldRecord(&c.Batch[0], running.last); err != nil {
		return err
	}
	return y.skipTo(max(end, running.last+1))
}

func (c *Consumer) dropBatch(pp *partition) {
	clear(c.Batch) // or it would keep the chunk in memory
	c.Batch = c.Batch[:0]

	c.mu.Lock()
	defer c.mu.Unlock()
	pp.runningBatch = offsetRange{}
}

// passBatch moves the position past a batch whose body has ended, unless a seek has come between.
func (y *chunkYielder) passBatch(last int64) {
	y.consumer.mu.Lock()
	defer y.consumer.mu.Unlock()
	if !y.pp.repositioned.Load() {
		y.pp.position.Store(last + 1)
	}
}

// lastYieldedOffset returns the offset of the last record that the loop's body has.
func (c *Consumer) lastYieldedOffset() int64 {
	if n := len(c.Batch); n > 0 {
		return c.Batch[n-1].Fetched.Offset
	}
	return c.Yielded.Fetched.Offset
}

// rewindOffsetLocked returns where a Rewind of a record goes. The records of a running batch succeed or fail together.
func (pp *partition) rewindOffsetLocked(offset int64) int64 {
	if running := pp.runningBatch; running.first < offset && offset <= running.last {
		return running.first
	}
	return offset
}

// HalveBatches limits the partition's next batch to half of the yielded one.
func (c *Consumer) HalveBatches() {
	c.yieldingPartition.Load().batchRecordsMax = max(len(c.Batch)/2, 1)
}

// DoubleBatches doubles the limit of HalveBatches, and turns it off once it reaches the loop's own.
func (c *Consumer) DoubleBatches(loopMax int) {
	pp := c.yieldingPartition.Load()
	pp.batchRecordsMax *= 2
	if pp.batchRecordsMax >= loopMax {
		pp.batchRecordsMax = 0
	}
}

// While the body handles other partitions, a busy partition gets its records from many small fetches. As chunks of
// their own they would each cost a call of the body, and two of them would stop the partition's fetches until its turn.
// So in a loop with batches, later fetches join the partition's last chunk while that one is small and still waits.

// mayJoinLocked reports whether the partition's next fetch joins its last chunk.
func (c *Consumer) mayJoinLocked(pp *partition) bool {
	last := pp.waitingChunk
	return c.mu.loop.gathers && last != nil && !last.spare && last.size < c.cfg.PartitionBytesMax/2
}

// join appends the following chunk of the same partition.
func (chunk *fetchedChunk) join(next *fetchedChunk) {
	if !chunk.ownsBytes { // they are part of a response
		chunk.bytes = slices.Clip(chunk.bytes)
		chunk.ownsBytes = true
	}
	chunk.bytes = append(chunk.bytes, next.bytes...)
	chunk.size += next.size
	chunk.aborted = append(chunk.aborted, next.aborted...)
	sortAborted(chunk.aborted)
}
