package queuehost

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

const (
	// pageBytes is about the decompressed size of a page. A first batch may exceed it, but never pageRecordsMax.
	pageBytes      = 128 << 10
	pageRecordsMax = 16 << 10
	// recordBytes is about the size of a share.Record.
	recordBytes = 128
	// pagesMax is how many pages a partition caches. Without the cache, a member that takes ten records at a time would
	// have a batch of ten thousand decompressed a thousand times.
	pagesMax = 3
	// pageAgeMax bounds how long a page is cached, in milliseconds, so that deleted records do not live on in it.
	pageAgeMax = 1000
)

// page is a share.Page with the batches that hold its records. It is immutable.
type page struct {
	share.Page
	batches   []pageBatch
	committed bool
	removed   bool // the page stands for offsets below the start of the log
	cut       bool // the page ends within a batch
	bytes     int
	readAt    int64 // by the steady clock, if the page may be cached
}

type pageBatch struct {
	batch.Header
	whole []byte
}

// readPage reads a page from an offset on. It returns nil at the end of the log, and on an error.
func readPage(log backend.Partition, epoch int32, from int64, bytes int, committed bool) (*page, kerr.Code) {
	buf, res := log.Read(nil, &backend.Read{Follower: -1, Offset: from, MaxBytes: bytes, Whole: true, CurrentEpoch: epoch, LastEpoch: -1, Committed: committed})
	log.Fetched(len(buf), res.Code)
	switch res.Code {
	case kerr.None:
	case kerr.OffsetOutOfRange:
		if start := log.ListOffset(epoch, int64(share.Earliest), false, false).Offset; start > from {
			return &page{Page: share.Page{From: from, To: start}, committed: committed, removed: true}, kerr.None
		}
	case kerr.KafkaStorageError:
		return nil, res.Code
	default:
		return nil, kerr.NotLeaderOrFollower
	}

	if len(buf) == 0 {
		return nil, kerr.None
	}
	g := &page{Page: share.Page{From: from, To: from}, committed: committed, bytes: cap(buf)}
	g.presize(buf)
	for most := g.bytes + bytes; len(buf) > 0 && !g.cut && g.bytes < most; {
		h, b, rest, err := batch.Cut(buf)
		if err == nil {
			err = g.add(h, b, &res.Aborted)
		}
		if err != nil && g.To == from {
			return nil, kerr.CorruptMessage
		} else if err != nil {
			break
		}
		buf = rest
	}
	g.bytes += cap(g.Records) * recordBytes
	return g, kerr.None
}

// presize allocates for the uncompressed batches at the start of buf, which are many if each message was sent alone.
func (g *page) presize(buf []byte) {
	batches, records := 0, 0
	for len(buf) > 0 && records < pageRecordsMax {
		h, _, rest, err := batch.Cut(buf)
		if err != nil || h.Codec() != batch.None {
			break
		}
		batches, records, buf = batches+1, records+max(int(h.Count), 0), rest
	}
	g.batches, g.Records = make([]pageBatch, 0, batches), make([]share.Record, 0, min(records, pageRecordsMax))
}

// add appends the next batch. aborted lists the aborted transactions whose markers are still to come.
func (g *page) add(h batch.Header, b []byte, aborted *[]batch.AbortedTxn) (err error) {
	begun := func(t batch.AbortedTxn) bool { return t.Producer == h.ProducerID && t.First <= h.LastOffset() }
	if h.IsControl() {
		*aborted = slices.DeleteFunc(*aborted, begun)
	}
	noRecords := h.IsControl() || h.Count == 0
	if noRecords || (h.IsTransactional() && slices.ContainsFunc(*aborted, begun)) {
		g.To = h.NextOffset()
		return nil
	}

	section := batch.Section(b)
	if h.Codec() != batch.None {
		if section, err = codec.Decompress(nil, section, h.Codec(), 0); err != nil {
			return err
		}
		g.bytes += cap(section)
	}

	records, to := slices.Grow(g.Records, min(int(h.Count), pageRecordsMax)), h.NextOffset()
	r := batch.NewReader(h, section)
	for ; r.Next(); section = r.Rest() {
		rec := r.Record()
		if g.cut = len(records) == pageRecordsMax; g.cut {
			to = rec.Offset
			break
		}
		if rec.Offset >= g.From {
			records = append(records, share.Record{Record: rec, Raw: section[:len(section)-len(r.Rest())], Batch: len(g.batches)})
		}
	}

	if r.Err() == nil {
		g.Records, g.To, g.batches = records, to, append(g.batches, pageBatch{h, b})
	}
	return r.Err()
}

func (g *page) covers(offset int64) bool { return g != nil && g.From <= offset && offset < g.To }

// pageLocked returns a page that covers an offset, or nil. It tries read, which may be nil, and then the cache.
func (p *partition) pageLocked(offset int64, committed bool, read *page) *page {
	if read.covers(offset) && read.committed == committed {
		p.mu.pages = append(p.mu.pages, read)
		if p.s.cached.Add(int64(read.bytes)) > p.s.cfg.CacheBytesMax {
			p.keepPagesLocked(0)
		}
		p.keepPagesLocked(pagesMax)
		return read
	}

	fresh := p.s.cfg.Clock.Steady() - pageAgeMax
	for i, g := range p.mu.pages {
		if g.covers(offset) && g.committed == committed && g.readAt > fresh {
			p.mu.pages = append(slices.Delete(p.mu.pages, i, i+1), g)
			return g
		}
	}
	if n := len(p.mu.pages); n > 0 && p.mu.pages[n-1].readAt <= fresh { // an idle partition frees its cache
		p.keepPagesLocked(0)
	}
	return nil
}

// dropPages frees the cache. Otherwise only a fetch does so, and fetches may wait for minutes.
func (p *partition) dropPages() {
	p.dispatcher.backlog.Store(nil)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.keepPagesLocked(0)
}

// keepPagesLocked drops all but the n most recently used pages.
func (p *partition) keepPagesLocked(n int) {
	for len(p.mu.pages) > n {
		p.s.cached.Add(-int64(p.mu.pages[0].bytes))
		p.mu.pages = slices.Delete(p.mu.pages, 0, 1)
	}
}

// packer builds one partition's response. It copies a batch whole if the member has acquired all its records, and
// otherwise reduces it to the acquired ones, as compaction would.
type packer struct {
	ranges   int // an acquired range that has this many records ends with its batch
	records  []byte
	acquired []kmsg.ShareFetchResponseTopicPartitionAcquiredRecord
	section  []byte
}

func (k *packer) add(g *page, got []share.Delivery) {
	if len(got) > 0 && got[0].Batch != got[len(got)-1].Batch {
		k.records = slices.Grow(k.records, packedBytes(got))
	}
	for len(got) > 0 {
		n := 0
		for ; n < len(got) && got[n].Batch == got[0].Batch; n++ {
			k.list(got[n], n == 0)
		}
		if b := &g.batches[got[0].Batch]; n == int(b.Count) && k.records == nil {
			k.records = slices.Clip(b.whole)
		} else if n == int(b.Count) {
			k.records = append(k.records, b.whole...)
		} else {
			k.section = slices.Grow(k.section[:0], packedBytes(got[:n]))
			for _, d := range got[:n] {
				k.section = append(k.section, d.Raw...)
			}
			k.records = batch.AppendReduced(k.records, b.Header, k.section, batch.None, int32(n), b.MaxTimestamp)
		}
		got = got[n:]
	}
}

// packedBytes returns the size of records in uncompressed batches.
func packedBytes(got []share.Delivery) (n int) {
	for i, d := range got {
		n += len(d.Raw)
		if i == 0 || d.Batch != got[i-1].Batch {
			n += batch.HeaderLen
		}
	}
	return n
}

func (k *packer) list(d share.Delivery, firstOfBatch bool) {
	if n := len(k.acquired); n > 0 {
		last := &k.acquired[n-1]
		full := firstOfBatch && k.ranges > 0 && d.Offset-last.FirstOffset >= int64(k.ranges)
		sameDelivery := last.DeliveryCount == d.Count && d.Suspect == (last.UnknownTags.Len() > 0)
		if last.LastOffset+1 == d.Offset && sameDelivery && !full {
			last.LastOffset++
			return
		}
	}
	k.acquired = append(k.acquired, kmsg.ShareFetchResponseTopicPartitionAcquiredRecord{FirstOffset: d.Offset, LastOffset: d.Offset, DeliveryCount: d.Count})
	if d.Suspect {
		k.acquired[len(k.acquired)-1].UnknownTags.Set(share.SuspectTag, []byte{1})
	}
}
