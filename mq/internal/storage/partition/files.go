package partition

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/binread"
	"github.com/vivarium-go/vivarium/mq/internal/core/leaderepoch"
)

// This file encodes the two small files beside a partition's log. The meta file has the log's bounds and the progress
// of its compaction (compacted). The state file is a checkpoint of what replaying the batches gives: leader epochs,
// producers, transactions and the time index.

// MarkerFile is the commit marker file: a directory without it is not a partition.
const MarkerFile = metaFile

// LogDir is the directory of the segments, within a partition's.
const LogDir = logDir

// Names in a partition's directory.
const (
	metaFile     = "meta"
	newFile      = "new" // empty; says that a torn meta file stands for that of a new partition
	stateFile    = "state"
	oldStateFile = "state.old"
	logDir       = "log"
	keysFile     = "keys.tmp" // see package superseded
)

const (
	metaMagic    = "VVPM"
	stateMagic   = "VVPS"
	offsetsMagic = "VVPO"
	formatV1     = 1
	formatV2     = 2 // adds untimedBelow to the state, and compacted to meta
	formatV3     = 3 // adds transactions to the state

	smallFileMax = 4 << 10
	stateFileMax = 1 << 30
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// meta is the content of the meta file: what must be known before the log is opened.
type meta struct {
	topicID  [16]byte
	logStart int64
	dirty    bool  // the log may have changed since end was written
	end      int64 // unless dirty, the log end
	compacted
}

// frameFile frames a file: the magic (4 bytes), the format (1), the body, and the CRC-32C of all that (4).
func frameFile(magic string, format byte, body func(b []byte) []byte) []byte {
	b := append([]byte(magic), format)
	b = body(b)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// unframeFile returns the format, which is at most newest, and the body.
func unframeFile(magic string, newest byte, b []byte) (format byte, body []byte, err error) {
	if len(b) < 9 || string(b[:4]) != magic {
		return 0, nil, fmt.Errorf("%w: not a %q file", ErrCorrupt, magic)
	}
	sum := binary.BigEndian.Uint32(b[len(b)-4:])
	b = b[:len(b)-4]
	if crc32.Checksum(b, castagnoli) != sum {
		return 0, nil, fmt.Errorf("%w: checksum of a %q file", ErrCorrupt, magic)
	}
	if format = b[4]; format < formatV1 || format > newest {
		return 0, nil, fmt.Errorf("partition: %q file of format %d, this program knows %d", magic, format, newest)
	}
	return format, b[5:], nil
}

// encode uses the format that every release reads if the log was never compacted.
func (m *meta) encode() []byte {
	format := byte(formatV1)
	if m.compacted != (compacted{}) {
		format = formatV2
	}
	return frameFile(metaMagic, format, func(b []byte) []byte {
		b = append(b, m.topicID[:]...)
		b = binary.BigEndian.AppendUint64(b, uint64(m.logStart))
		b = binary.BigEndian.AppendUint64(b, uint64(m.end))
		if m.dirty {
			b = append(b, 1)
		} else {
			b = append(b, 0)
		}
		if format == formatV2 {
			for _, v := range m.compacted.fields() {
				b = binary.BigEndian.AppendUint64(b, uint64(*v))
			}
		}
		return b
	})
}

// metaV1Bytes is the size of the body in format 1: topic id (16), log start (8), log end (8) and dirty flag (1).
const metaV1Bytes = 33

func decodeMeta(b []byte) (meta, error) {
	format, b, err := unframeFile(metaMagic, formatV2, b)
	if err != nil {
		return meta{}, err
	}

	var c compacted
	if format == formatV2 && len(b) == metaV1Bytes+8*len(c.fields()) {
		for i, v := range c.fields() {
			*v = int64(binary.BigEndian.Uint64(b[metaV1Bytes+8*i:]))
		}
		b = b[:metaV1Bytes]
	}
	badProgress := format == formatV2 && !c.valid()
	if len(b) != metaV1Bytes || b[32] > 1 || badProgress {
		return meta{}, fmt.Errorf("%w: meta of %d bytes", ErrCorrupt, len(b))
	}

	m := meta{
		logStart:  int64(binary.BigEndian.Uint64(b[16:])),
		end:       int64(binary.BigEndian.Uint64(b[24:])),
		dirty:     b[32] == 1,
		compacted: c,
	}
	copy(m.topicID[:], b)
	if m.logStart < 0 || m.end < 0 {
		return meta{}, fmt.Errorf("%w: meta with offsets %d, %d", ErrCorrupt, m.logStart, m.end)
	}
	return m, nil
}

// encode writes a checkpoint, with producers sorted by id so that equal states give equal bytes. Only a log with
// transactions needs formatV3.
func (s *state) encode() []byte {
	format := byte(formatV2)
	if s.sawMarkers() {
		format = formatV3
	}
	return frameFile(stateMagic, format, func(b []byte) []byte {
		b = binary.AppendVarint(b, s.end)
		b = binary.AppendVarint(b, s.lastBatchOffset)
		b = binary.AppendVarint(b, int64(s.lastEpoch))
		b = binary.BigEndian.AppendUint32(b, s.lastCRC)
		b = binary.AppendVarint(b, s.maxTime)

		epochs := s.epochs.Stored(s.start)
		b = binary.AppendUvarint(b, uint64(len(epochs)))
		for _, e := range epochs {
			b = binary.AppendVarint(b, int64(e.Epoch))
			b = binary.AppendVarint(b, e.Start)
		}

		ids := make([]int64, 0, len(s.producers))
		for id := range s.producers {
			ids = append(ids, id)
		}
		slices.Sort(ids)
		b = binary.AppendUvarint(b, uint64(len(ids)))
		for _, id := range ids {
			b = s.producers[id].encode(binary.AppendVarint(b, id))
		}

		b = binary.AppendUvarint(b, uint64(len(s.timeIndex)))
		for _, e := range s.timeIndex {
			b = binary.AppendVarint(b, e.Offset)
			b = binary.AppendVarint(b, e.Max)
		}
		b = binary.AppendVarint(b, s.sinceIndex)
		b = binary.AppendVarint(b, s.untimedBelow)
		if format == formatV3 {
			b = s.encodeTxns(b, ids)
		}
		return b
	})
}

func (p *producer) encode(b []byte) []byte {
	b = binary.AppendVarint(b, int64(p.epoch))
	b = binary.AppendVarint(b, p.lastTimestamp)
	b = binary.AppendVarint(b, p.txnStart)
	b = binary.AppendVarint(b, int64(p.coordinatorEpoch))
	b = append(b, p.batchCount)
	for _, w := range p.window[:p.batchCount] {
		b = binary.AppendVarint(b, int64(w.First))
		b = binary.AppendVarint(b, int64(w.Last))
		b = binary.AppendVarint(b, w.Base)
		b = binary.AppendVarint(b, w.End)
		b = binary.AppendVarint(b, w.Timestamp)
	}
	return b
}

// fieldReader decodes the body of a file beside the log. Its errors are sticky. Count takes the least size of an
// element, with which it bounds the length of a list.
type fieldReader struct{ binread.Reader }

func decodeState(b []byte) (*state, error) {
	format, b, err := unframeFile(stateMagic, formatV3, b)
	if err != nil {
		return nil, err
	}
	f := fieldReader{binread.New(b, ErrCorrupt)}
	s := newState(f.Varint(), indexBytes)
	s.lastBatchOffset = f.Varint()
	s.lastEpoch = int32(f.Varint())
	s.lastCRC = f.Uint32()
	s.maxTime = f.Varint()

	for range f.Count(2) {
		s.epochs = append(s.epochs, leaderepoch.Entry{Epoch: int32(f.Varint()), Start: f.Varint()})
	}
	if len(s.epochs) > 0 {
		s.start = s.epochs[0].Start
	}
	s.epochs = leaderepoch.FromStored(s.epochs)

	var ids []int64
	for range f.Count(6) {
		ids = append(ids, f.Varint())
		s.producers[ids[len(ids)-1]] = f.producer()
	}
	for range f.Count(2) {
		s.timeIndex = append(s.timeIndex, indexEntry{Offset: f.Varint(), Max: f.Varint()})
	}

	s.sinceIndex = f.Varint()
	// Batches below untimedBelow may be missing from maxTime and the time index. In format 1 that holds for all
	// batches, because it trusted the times in their headers.
	s.untimedBelow = s.end
	if format >= formatV2 {
		s.untimedBelow = f.Varint()
	}
	if format >= formatV3 {
		f.txns(s, ids)
	}

	s.findOpen() // derives the open transactions from the producers
	negative := s.end < 0 || s.lastBatchOffset < -1
	badOffsets := negative || (s.lastBatchOffset >= s.end && s.end > 0)
	if f.Err() != nil || f.Len() != 0 || badOffsets {
		return nil, fmt.Errorf("%w: checkpoint", ErrCorrupt)
	}
	return s, nil
}

func (f *fieldReader) producer() *producer {
	p := &producer{
		epoch:            int16(f.Varint()),
		lastTimestamp:    f.Varint(),
		txnStart:         f.Varint(),
		coordinatorEpoch: int32(f.Varint()),
		batchCount:       f.Uint8(),
		markerOffset:     -1, // stored apart from the other fields
	}
	if !f.Require(p.batchCount <= windowLen) {
		p.batchCount = 0
	}
	for i := range p.batchCount {
		p.window[i] = sequenceRange{
			First: int32(f.Varint()), Last: int32(f.Varint()), Base: f.Varint(), End: f.Varint(), Timestamp: f.Varint(),
		}
	}
	return p
}
