package wal

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/crcfix"
)

// Salvage and Repair read each segment of a damaged log with this scan. After damage, it tries every aligned offset
// until a record header has a valid checksum. It grades damage as Corrupt below the offset known to be durable, and
// otherwise as Torn, unless the damage is a single wrong byte, which a crash would not cause.
//
// Each record's header has a synced mark: the file offset up to which the segment was durable when the record was
// written. So a later record can prove that damaged bytes had been synced.

// segmentScan reads the whole records of one segment.
type segmentScan struct {
	*salvage      // the scan of the whole log; its minNextKey is the least key that the next record may have
	seg           *salvageSegment
	w             fileWindow
	seed          uint32 // of the segment's checksums
	durableEnd    int64  // damage below it is corruption; above it a crash may have torn the records
	marksSearched bool   // durableEnd takes the synced marks in later records' headers into account
}

// scan reports a segment's whole records and its losses. p.end comes from the manifest, and the records up to it were
// durable. An unsealed segment may have more, and scan then raises p.end to where they end.
func (s *salvage) scan(p *salvageSegment) error {
	k := segmentScan{salvage: s, seg: p, seed: seedOf(p.id), durableEnd: p.end}
	if p.gapBefore { // a whole segment may be missing before this one
		if err := k.reportLoss(Loss{First: s.minNextKey, Last: s.minNextKey}); err != nil {
			return err
		}
	}
	s.minNextKey = max(s.minNextKey, p.firstKey)

	f, size, err := s.open(segName(p.fileNum))
	if errors.Is(err, fs.ErrNotExist) {
		s.report.add(Corrupt, segName(p.fileNum), 0, "segment named in the manifest is missing")
		return k.reportRestLost()
	}
	if err != nil {
		return err
	}
	defer f.Close()

	k.w = fileWindow{f: f, end: size, buf: s.buf}
	if p.sealed {
		k.w.end = min(size, p.end)
	}
	b, err := k.w.bytesAt(0, int(min(segHeaderBytes, k.w.end)))
	if err != nil {
		return err
	}
	if h, err := parseSegHeader(b); err != nil || h.id != p.id || h.firstKey != p.firstKey {
		s.report.add(Corrupt, segName(p.fileNum), 0, "the segment's header is damaged, or is that of another segment")
	}

	if s.indexDamaged(&p.manifestEntry) {
		s.report.add(Note, indexName(p.fileNum), 0, "the index is damaged")
	}
	return k.scanRecords()
}

// indexDamaged reports whether a segment has an index file that is of no use.
func (s *salvage) indexDamaged(e *manifestEntry) bool {
	if _, exists := slices.BinarySearch(s.fileNames, indexName(e.fileNum)); !exists {
		return false
	}
	b, err := s.readStart(indexName(e.fileNum), indexBytesMax)
	if err != nil {
		return true
	}
	_, err = decodeIndex(b, e.id)
	return err != nil
}

func (k *segmentScan) scanRecords() error {
	off := int64(segHeaderBytes)
	for {
		at, h, err := k.find(off)
		if err != nil {
			return err
		}
		if at == noRecord {
			break
		}
		if at > off {
			loss := Loss{First: k.minNextKey, Last: k.minNextKey}
			if err := errors.Join(k.addFinding(off, Torn, "no record begins here"), k.reportLoss(loss)); err != nil {
				return err
			}
		}
		if err := k.reportRecord(at, h); err != nil {
			return err
		}
		off = at + h.size()
	}

	if off < k.seg.end {
		k.report.add(Corrupt, segName(k.seg.fileNum), off, "the records end here, but those up to %d were durable", k.seg.end)
		return k.reportRestLost()
	}
	k.seg.end = off
	return nil
}

// noRecord is the offset that find returns if no record is left.
const noRecord = -1

// find returns the offset of the first record from off on that has a valid header and fits into the file. A
// record is expected at off, so find corrects one wrong byte in the header there. The scan can then skip that record's
// payload instead of searching it.
func (k *segmentScan) find(off int64) (int64, recHeader, error) {
	for at := off; at+recHeaderBytes <= k.w.end; at += recAlign {
		b, err := k.w.bytesAt(at, recHeaderBytes)
		if err != nil {
			return 0, recHeader{}, err
		}
		h, ok := parseRecordHeader(b, k.seed, at)
		if ok && h.plausibleAt(at) {
			if at+h.size() > k.w.end { // the file ends within this record's payload
				return noRecord, h, nil
			}
			return at, h, nil
		}
		if !ok && at == off {
			h, corrected := correctRecordHeader(b, k.seed, at)
			// A corrected length may be wrong, so the search goes on if the record does not fit.
			if corrected && h.plausibleAt(at) && at+h.size() <= k.w.end {
				return at, h, k.addFinding(at, Corrupt, "one byte of a record's header is wrong")
			}
		}
	}
	return noRecord, recHeader{}, nil
}

// plausibleAt reports whether a log can have written the header at off. A synced mark never lies beyond its own record.
func (h *recHeader) plausibleAt(off int64) bool { return h.key <= KeyMax && h.syncedMark <= off }

// correctRecordHeader parses a header that has one wrong byte. Its first four bytes are the checksum of the rest.
func correctRecordHeader(damaged []byte, seed uint32, off int64) (recHeader, bool) {
	b := [recHeaderBytes]byte(damaged)
	init := initialCRC(seed, off)
	if !crcfix.Mend(b[4:], crc32.Update(init, castagnoli, b[4:]), binary.LittleEndian.Uint32(b[:])) {
		return recHeader{}, false
	}
	binary.LittleEndian.PutUint32(b[:], crc32.Update(init, castagnoli, b[4:]))
	return parseRecordHeader(b[:], seed, off)
}

// reportRecord reports the record at off, as whole or as lost.
func (k *segmentScan) reportRecord(off int64, h recHeader) error {
	if h.key < k.minNextKey {
		k.report.add(Note, segName(k.seg.fileNum), off, "key %d is out of order, and left out", h.key)
		return nil
	}
	b, err := k.w.bytesAt(off+recHeaderBytes, padded(h.len))
	if err != nil {
		return err
	}

	k.minNextKey = h.key + 1
	sum := crc32.Update(initialCRC(k.seed, off), castagnoli, b)
	if sum == h.payloadCRC {
		return k.onRecord(Record{Key: h.key, Payload: b[:h.len:h.len]})
	}
	loss := Loss{First: h.key, Last: h.key, Payload: b[:h.len:h.len]}
	likely := slices.Clone(b)
	severity := Torn
	if crcfix.Mend(likely, sum, h.payloadCRC) { // one wrong byte explains the checksum
		loss.Likely = likely[:h.len]
		for i := range b { // if the wrong byte is zero, a crash may have left it unwritten
			if b[i] != likely[i] && b[i] != 0 {
				severity = Corrupt
			}
		}
	}
	return errors.Join(k.addFinding(off, severity, badPayload), k.reportLoss(loss))
}

// addFinding reports damage at off. It raises the severity to Corrupt if the bytes there are known to have been synced.
func (k *segmentScan) addFinding(off int64, severity Severity, text string) error {
	if off >= k.durableEnd && !k.marksSearched {
		w := fileWindow{f: k.w.f, end: k.w.end, buf: make([]byte, scanBufBytes)} // the caller still needs the buffer
		t := tailScanner{validEnd: off, seed: k.seed, onProgress: func(int64) {}}
		mark, _, err := t.searchHeaders(&w)
		if err != nil {
			return err
		}
		k.durableEnd = max(k.durableEnd, mark)
		k.marksSearched = true
	}

	if off < k.durableEnd {
		severity = Corrupt
	}
	k.report.add(severity, segName(k.seg.fileNum), off, "%s", text)
	return nil
}

// reportLoss passes a loss to the caller. If the lost keys are unknown, First and Last are both the least possible one.
func (k *segmentScan) reportLoss(l Loss) error {
	if k.onLoss == nil {
		return nil
	}
	return k.onLoss(l)
}

// reportRestLost reports that the segment's remaining records are lost.
func (k *segmentScan) reportRestLost() error {
	loss := Loss{First: k.minNextKey, Last: max(k.minNextKey, k.seg.lastKey)}
	k.minNextKey = max(k.minNextKey, k.seg.lastKey+1)
	return k.reportLoss(loss)
}
