package partition

import (
	"errors"
	"fmt"
	"io"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/wal"
)

// OffsetForTimestamp returns the first record between the log start and upTo whose timestamp is ts, in milliseconds, or
// later. ok is false if there is none. It decompresses only the matching batch, and batches of old logs whose headers
// have no timestamp. If the matching batch cannot be decoded, it returns that batch's first offset.
func (rd *Reader) OffsetForTimestamp(ts, upTo int64) (found Found, ok bool, err error) {
	// The search starts again if the log was truncated or moved to another directory meanwhile. A move shows as
	// wal.ErrClosed, and is retried even beyond readTries.
	for tries := 0; tries < readTries || errors.Is(err, wal.ErrClosed); tries++ {
		found, ok, err = rd.offsetForTimestamp(ts, upTo)
		if !rd.store.interrupted(err) {
			break
		}
	}
	if err != nil && rd.store.isClosed() {
		err = ErrClosed
	}
	return found, ok, err
}

func (rd *Reader) offsetForTimestamp(ts, upTo int64) (found Found, ok bool, err error) {
	if rd.store.isClosed() {
		return Found{}, false, ErrClosed
	}

	rd.live.mu.Lock()
	logStart := rd.live.logStart.Load()
	from := rd.live.state.seekTime(ts, logStart) // where the time index lets the search begin
	mayMatch := rd.live.state.maxTime >= ts
	untimed := rd.live.state.untimedBelow
	rd.live.mu.Unlock()
	upTo = min(upTo, rd.live.leo.Load())
	if untimed > logStart { // the time index does not cover the batches below untimed
		at, ok, err := rd.seekUntimed(ts, untimed)
		if err != nil {
			return Found{}, false, err
		}
		if ok && (!mayMatch || at < from) {
			from = max(at, logStart)
			mayMatch = true
		}
	}
	if !mayMatch || from >= upTo {
		return Found{}, false, nil
	}
	return rd.scanForTimestamp(ts, from, logStart, upTo)
}

// scanForTimestamp does the search of OffsetForTimestamp, beginning with the batch at the offset from.
func (rd *Reader) scanForTimestamp(ts, from, logStart, upTo int64) (Found, bool, error) {
	c, err := rd.takeCursor(from)
	if err != nil {
		return Found{}, false, err
	}
	defer c.close()
	for {
		h, rec, err := c.scan()
		if errors.Is(err, io.EOF) {
			return Found{}, false, nil
		}
		if err != nil {
			return Found{}, false, err
		}
		if h.BaseOffset >= upTo {
			return Found{}, false, nil
		}
		if h.MaxTimestamp >= ts || h.MaxTimestamp == batch.NoTimestamp {
			found, ok, err := searchBatch(&h, rec.Payload, ts, logStart, upTo)
			if err != nil && h.MaxTimestamp >= ts { // the producer sent undecodable records, so the header has to do
				return Found{Offset: max(h.BaseOffset, logStart), Timestamp: h.MaxTimestamp, LeaderEpoch: h.LeaderEpoch}, true, nil
			}
			if ok {
				return found, true, nil
			}
		}
	}
}

// seekUntimed returns where a search by time begins among the batches below untimed, which the time index does not
// cover. It assumes that no record is dated after its append, and returns the start of the first segment with an append
// at or after ts. ok is false if there is none.
func (rd *Reader) seekUntimed(ts, untimed int64) (at int64, ok bool, err error) {
	l, err := rd.store.wal()
	if err != nil {
		return 0, false, err
	}
	for _, s := range l.Segments() {
		if int64(s.First) >= untimed {
			break
		}
		if s.LastAppend >= ts {
			return int64(s.First), true, nil
		}
	}
	return 0, false, nil
}

// searchBatch looks for the first record of the batch at or after ts between the
// offsets from and upTo.
func searchBatch(h *batch.Header, b []byte, ts, from, upTo int64) (found Found, ok bool, err error) {
	err = eachTime(h, b, func(f Found) bool {
		if f.Timestamp >= ts && f.Offset >= from && f.Offset < upTo {
			found, ok = f, true
		}
		return !ok
	})
	return found, ok, err
}

// eachTime yields the offset and time of each record of a batch, until yield returns false.
func eachTime(h *batch.Header, b []byte, yield func(Found) bool) error {
	section := batch.Section(b)
	if c := h.Codec(); c != batch.None {
		buf := sections.Get().(*[]byte)
		defer putSection(buf)
		var err error
		if *buf, err = codec.Decompress((*buf)[:0], section, c, 0); err != nil {
			return fmt.Errorf("batch at offset %d: %w", h.BaseOffset, err)
		}
		section = *buf
	}
	r := batch.NewReader(*h, section)
	for r.Next() {
		rec := r.Record()
		if !yield(Found{Offset: rec.Offset, Timestamp: rec.Timestamp, LeaderEpoch: h.LeaderEpoch}) {
			return nil
		}
	}
	return r.Err()
}
