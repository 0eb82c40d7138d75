package kafkacli

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/cli/walcli"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal"
)

// This file implements "vivarium dump-log". It reads two formats: our segments, which hold one record batch in each
// record of a wal.Log, and the files of Apache Kafka. Both are printed as kafka-dump-log.sh prints the latter.
//
// That script's wording differs between Kafka's releases. call.outputRelease says which release to imitate.

var dumpLogTool = &tool{
	name: "dump-log", script: "kafka-dump-log", about: "prints what is in a broker's files", run: dumpLog,
	flags: []flag{
		{"files", "A,B", "a partition's directory or .seg file of vivarium; .log, .index, .timeindex, .txnindex and .snapshot files of Apache Kafka"},
		{"deep-iteration", "", "print a line for each record"},
		{"print-data-log", "", "print keys and values too"},
		{"skip-record-metadata", "", "print nothing else of records"},
		{"max-bytes", "INT", "print only the batches within this many bytes of each segment"},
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

// dump is a run of dump-log.
type dump struct {
	c               *call
	out             *bufio.Writer
	formatContents  formatter // nil: keys and values are not printed
	segmentBytesMax int64
	position        atomic.Int64 // bytes printed of the current segment; the progress line reads it too
}

func dumpLog(c *call) error {
	contents, err := dumpContents(c.flags)
	if err = cmp.Or(c.exactlyOneOf("files"), c.atLeast(0, "max-bytes"), err); err != nil {
		return err
	}
	d := &dump{c: c, out: bufio.NewWriterSize(c, 64<<10), formatContents: contents, segmentBytesMax: c.flagNumber("max-bytes", math.MaxInt64)}
	defer d.out.Flush() // c records a write error, which tool.exec reports

	paths := commaList(c.flagText("files"))
	if len(paths) == 0 {
		c.warnf("warning: --files names no file\n")
	}
	for _, path := range paths {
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
	// A directory is either a partition's, with the segments in its subdirectory log, or that subdirectory itself.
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
	d.c.setProgressLine(func() string { return name + ": " + progressText(d.position.Load(), size, "bytes") })
}

// printSegments prints the segments of the wal.Log in dir. If onlyFile is not empty, it prints just that segment.
func (d *dump) printSegments(dir, onlyFile string) error {
	if err := walcli.NotePendingReplay(d.c.ctx, dir, d.c.env.stderr); err != nil {
		return err
	}
	l, err := wal.Open(dir, wal.Config{ReadOnly: true})
	if err != nil {
		return fmt.Errorf("%w; vivarium wal check tells more", err)
	}
	defer l.Close()
	all := slices.DeleteFunc(l.Segments(), func(s wal.SegmentInfo) bool { return onlyFile != "" && s.File != onlyFile })
	if len(all) == 0 {
		return fmt.Errorf("no segment with records is there: a partition's are in topics/TOPICID/PARTITION/log")
	}

	for _, s := range all {
		d.printf("Dumping %s\n", filepath.Join(dir, s.File))
		d.beginSegment(s.File, int64(s.First), s.Bytes)
		for r, err := range l.All(s.First) { // All goes on into the later segments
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

func (d *dump) printApacheLog(f *apacheFile) error {
	name := filepath.Base(f.Name())
	d.beginSegment(name, f.base, f.size)
	if err := eachBatch(f, min(f.size, d.segmentBytesMax), d.printBatch); err != nil {
		return err
	}
	if rest := f.size - d.position.Load(); rest > 0 && !d.c.hasFlag("max-bytes") {
		d.printf("Found %d invalid bytes at the end of %s\n", rest, name)
	}
	return nil
}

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

	decodeKey, errKey := decoderOf(f, "key-decoder-class")
	decodeValue, errValue := decoderOf(f, "value-decoder-class")
	if err := cmp.Or(errKey, errValue); err != nil {
		return nil, err
	}
	return func(dst []byte, r *mq.Record) (_ []byte, err error) {
		if r.Key != nil {
			if dst, err = decodeKey(append(dst, " key: "...), r.Key); err != nil {
				return nil, err
			}
		}
		if r.Value == nil {
			return dst, nil
		}
		return decodeValue(append(dst, " payload: "...), r.Value)
	}, nil
}

// decoderOf returns the deserializer for the Java class that a flag names: LongDeserializer for LongDecoder, and so on.
func decoderOf(f *flags, name string) (deserializer, error) {
	javaType := cmp.Or(strings.TrimSuffix(className(f.flagText(name)), "Decoder"), "String")
	decode := deserializers[javaType+"Deserializer"]
	if decode == nil {
		return nil, usagef("--%s %s %s", name, f.flagText(name), unsupportedJavaClass)
	}
	return decode, nil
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
		codec = strings.ToUpper(codec)
		horizon = ""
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
	return d.printRecords(b, &h, position)
}

// printRecords prints a line for each record of batch b, whose header is h. Of a damaged batch it prints the records
// that can be decoded, and then returns an error.
func (d *dump) printRecords(b []byte, h *kmsg.RecordBatch, position int64) (err error) {
	records, damage := mq.DecodeBatch(b, batchBytesMax)
	bare := d.c.hasFlag("skip-record-metadata")
	for i := range records {
		line := append(d.out.AvailableBuffer(), '|')
		if !bare {
			line = d.appendMetadata(line, h, &records[i])
		}
		if d.formatContents != nil && h.Attributes&controlBit == 0 {
			if line, err = d.formatContents(line, &records[i]); err != nil {
				return fmt.Errorf("offset %d: %w", records[i].Offset, err)
			}
		}
		// Kafka prints no leading bar on an empty line, nor before release 4 on a line that has only a value.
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
