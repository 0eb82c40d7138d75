package kafkacli

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"path/filepath"
	"strings"
)

// This file has the part of dump-log that prints the index and snapshot files that Apache Kafka keeps beside a segment.
// Our brokers have no such files.

// readEntries reads a file of fixed-size entries after a header.
func (f *apacheFile) readEntries(header, entry int64) (*wireReader, error) {
	if f.size > fileBytesMax || f.size < header || (f.size-header)%entry != 0 {
		return nil, fmt.Errorf("%d bytes are not the length of such a file", f.size)
	}
	b := make([]byte, f.size)
	_, err := io.ReadFull(f, b)
	return newWireReader(b), err
}

// indexEntry maps the last offset of a batch to its position or its maximum timestamp.
type indexEntry struct{ offset, value int64 }

// indexFormat describes the entries of an offset index or of a time index.
type indexFormat struct {
	entryBytes int64
	line       string                                   // a printf format for an entry's offset and value
	read       func(*wireReader) indexEntry             // the offset is relative to the segment's first offset
	valueOf    func(position, maxTimestamp int64) int64 // the value that a batch's entry should have
}

func (d *dump) printOffsetIndex(f *apacheFile) error {
	if f.size == 0 {
		d.printf("%s is empty.\n", f.Name())
		return nil
	}
	return d.printIndex(f, indexFormat{
		entryBytes: 8,
		line:       "offset: %d position: %d\n",
		read:       func(r *wireReader) indexEntry { return indexEntry{offset: r.number(4), value: r.number(4)} },
		valueOf:    func(position, _ int64) int64 { return position },
	})
}

func (d *dump) printTimeIndex(f *apacheFile) error {
	return d.printIndex(f, indexFormat{
		entryBytes: 12,
		line:       "timestamp: %[2]d offset: %[1]d\n",
		read:       func(r *wireReader) indexEntry { return indexEntry{value: r.number(8), offset: r.number(4)} },
		valueOf:    func(_, maxTimestamp int64) int64 { return maxTimestamp },
	})
}

// printIndex prints an index file, and warns of entries that match no batch of the log.
func (d *dump) printIndex(f *apacheFile, format indexFormat) error {
	r, err := f.readEntries(0, format.entryBytes)
	if err != nil {
		return err
	}

	var entries []indexEntry
	for r.Len() > 0 {
		e := format.read(r)
		if e.offset == 0 && len(entries) > 0 {
			break // preallocated space
		}
		entries = append(entries, indexEntry{f.base + e.offset, e.value})
	}

	if d.c.hasFlag("index-sanity-check") {
		for i := 1; i < len(entries); i++ {
			if entries[i].offset < entries[i-1].offset || entries[i].value < entries[i-1].value {
				return errors.New("the entries are out of order")
			}
		}
		d.printf("%s passed sanity check.\n", f.Name())
		return nil
	}

	log, err := openApacheFile(strings.TrimSuffix(f.Name(), filepath.Ext(f.Name())) + ".log")
	if err != nil {
		return err
	}
	defer log.Close()

	// Each batch of the log crosses off its entry. The entries that remain are mismatches.
	var position int64
	unseen := make(map[indexEntry]bool)
	for _, e := range entries {
		unseen[e] = e.value != 0 // an entry of zeros may be preallocated space
	}

	err = eachBatch(log, log.size, func(b []byte) error {
		h, last, err := readBatchHeader(b, position)
		delete(unseen, indexEntry{last, format.valueOf(position, h.MaxTimestamp)})
		position += int64(len(b))
		return cmp.Or(err, d.c.ctx.Err())
	})

	for _, e := range entries {
		if !d.c.hasFlag("verify-index-only") {
			d.printf(format.line, e.offset, e.value)
		}
		if unseen[e] && err == nil {
			d.c.warnf("Mismatch in %s: the log has no batch with %s", f.Name(), fmt.Sprintf(format.line, e.offset, e.value))
		}
	}
	return err
}

func (d *dump) printTxnIndex(f *apacheFile) error {
	const entryBytes = 34
	r, err := f.readEntries(0, entryBytes)
	if err != nil {
		return err
	}
	for r.Len() > 0 {
		d.printf("version: %d producerId: %d firstOffset: %d lastOffset: %d lastStableOffset: %d\n", r.number(2), r.number(8), r.number(8), r.number(8), r.number(8))
	}
	return nil
}

func (d *dump) printProducerSnapshot(f *apacheFile) error {
	const headerBytes, entryBytes = 10, 46
	r, err := f.readEntries(headerBytes, entryBytes)
	if err != nil {
		return err
	}
	version := r.number(2)
	checksum := uint32(r.number(4))
	if version != 1 || checksum != crc32.Checksum(r.Rest(), castagnoli) {
		return errors.New("the snapshot is damaged, or not of version 1")
	}

	r.Bytes(4) // skips the number of entries
	for r.Len() > 0 {
		id := r.number(8)
		epoch := r.number(2)
		sequence := r.number(4)
		offset := r.number(8)
		delta := r.number(4)
		timestamp := r.number(8)
		coordinator := r.number(4)
		txnFirstOffset := r.number(8)
		// The output imitates a chosen release of Kafka, which prints Java's or Scala's form of an optional value.
		txnFirstText := ifReleaseAtLeast(d.c, kafka3, "OptionalLong.empty", "None")
		if txnFirstOffset >= 0 {
			txnFirstText = fmt.Sprintf(ifReleaseAtLeast(d.c, kafka3, "OptionalLong[%d]", "Some(%d)"), txnFirstOffset)
		}
		d.printf("producerId: %d producerEpoch: %d coordinatorEpoch: %d currentTxnFirstOffset: %s", id, epoch, coordinator, txnFirstText)
		if d.c.outputRelease > kafka2 {
			d.printf(" lastTimestamp: %d", timestamp)
		}
		if hasBatch := offset >= 0; hasBatch {
			firstSequence := (sequence - delta) & (1<<31 - 1) // sequence numbers wrap around
			d.printf(" firstSequence: %d lastSequence: %d lastOffset: %d offsetDelta: %d timestamp: %d", firstSequence, sequence, offset, delta, timestamp)
		}
		d.printf("\n")
	}
	return nil
}
