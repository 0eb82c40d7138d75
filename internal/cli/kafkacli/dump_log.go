package kafkacli

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal"
)

// This file implements "vivarium dump-log". It reads two formats: our segments, which hold one record batch in each
// record of a wal.Log, and the files of Apache Kafka. Both are printed as kafka-dump-log.sh prints the latter.

var dumpLogTool = &tool{
	name: "dump-log", script: "kafka-dump-log", about: "prints what is in a broker's files", run: dumpLog,
	flags: []flag{
		{"files", "A,B", "a partition's directory or .seg file of ours; .log, .index, .timeindex, .txnindex and .snapshot files of Apache Kafka"},
		{"deep-iteration", "", "print a line for each record"},
		{"print-data-log", "", "print keys and values too"},
		{"skip-record-metadata", "", "print nothing else of records"},
		{"max-bytes", "INT", "print only the batches within so many bytes of each segment"},
		{"offsets-decoder", "", "read records as those of __consumer_offsets"},
		{"transaction-log-decoder", "", "read records as those of __transaction_state"},
		{"key-decoder-class", "CLASS", "Kafka's StringDecoder, IntegerDecoder or LongDecoder"},
		{"value-decoder-class", "CLASS", "likewise"},
		{"verify-index-only", "", "compare an index with its log without printing it"},
		{"index-sanity-check", "", "only check an index's length and order"},
		{"max-message-size", "INT", noEffect},
		{"cluster-metadata-decoder", "", "refused"},
		{"remote-log-metadata-decoder", "", "refused"},
		{"share-group-state-decoder", "", "refused"},
	},
}

// batchBytesMax bounds a batch in a file, and what it decompresses to.
const batchBytesMax = 128 << 20

// dump is a run of dump-log.
type dump struct {
	c               *call
	out             *bufio.Writer
	formatContents  formatter // nil: keys and values are not printed
	segmentBytesMax int64
	position        atomic.Int64 // in the current segment
}

func dumpLog(c *call) error {
	contents, err := dumpContents(c.flags)
	if err = cmp.Or(c.exactlyOneOf("files"), c.atLeast(0, "max-bytes"), err); err != nil {
		return err
	}
	d := &dump{c: c, out: bufio.NewWriterSize(c, 64<<10), formatContents: contents, segmentBytesMax: c.flagNumber("max-bytes", math.MaxInt64)}
	defer d.out.Flush() // the screen keeps the error
	for _, path := range commaList(c.flagText("files")) {
		if err := d.printFile(filepath.Clean(path)); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
	}
	return nil
}

func (d *dump) printf(format string, args ...any) { fmt.Fprintf(d.out, format, args...) }

func (d *dump) printFile(path string) error {
	info, err := os.Stat(path)
	if err != nil && filepath.Ext(path) == "" {
		return fmt.Errorf("%w; a partition gets its directory with its first record, unless it is packed: vivarium wal check reads those", errors.Unwrap(err))
	}
	if err == nil && info.IsDir() {
		if _, err := os.Stat(filepath.Join(path, "log")); err == nil {
			path = filepath.Join(path, "log")
		}
		return d.printSegments(path, "")
	}
	if filepath.Ext(path) == ".seg" {
		return d.printSegments(filepath.Dir(path), filepath.Base(path))
	}

	d.printf("Dumping %s\n", path)
	read := map[string]func(*apacheFile) error{
		".log": d.printApacheLog, ".index": d.printOffsetIndex, ".timeindex": d.printTimeIndex, ".txnindex": d.printTxnIndex, ".snapshot": d.printProducerSnapshot,
	}[filepath.Ext(path)]
	if read == nil {
		d.c.warnf("Ignoring unknown file %s\n", path)
		return nil
	}

	f, err := openApacheFile(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return read(f)
}

func (d *dump) beginSegment(name string, start, size int64) {
	d.printf("%s offset: %d\n", ifReleaseAtLeast(d.c, kafka3, "Log starting", "Starting"), start)
	d.position.Store(0)
	d.c.setProgressLine(func() string { return name + ": " + progressLine(d.position.Load(), size, "bytes") })
}

// printSegments prints one segment of a log of ours, or all.
func (d *dump) printSegments(dir, only string) error {
	l, err := wal.Open(dir, wal.Config{ReadOnly: true})
	if err != nil {
		return fmt.Errorf("%w; vivarium wal check tells more", err)
	}
	defer l.Close()
	all := slices.DeleteFunc(l.Segments(), func(s wal.SegmentInfo) bool { return only != "" && s.File != only })
	if len(all) == 0 {
		return fmt.Errorf("no segment with records is there: a partition's are in topics/TOPICID/PARTITION/log")
	}

	for _, s := range all {
		d.printf("Dumping %s\n", filepath.Join(dir, s.File))
		d.beginSegment(s.File, int64(s.First), s.Bytes)
		for r, err := range l.All(s.First) {
			if err != nil {
				return err
			}
			if r.Key > s.Last || d.position.Load()+int64(len(r.Payload)) > d.segmentBytesMax {
				break
			}
			if err := d.printBatch(r.Payload); err != nil {
				return err
			}
		}
	}
	return nil
}

// apacheFile is a file of one of Apache Kafka's segments.
type apacheFile struct {
	*os.File
	base, size int64 // the offset in the file's name, and the file's length
}

func openApacheFile(path string) (*apacheFile, error) {
	digits, _, _ := strings.Cut(filepath.Base(path), ".")
	base, err := strconv.ParseInt(digits, 10, 64)
	if err != nil {
		return nil, fmt.Errorf("the name has to begin with the segment's first offset, not with %q", digits)
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	f, err := os.Open(path)
	return &apacheFile{f, base, info.Size()}, err
}

// batchPrefixLen is the length of a batch's first two fields: its offset, and the length of the rest.
const batchPrefixLen = 12

// eachBatch calls f with the whole batches among the first size bytes.
func eachBatch(in io.Reader, size int64, f func([]byte) error) error {
	r := bufio.NewReaderSize(in, 64<<10)
	var b []byte
	for left := size; left >= batchPrefixLen; left -= int64(len(b)) {
		prefix, err := r.Peek(batchPrefixLen)
		if err != nil {
			return err
		}

		n := batchPrefixLen + int64(binary.BigEndian.Uint32(prefix[8:]))
		if n > left {
			break
		}
		if n > batchBytesMax {
			return fmt.Errorf("position %d: a batch of %d bytes, more than %d", size-left, n, batchBytesMax)
		}

		b = slices.Grow(b[:0], int(n))[:n]
		if _, err := io.ReadFull(r, b); err != nil {
			return err
		}
		if err := f(b); err != nil {
			return err
		}
	}
	return nil
}

func (d *dump) printApacheLog(f *apacheFile) error {
	name := filepath.Base(f.Name())
	d.beginSegment(name, f.base, f.size)
	err := eachBatch(f, min(f.size, d.segmentBytesMax), d.printBatch)
	if rest := f.size - d.position.Load(); err == nil && rest > 0 && !d.c.hasFlag("max-bytes") {
		d.printf("Found %d invalid bytes at the end of %s\n", rest, name)
	}
	return err
}

// The attributes of a batch.
const (
	codecBits        = 7
	logAppendTimeBit = 1 << 3
	transactionalBit = 1 << 4
	controlBit       = 1 << 5
	deleteHorizonBit = 1 << 6
)

// checksumStart is the first byte of a batch that its checksum covers.
const checksumStart = 21

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// dumpContents returns the formatter that appends " key: … payload: …", or nil if the flags do not ask for contents.
func dumpContents(f *flags) (formatter, error) {
	for _, name := range []string{"cluster-metadata-decoder", "remote-log-metadata-decoder", "share-group-state-decoder"} {
		if f.hasFlag(name) {
			return nil, usagef("--%s: only Apache Kafka's own script reads these records", name)
		}
	}
	switch {
	case f.hasFlag("offsets-decoder"):
		return dumpState(groupRecords), nil
	case f.hasFlag("transaction-log-decoder"):
		return dumpState(transactionRecords), nil
	case !f.hasFlag("print-data-log", "key-decoder-class", "value-decoder-class"):
		return nil, nil
	}

	var decode [2]deserializer
	for i, name := range []string{"key-decoder-class", "value-decoder-class"} {
		if decode[i] = deserializers[cmp.Or(strings.TrimSuffix(className(f.flagText(name)), "Decoder"), "String")+"Deserializer"]; decode[i] == nil {
			return nil, usagef("--%s %s %s", name, f.flagText(name), unsupportedJavaClass)
		}
	}
	return func(dst []byte, r *mq.Record) (_ []byte, err error) {
		if r.Key != nil {
			dst, err = decode[0](append(dst, " key: "...), r.Key)
		}
		if r.Value != nil && err == nil {
			dst, err = decode[1](append(dst, " payload: "...), r.Value)
		}
		return dst, err
	}, nil
}

// sequenceAt returns the producer's sequence number of the record at offset, or -1 if the batch has none. Sequence
// numbers wrap around at 31 bits.
func sequenceAt(h *kmsg.RecordBatch, offset int64) int64 {
	if h.FirstSequence < 0 {
		return -1
	}
	return (int64(h.FirstSequence) + offset - h.FirstOffset) & math.MaxInt32
}

func readBatchHeader(b []byte, position int64) (h kmsg.RecordBatch, last int64, _ error) {
	if err := h.ReadFrom(b); err != nil || h.Magic != 2 {
		return h, 0, fmt.Errorf("position %d: no record batch of format 2, which brokers write since Kafka 0.11", position)
	}
	return h, h.FirstOffset + int64(h.LastOffsetDelta), nil
}

// printBatch prints a batch, and its records if the flags say so.
func (d *dump) printBatch(b []byte) error {
	position := d.position.Add(int64(len(b))) - int64(len(b))
	h, last, err := readBatchHeader(b, position)
	if err = cmp.Or(err, d.c.ctx.Err(), d.c.outputError()); err != nil {
		return err
	}

	codec := mq.Compression(h.Attributes & codecBits).String()
	horizon := " deleteHorizonMs: OptionalLong.empty"
	if d.c.outputRelease == kafka2 {
		codec, horizon = strings.ToUpper(codec), ""
	} else if h.Attributes&deleteHorizonBit != 0 {
		horizon = fmt.Sprintf(" deleteHorizonMs: OptionalLong[%d]", h.FirstTimestamp)
	}

	d.printf("baseOffset: %d lastOffset: %d count: %d baseSequence: %d lastSequence: %d producerId: %d producerEpoch: %d partitionLeaderEpoch: %d isTransactional: %t isControl: %t%s",
		h.FirstOffset, last, h.NumRecords, h.FirstSequence, sequenceAt(&h, last), h.ProducerID, h.ProducerEpoch, h.PartitionLeaderEpoch, h.Attributes&transactionalBit != 0, h.Attributes&controlBit != 0, horizon)
	d.printf(" position: %d %s: %d size: %d magic: 2 compresscodec: %s crc: %d isvalid: %t\n",
		position, timestampType(h.Attributes&logAppendTimeBit != 0), h.MaxTimestamp, len(b), codec, uint32(h.CRC), uint32(h.CRC) == crc32.Checksum(b[checksumStart:], castagnoli))
	if d.formatContents == nil && !d.c.hasFlag("deep-iteration") {
		return nil
	}

	records, damage := mq.DecodeBatch(b, batchBytesMax)
	bare := d.c.hasFlag("skip-record-metadata")
	for i := range records {
		line := append(d.out.AvailableBuffer(), '|')
		if !bare {
			line = d.appendMetadata(line, &h, &records[i])
		}
		if d.formatContents != nil && h.Attributes&controlBit == 0 {
			if line, err = d.formatContents(line, &records[i]); err != nil {
				return fmt.Errorf("offset %d: %w", records[i].Offset, err)
			}
		}
		omitsBar := bare && d.c.outputRelease < kafka4 && records[i].Key == nil
		if len(line) == 1 || omitsBar {
			line = line[1:]
		}
		_, _ = d.out.Write(append(line, '\n'))
	}

	if damage != nil {
		return fmt.Errorf("position %d: %w", position, damage)
	}
	return nil
}

func (d *dump) appendMetadata(dst []byte, h *kmsg.RecordBatch, r *mq.Record) []byte {
	size := func(b []byte) int {
		if b == nil {
			return -1
		}
		return len(b)
	}

	var keys []string
	for _, header := range r.Headers {
		keys = append(keys, escape.Name(header.Key))
	}

	word := ifReleaseAtLeast(d.c, kafka3, "Size", "size")
	dst = fmt.Appendf(dst, " offset: %d %s: %d key%s: %d value%s: %d sequence: %d headerKeys: [%s]",
		r.Offset, timestampType(r.LogAppendTime), r.Timestamp.UnixMilli(), word, size(r.Key), word, size(r.Value), sequenceAt(h, r.Offset), strings.Join(keys, ","))
	if h.Attributes&controlBit == 0 || len(r.Key) < 4 {
		return dst
	}

	// A control record's key is a version and a type. A transaction marker's value is a version and an epoch.
	kind := binary.BigEndian.Uint16(r.Key[2:])
	if kind > 1 || len(r.Value) < 6 {
		return fmt.Appendf(dst, " controlType: UNKNOWN(%d)", kind)
	}
	return fmt.Appendf(dst, " endTxnMarker: %s coordinatorEpoch: %d", []string{"ABORT", "COMMIT"}[kind], int32(binary.BigEndian.Uint32(r.Value[2:])))
}

// The rest of this file prints the index and snapshot files that Apache Kafka keeps beside a segment. Our brokers have
// none.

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

func (d *dump) printOffsetIndex(f *apacheFile) error {
	if f.size == 0 {
		d.printf("%s is empty.\n", f.Name())
		return nil
	}
	return d.printIndex(f, 8, "offset: %d position: %d\n",
		func(r *wireReader) indexEntry { return indexEntry{offset: r.number(4), value: r.number(4)} },
		func(position, _ int64) int64 { return position })
}

func (d *dump) printTimeIndex(f *apacheFile) error {
	return d.printIndex(f, 12, "timestamp: %[2]d offset: %[1]d\n",
		func(r *wireReader) indexEntry { return indexEntry{value: r.number(8), offset: r.number(4)} },
		func(_, timestamp int64) int64 { return timestamp })
}

// printIndex prints an index file with entries of the given size, and warns of entries that match no batch of the log.
// read decodes an entry, and value returns what a batch's entry should hold.
func (d *dump) printIndex(f *apacheFile, size int64, format string, read func(*wireReader) indexEntry, value func(position, timestamp int64) int64) error {
	r, err := f.readEntries(0, size)
	if err != nil {
		return err
	}

	var entries []indexEntry
	for r.Len() > 0 {
		e := read(r)
		if e.offset == 0 && len(entries) > 0 {
			break // preallocated space
		}
		entries = append(entries, indexEntry{f.base + e.offset, e.value})
	}

	if d.c.hasFlag("index-sanity-check") {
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
	var position int64
	unseen := make(map[indexEntry]bool)
	for _, e := range entries {
		unseen[e] = e.value != 0 // an entry of zeros may be preallocated space
	}

	err = eachBatch(log, log.size, func(b []byte) error {
		h, last, err := readBatchHeader(b, position)
		delete(unseen, indexEntry{last, value(position, h.MaxTimestamp)})
		position += int64(len(b))
		return cmp.Or(err, d.c.ctx.Err())
	})

	for _, e := range entries {
		if !d.c.hasFlag("verify-index-only") {
			d.printf(format, e.offset, e.value)
		}
		if unseen[e] && err == nil {
			d.c.warnf("Mismatch in %s: the log has no batch with %s", f.Name(), fmt.Sprintf(format, e.offset, e.value))
		}
	}
	return err
}

func (d *dump) printTxnIndex(f *apacheFile) error {
	const entryBytes = 34
	r, err := f.readEntries(0, entryBytes)
	for err == nil && r.Len() > 0 {
		d.printf("version: %d producerId: %d firstOffset: %d lastOffset: %d lastStableOffset: %d\n", r.number(2), r.number(8), r.number(8), r.number(8), r.number(8))
	}
	return err
}

func (d *dump) printProducerSnapshot(f *apacheFile) error {
	const headerBytes, entryBytes = 10, 46
	r, err := f.readEntries(headerBytes, entryBytes)
	if err != nil {
		return err
	}
	if version, sum := r.number(2), uint32(r.number(4)); version != 1 || sum != crc32.Checksum(r.Rest(), castagnoli) {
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
		first := ifReleaseAtLeast(d.c, kafka3, "OptionalLong.empty", "None")
		if txnFirstOffset >= 0 {
			first = fmt.Sprintf(ifReleaseAtLeast(d.c, kafka3, "OptionalLong[%d]", "Some(%d)"), txnFirstOffset)
		}
		d.printf("producerId: %d producerEpoch: %d coordinatorEpoch: %d currentTxnFirstOffset: %s", id, epoch, coordinator, first)
		if d.c.outputRelease > kafka2 {
			d.printf(" lastTimestamp: %d", timestamp)
		}
		if offset >= 0 {
			d.printf(" firstSequence: %d lastSequence: %d lastOffset: %d offsetDelta: %d timestamp: %d", (sequence-delta)&(1<<31-1), sequence, offset, delta, timestamp)
		}
		d.printf("\n")
	}
	return nil
}
