package partition

import (
	"errors"
	"io"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// OffsetOfMaxTimestamp returns the first of the records with the largest timestamp among those below upTo and at or
// above the log start; ok is false if none has a timestamp.
func (rd *Reader) OffsetOfMaxTimestamp(upTo int64) (found Found, ok bool, err error) {
	for tries := 0; tries < readTries || errors.Is(err, wal.ErrClosed); tries++ { // a move closes the wal: always retry then
		found, err = rd.offsetOfMaxTimestamp(min(upTo, rd.live.leo.Load()))
		if !rd.store.interrupted(err) { // by a truncation, or a move to another directory
			break
		}
	}
	if err != nil && rd.store.isClosed() {
		err = ErrClosed
	}
	return found, err == nil && found.Timestamp >= 0, err
}

// offsetOfMaxTimestamp uses the time index up to its last entry, and reads the rest of the log. It reads the whole log
// only if the record with the index's maximum has been deleted, or if the index does not cover all batches.
func (rd *Reader) offsetOfMaxTimestamp(upTo int64) (Found, error) {
	rd.live.mu.Lock()
	logStart := rd.live.logStart.Load()
	indexCoversAll := rd.live.state.untimedBelow <= logStart // the index may lack the batches below untimedBelow
	var indexedEnd, indexedMax int64                         // indexedMax is the largest timestamp below the offset indexedEnd
	for _, e := range rd.live.state.timeIndex {
		if indexCoversAll && e.Offset <= upTo {
			indexedEnd, indexedMax = e.Offset, e.Max
		}
	}
	rd.live.mu.Unlock()
	if indexedEnd <= logStart {
		return rd.scanForMax(logStart, upTo)
	}

	tailMax, err := rd.scanForMax(indexedEnd, upTo)
	if err != nil || tailMax.Timestamp > indexedMax {
		return tailMax, err
	}
	// The maximum lies in the indexed part. Find its record, which may have been deleted since.
	if found, ok, err := rd.offsetForTimestamp(indexedMax, upTo); ok || err != nil {
		return found, err
	}
	return rd.scanForMax(logStart, upTo)
}

// scanForMax returns the record with the largest timestamp between two offsets. It decodes only the batches that may
// raise the maximum.
func (rd *Reader) scanForMax(from, upTo int64) (Found, error) {
	best := Found{Timestamp: batch.NoTimestamp}
	if from >= upTo {
		return best, nil
	}
	c, err := rd.takeCursor(from)
	if err != nil {
		return best, err
	}
	defer c.close()
	for {
		h, rec, err := c.scan()
		if errors.Is(err, io.EOF) {
			return best, nil
		}
		if err != nil || h.BaseOffset >= upTo {
			return best, err
		}
		if h.MaxTimestamp <= best.Timestamp && h.MaxTimestamp != batch.NoTimestamp { // an undated header rules nothing out
			continue
		}
		err = eachTime(&h, rec.Payload, func(f Found) bool {
			if f.Timestamp > best.Timestamp && f.Offset >= from && f.Offset < upTo {
				best = f
			}
			return true
		})
		if err != nil && h.MaxTimestamp > best.Timestamp { // the records are undecodable, so the header has to do
			best = Found{Offset: max(h.BaseOffset, from), Timestamp: h.MaxTimestamp, LeaderEpoch: h.LeaderEpoch}
		}
	}
}
