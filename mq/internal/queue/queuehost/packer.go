package queuehost

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A ShareFetch response has, for each partition, record batches and the ranges of offsets that the member has acquired.

// packer builds one partition's response. It copies a batch whole if the member has acquired all its records, and
// otherwise reduces it to the acquired ones, as compaction would.
type packer struct {
	rangeRecords int // a range with this many records is not extended into the next batch; 0: no limit
	records      []byte
	acquired     []kmsg.ShareFetchResponseTopicPartitionAcquiredRecord
	last         sharepartition.Delivery // the delivery that began the last range
	// The last reduced batch: where it begins in records, its base offset, and its number of records, or 0 if none.
	reducedAt    int
	reducedBase  int64
	reducedCount int32
}

// add packs the records that the member has acquired from pg, a stretch of the log in memory. got is in log order, and
// each Batch is an index into pg.batches.
func (k *packer) add(pg *page, got []sharepartition.Delivery) {
	if len(got) > 0 && got[0].Batch != got[len(got)-1].Batch { // one allocation for several batches
		k.records = slices.Grow(k.records, packedBytes(got))
	}
	for len(got) > 0 {
		n := 0 // the acquired records of the next batch
		for ; n < len(got) && got[n].Batch == got[0].Batch; n++ {
			k.addToRanges(got[n], n == 0)
		}
		k.addBatch(&pg.batches[got[0].Batch], got[:n])
		got = got[n:]
	}
}

// addBatch packs the acquired records of one batch.
func (k *packer) addBatch(b *pageBatch, got []sharepartition.Delivery) {
	switch {
	case len(got) < int(b.Count) || b.whole == nil:
		packed := slices.Grow(k.records, packedBytes(got))
		if k.reducedCount == 0 || k.reducedBase != b.BaseOffset { // otherwise an earlier page has begun the batch
			k.reducedAt = len(packed)
			k.reducedBase = b.BaseOffset
			k.reducedCount = 0
			packed = packed[:len(packed)+batch.HeaderLen]
		}
		for _, d := range got {
			packed = append(packed, d.Raw...)
		}
		k.reducedCount += int32(len(got))
		batch.PutReducedHeader(packed[k.reducedAt:], b.Header, batch.None, k.reducedCount, b.MaxTimestamp)
		k.records = packed
	case k.records == nil:
		k.records = slices.Clip(b.whole) // saves a copy; Clip keeps a later append from writing into the page
	default:
		k.records = append(k.records, b.whole...)
	}
}

// packedBytes returns the size of records in uncompressed batches.
func packedBytes(got []sharepartition.Delivery) (n int) {
	for i, d := range got {
		n += len(d.Raw)
		if i == 0 || d.Batch != got[i-1].Batch {
			n += batch.HeaderLen
		}
	}
	return n
}

// addToRanges adds a record to the last acquired range, or starts a new range.
// The records of a range share their delivery count and two tags: the crashes during which they may have been in
// flight, and whether they are retries.
func (k *packer) addToRanges(d sharepartition.Delivery, firstOfBatch bool) {
	if n := len(k.acquired); n > 0 {
		last := &k.acquired[n-1]
		full := firstOfBatch && k.rangeRecords > 0 && d.Offset-last.FirstOffset >= int64(k.rangeRecords)
		sameDelivery := last.DeliveryCount == d.Count && d.Crashes == k.last.Crashes && d.Retry == k.last.Retry
		if last.LastOffset+1 == d.Offset && sameDelivery && !full {
			last.LastOffset++
			return
		}
	}
	k.acquired = append(k.acquired, kmsg.ShareFetchResponseTopicPartitionAcquiredRecord{FirstOffset: d.Offset, LastOffset: d.Offset, DeliveryCount: d.Count})
	k.last = d
	tags := &k.acquired[len(k.acquired)-1].UnknownTags
	if d.Crashes > 0 {
		tags.Set(wire.SuspectTag, []byte{byte(d.Crashes)})
	}
	if d.Retry {
		tags.Set(wire.RetryTag, []byte{1})
	}
}
