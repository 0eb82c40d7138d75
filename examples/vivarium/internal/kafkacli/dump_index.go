package kafkacli

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"path/filepath"
	"slices"
	"strings"
)

// This file prints the index and snapshot files that Apache Kafka keeps beside a segment. Our brokers have none.

// whole reads a file of fixed-size entries after a header.
func (f *apacheFile) whole(header, entry int64) (*fields, error) {
	if f.size > fileBytesMax || f.size < header || (f.size-header)%entry != 0 {
		return nil, fmt.Errorf("%d bytes are not the length of such a file", f.size)
	}
	b := make([]byte, f.size)
	_, err := io.ReadFull(f, b)
	return &fields{rest: b}, err
}

// indexEntry maps the last offset of a batch to its position or its maximum timestamp.
type indexEntry struct{ offset, value int64 }

func (d *dump) offsetIndex(f *apacheFile) error {
	if f.size == 0 {
		d.printf("%s is empty.\n", f.Name())
		return nil
	}
	return d.index(f, 8, "offset: %d position: %d\n",
		func(r *fields) indexEntry { return indexEntry{offset: r.number(4), value: r.number(4)} },
		func(position, _ int64) int64 { return position })
}

func (d *dump) timeIndex(f *apacheFile) error {
	return d.index(f, 12, "timestamp: %[2]d offset: %[1]d\n",
		func(r *fields) indexEntry { return indexEntry{value: r.number(8), offset: r.number(4)} },
		func(_, timestamp int64) int64 { return timestamp })
}

func (d *dump) index(f *apacheFile, size int64, format string, read func(*fields) indexEntry, value func(position, timestamp int64) int64) error {
	r, err := f.whole(0, size)
	if err != nil {
		return err
	}
	var entries []indexEntry
	for len(r.rest) > 0 {
		e := read(r)
		if e.offset == 0 && len(entries) > 0 {
			break // preallocated space
		}
		entries = append(entries, indexEntry{f.base + e.offset, e.value})
	}
	if d.c.has("index-sanity-check") {
		if !slices.IsSortedFunc(entries, func(a, b indexEntry) int { return min(cmp.Compare(a.offset, b.offset), cmp.Compare(a.value, b.value)) }) {
			return errors.New("the entries are out of order")
		}
		d.printf("%s passed sanity check.\n", f.Name())
		return nil
	}
	log, err := openApacheFile(strings.TrimSuffix(f.Name(), filepath.Ext(f.Name())) + ".log")
	if err != nil {
		return err
	}
	defer log.Close()
	unseen, position := make(map[indexEntry]bool), int64(0)
	for _, e := range entries {
		unseen[e] = e.value != 0
	}
	err = eachBatch(log, log.size, func(b []byte) error {
		h, last, err := readBatchHeader(b, position)
		delete(unseen, indexEntry{last, value(position, h.MaxTimestamp)})
		position += int64(len(b))
		return cmp.Or(err, d.c.ctx.Err())
	})
	for _, e := range entries {
		if !d.c.has("verify-index-only") {
			d.printf(format, e.offset, e.value)
		}
		if unseen[e] && err == nil {
			d.c.warnf("Mismatch in %s: the log has no batch with %s", f.Name(), fmt.Sprintf(format, e.offset, e.value))
		}
	}
	return err
}

func (d *dump) txnIndex(f *apacheFile) error {
	r, err := f.whole(0, 34)
	for err == nil && len(r.rest) > 0 {
		d.printf("version: %d producerId: %d firstOffset: %d lastOffset: %d lastStableOffset: %d\n", r.number(2), r.number(8), r.number(8), r.number(8), r.number(8))
	}
	return err
}

func (d *dump) producers(f *apacheFile) error {
	r, err := f.whole(10, 46)
	if err != nil {
		return err
	}
	if version, sum := r.number(2), uint32(r.number(4)); version != 1 || sum != crc32.Checksum(r.rest, castagnoli) {
		return errors.New("the snapshot is damaged, or not of version 1")
	}
	for r.take(4); len(r.rest) > 0; {
		id, epoch, sequence, offset, delta, at, coordinator, open := r.number(8), r.number(2), r.number(4), r.number(8), r.number(4), r.number(8), r.number(4), r.number(8)
		first := since(d.c, kafka3, "OptionalLong.empty", "None")
		if open >= 0 {
			first = fmt.Sprintf(since(d.c, kafka3, "OptionalLong[%d]", "Some(%d)"), open)
		}
		d.printf("producerId: %d producerEpoch: %d coordinatorEpoch: %d currentTxnFirstOffset: %s", id, epoch, coordinator, first)
		if d.c.release > kafka2 {
			d.printf(" lastTimestamp: %d", at)
		}
		if offset >= 0 {
			d.printf(" firstSequence: %d lastSequence: %d lastOffset: %d offsetDelta: %d timestamp: %d", (sequence-delta)&(1<<31-1), sequence, offset, delta, at)
		}
		d.printf("\n")
	}
	return nil
}
