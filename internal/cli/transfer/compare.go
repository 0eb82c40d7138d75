package transfer

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
)

// This file compares the records of one partition in the source cluster with their copies in the target cluster. Verify
// does that to check a copy. A Copy that resumes does it for the records that an earlier run sent, but did not see
// acknowledged.
//
// A record and its copy may have different offsets, since transaction markers, aborted records and the gaps of
// compaction are not copied. The partition's offset map pairs them. Say the source's offsets 10, 11 and 14 were copied
// to 0, 1 and 2:
//
//	runs          two ranges that are consecutive on both sides: 10-11 → 0-1, and 14 → 2
//	targetEnd     3, the offset after the last copy
//	toSource(2)   14
//	toTarget(14)  2, true
//	toTarget(12)  2, false: 12 has no copy, and the next copy is at 2
//
// A cursor reads one cluster's records in offset order, without those for which its function skips returns true.

// comparison describes the records of a partition to compare.
type comparison struct {
	*partition                           // has the offset map
	from                     int64       // the target offset at which the comparison begins; it ends with the last copy
	sourceRange, targetRange offsetRange // the offsets that each cluster holds
	*settings                            // of the target's topic
}

// progressEvery is how many records are compared between two reports.
const progressEvery = 4096

// compare returns the number of records that are equal in both clusters, and the first difference as an error.
func (c *copier) compare(ctx context.Context, p comparison) (equal int64, err error) {
	// Retention may have removed the oldest records on either side, so begin at the first target offset that both have.
	first, _ := p.toTarget(p.sourceRange.from)
	first = max(first, p.from, p.targetRange.from)

	// Progress is reported in target offsets, summed over all partitions.
	doneBefore := c.offsetsDone
	c.offsetsDone += max(p.targetEnd-p.from, 0)
	c.offsetsTotal = max(c.offsetsTotal, c.offsetsDone)
	if noCopyLeft := p.runIndex(first) == len(p.runs); noCopyLeft {
		return 0, nil
	}

	originals := offsetRange{p.toSource(first), min(p.sourceEnd(), p.sourceRange.to)}
	// Verify counts the records without a key, which a compacted target refuses. Some may precede the first copied
	// record, so a comparison that begins with that record reads the source from its start.
	if c.verifyOnly && p.compacted && first <= p.runs[0].target {
		originals.from = p.sourceRange.from
	}

	source := c.newCursor(c.Source, p.partition, originals)
	defer source.close()
	source.skips = func(r *mq.Record) bool { return c.needsNoCopy(p.partition, r) }

	target := c.newCursor(c.Target, p.partition, offsetRange{first, p.targetEnd})
	defer target.close()
	target.skips = func(r *mq.Record) bool { return !p.isCopy(r.Offset) }

	equal, err = p.pairRecords(ctx, source, target, func(targetOffset int64) {
		c.Progress(doneBefore+targetOffset-p.from, c.offsetsTotal)
	})
	if err != nil {
		return equal, err
	}
	c.Progress(c.offsetsDone, c.offsetsTotal)
	return equal, cmp.Or(source.err, target.err)
}

// needsNoCopy reports whether a record of the source was left out on purpose. There are two such kinds:
//
//   - A delayed message that was handed over to the target before it was due. Each cluster then appends the message
//     itself, and the journal notes at which offset the source did.
//   - A record without a key in a compacted topic. For Verify, dropIfKeyless recognizes it and counts it as left
//     behind. For Copy this function returns false, and pairRecords excuses the record.
func (c *copier) needsNoCopy(p *partition, r *mq.Record) bool {
	if _, isMapped := p.toTarget(r.Offset); isMapped {
		return false
	}
	if c.journal.handovers.inPartition(p.TopicPartition).source.deliveredAt[r.Offset] != nil {
		return true
	}
	return c.verifyOnly && c.dropIfKeyless(r)
}

// pairRecords advances both cursors as in a merge join, until the first difference. Read errors stay in the cursors.
func (p comparison) pairRecords(ctx context.Context, source, target *cursor, progress func(targetOffset int64)) (equal int64, _ error) {
	mayBeRemoved := p.compacted || p.deletesFinished // either cluster may remove records from the middle of the log
	original := source.next(ctx)
	copied := target.next(ctx)
	readable := func() bool { return source.err == nil && target.err == nil }
	for (original != nil || copied != nil) && readable() {
		// targetOffset is where the copy of original belongs. After the last original, it lies beyond every copy.
		targetOffset, isMapped := p.targetEnd, false
		if original != nil {
			targetOffset, isMapped = p.toTarget(original.Offset)
		}
		onlyInTarget := copied != nil && copied.Offset < targetOffset
		onlyInSource := copied == nil || copied.Offset > targetOffset || !isMapped

		switch {
		case onlyInTarget:
			if !mayBeRemoved {
				return equal, fmt.Errorf("partition %d: the source lacks the record at offset %d of the target", p.Partition, copied.Offset)
			}
			copied = target.next(ctx)
		case onlyInSource:
			removed := isMapped && mayBeRemoved
			refused := p.compacted && original.Key == nil // a compacted topic takes no record without a key
			if !removed && !refused {
				return equal, fmt.Errorf("partition %d: the target lacks the record at offset %d of the source", p.Partition, original.Offset)
			}
			original = source.next(ctx)
		default:
			if part := difference(original, copied); part != "" {
				return equal, fmt.Errorf("partition %d: the record at offset %d of the source has %s at offset %d of the target", p.Partition, original.Offset, part, targetOffset)
			}
			equal++
			if equal%progressEvery == 0 {
				progress(targetOffset)
			}
			original = source.next(ctx)
			copied = target.next(ctx)
		}
	}
	return equal, nil
}

// difference says how two records differ; empty if they do not. It ignores the headers with the times of appends, which
// the copier and the brokers add.
func difference(a, b *mq.Record) string {
	switch {
	case !sameBytes(a.Key, b.Key):
		return "another key"
	case !sameBytes(a.Value, b.Value):
		return "another value"
	case !a.Timestamp.Equal(b.Timestamp):
		return "another timestamp"
	case !slices.EqualFunc(withoutClockHeaders(a.Headers), withoutClockHeaders(b.Headers), sameHeader):
		return "other headers"
	}
	return ""
}

func sameHeader(a, b mq.Header) bool { return a.Key == b.Key && sameBytes(a.Value, b.Value) }

// sameBytes reports whether two values are equal. A null value differs from an empty one.
func sameBytes(a, b []byte) bool { return bytes.Equal(a, b) && (a == nil) == (b == nil) }
