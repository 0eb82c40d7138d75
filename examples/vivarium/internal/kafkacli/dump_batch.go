package kafkacli

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
)

// The attributes of a batch.
const (
	codecBits        = 7
	logAppendTimeBit = 1 << 3
	transactionalBit = 1 << 4
	controlBit       = 1 << 5
	deleteHorizonBit = 1 << 6
)

// checksumFrom is the first byte of a batch that its checksum covers.
const checksumFrom = 21

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// dumpContents returns the formatter that appends " key: … payload: …", or nil if the flags do not ask for contents.
func dumpContents(f *flags) (formatter, error) {
	for _, name := range []string{"cluster-metadata-decoder", "remote-log-metadata-decoder", "share-group-state-decoder"} {
		if f.has(name) {
			return nil, usagef("--%s: only Apache Kafka's own script reads these records", name)
		}
	}
	switch {
	case f.has("offsets-decoder"):
		return dumpState(groupRecords), nil
	case f.has("transaction-log-decoder"):
		return dumpState(transactionRecords), nil
	case !f.has("print-data-log", "key-decoder-class", "value-decoder-class"):
		return nil, nil
	}
	var decode [2]deserializer
	for i, name := range []string{"key-decoder-class", "value-decoder-class"} {
		if decode[i] = deserializers[cmp.Or(strings.TrimSuffix(className(f.text(name)), "Decoder"), "String")+"Deserializer"]; decode[i] == nil {
			return nil, usagef("--%s %s %s", name, f.text(name), noJava)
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

// batch prints a batch, and its records if the flags say so.
func (d *dump) batch(b []byte) error {
	position := d.position.Add(int64(len(b))) - int64(len(b))
	h, last, err := readBatchHeader(b, position)
	if err = cmp.Or(err, d.c.ctx.Err(), d.c.outputError()); err != nil {
		return err
	}
	codec, horizon := mq.Compression(h.Attributes&codecBits).String(), " deleteHorizonMs: OptionalLong.empty"
	if d.c.release == kafka2 {
		codec, horizon = strings.ToUpper(codec), ""
	} else if h.Attributes&deleteHorizonBit != 0 {
		horizon = fmt.Sprintf(" deleteHorizonMs: OptionalLong[%d]", h.FirstTimestamp)
	}
	d.printf("baseOffset: %d lastOffset: %d count: %d baseSequence: %d lastSequence: %d producerId: %d producerEpoch: %d partitionLeaderEpoch: %d isTransactional: %t isControl: %t%s",
		h.FirstOffset, last, h.NumRecords, h.FirstSequence, sequenceAt(&h, last), h.ProducerID, h.ProducerEpoch, h.PartitionLeaderEpoch, h.Attributes&transactionalBit != 0, h.Attributes&controlBit != 0, horizon)
	d.printf(" position: %d %s: %d size: %d magic: 2 compresscodec: %s crc: %d isvalid: %t\n",
		position, timestampType(h.Attributes&logAppendTimeBit != 0), h.MaxTimestamp, len(b), codec, uint32(h.CRC), uint32(h.CRC) == crc32.Checksum(b[checksumFrom:], castagnoli))
	if d.contents == nil && !d.c.has("deep-iteration") {
		return nil
	}
	records, damage := mq.DecodeBatch(b, batchBytesMax)
	bare := d.c.has("skip-record-metadata")
	for i := range records {
		line := append(d.out.AvailableBuffer(), '|')
		if !bare {
			line = d.appendMetadata(line, &h, &records[i])
		}
		if d.contents != nil && h.Attributes&controlBit == 0 {
			if line, err = d.contents(line, &records[i]); err != nil {
				return fmt.Errorf("offset %d: %w", records[i].Offset, err)
			}
		}
		if len(line) == 1 || bare && d.c.release < kafka4 && records[i].Key == nil {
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
		keys = append(keys, header.Key)
	}
	word := since(d.c, kafka3, "Size", "size")
	dst = fmt.Appendf(dst, " offset: %d %s: %d key%s: %d value%s: %d sequence: %d headerKeys: [%s]",
		r.Offset, timestampType(r.LogAppendTime), r.Timestamp.UnixMilli(), word, size(r.Key), word, size(r.Value), sequenceAt(h, r.Offset), strings.Join(keys, ","))
	if h.Attributes&controlBit == 0 || len(r.Key) < 4 {
		return dst
	}
	kind := binary.BigEndian.Uint16(r.Key[2:])
	if kind > 1 || len(r.Value) < 6 {
		return fmt.Appendf(dst, " controlType: UNKNOWN(%d)", kind)
	}
	return fmt.Appendf(dst, " endTxnMarker: %s coordinatorEpoch: %d", []string{"ABORT", "COMMIT"}[kind], int32(binary.BigEndian.Uint32(r.Value[2:])))
}
