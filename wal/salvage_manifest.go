package wal

import (
	"cmp"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/crcfix"
)

// Salvage and Repair must first learn which segments a damaged log has. They use the manifest if it is intact or has
// only one wrong byte. Otherwise they guess from the segments' headers, each of which names the previous segment and
// where that segment ended.
//
// A manifest and a segment's header end with a 4-byte checksum, which can locate one wrong byte. The checksums of a
// segment's records are seeded with the segment's id, so the records cannot be read without that id.

// findSegments takes the segments from the manifest or, if that is lost, from their own headers.
func (s *salvage) findSegments() error {
	b, err := s.readStart(manifestName, manifestBytesMax)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	missing := err != nil

	m, err := parseManifest(b)
	if err != nil {
		if fromLaterRelease(b) {
			return err
		}
		var corrected bool
		if m, corrected = correctManifest(b); !corrected {
			return s.guessSegments(missing)
		}
		s.report.add(Corrupt, manifestName, 0, "one byte is wrong")
	}

	s.manifestNextKey = m.nextKey
	s.truncatedBelow = m.truncatedBelow
	for _, e := range m.entries {
		s.segments = append(s.segments, salvageSegment{manifestEntry: e})
	}
	return nil
}

// fromLaterRelease reports whether b is a manifest with a valid checksum and an unknown version.
func fromLaterRelease(b []byte) bool {
	if len(b) < manifestHeaderBytes+4 {
		return false
	}
	intact := crc32.Checksum(b[:len(b)-4], castagnoli) == binary.LittleEndian.Uint32(b[len(b)-4:])
	version := binary.LittleEndian.Uint16(b[4:])
	return intact && version != formatVersion
}

// correctOneByte corrects up to one wrong byte in b, which ends with its checksum. It reports whether b is then valid.
func correctOneByte(b []byte) bool {
	body, checksum := b[:len(b)-4], b[len(b)-4:]
	if !crcfix.Mend(body, crc32.Checksum(body, castagnoli), binary.LittleEndian.Uint32(checksum)) {
		return false
	}
	binary.LittleEndian.PutUint32(checksum, crc32.Checksum(body, castagnoli))
	return true
}

// correctManifest decodes a manifest that has one wrong byte. It returns false if the damage is greater.
func correctManifest(b []byte) (*manifest, bool) {
	if len(b) < manifestHeaderBytes+4 || !correctOneByte(b) {
		return nil, false
	}
	m, err := parseManifest(b)
	return m, err == nil
}

// guessSegments takes the list of segments from the headers of all segment files.
func (s *salvage) guessSegments(manifestMissing bool) error {
	headers := map[uint32]segHeader{}
	endByID := map[uint64]int64{} // where each segment ends, as the header of its successor says
	severity := Corrupt
	now := time.Now().UnixMilli()
	if manifestMissing && s.neverHadManifest() {
		severity = Torn // the normal result of a crash, and no damage
	}

	for _, name := range s.fileNames {
		num, ok := parseSegName(name)
		if !ok || num == 0 {
			continue
		}
		b, err := s.readStart(name, segHeaderBytes+recHeaderBytes)
		if err != nil {
			return err
		}
		b = append(b, make([]byte, segHeaderBytes+recHeaderBytes-len(b))...)
		h, headerIntact := correctSegHeader(b)
		firstRecord, idConfirmed := parseRecordHeader(b[segHeaderBytes:], seedOf(h.id), segHeaderBytes)
		if !headerIntact && !idConfirmed {
			s.report.add(severity, name, 0, "the segment's id is lost with its header and the manifest")
			continue
		}
		if idConfirmed {
			h.firstKey = firstRecord.key
		}
		// If several files name the same predecessor, that segment was truncated in between, so the lowest end counts.
		if end, known := endByID[h.prevID]; headerIntact && (!known || h.prevEnd < end) {
			endByID[h.prevID] = h.prevEnd
		}
		headers[num] = h
		entry := manifestEntry{fileNum: num, id: h.id, firstKey: h.firstKey, firstAppend: now, lastAppend: now}
		s.segments = append(s.segments, salvageSegment{manifestEntry: entry})
	}
	s.chainSegments(headers, endByID)

	emptyLog := manifestMissing && len(s.segments) == 0
	s.manifestGuessed = !emptyLog
	if s.manifestGuessed {
		s.report.add(severity, manifestName, 0, "it is lost")
	}
	return nil
}

// chainSegments orders the guessed segments by their first keys, and notes their ends and the gaps between them. A file
// that awaited recycling may overlap the others. That is harmless, because scan skips keys that it has already passed.
func (s *salvage) chainSegments(headers map[uint32]segHeader, endByID map[uint64]int64) {
	// A segment is left over from before a truncation if its predecessor has since got a lower end.
	followsTruncatedRecords := func(p salvageSegment) bool {
		h := headers[p.fileNum]
		end, known := endByID[h.prevID]
		return known && h.prevID != 0 && h.prevEnd > end
	}
	s.segments = slices.DeleteFunc(s.segments, followsTruncatedRecords)
	slices.SortFunc(s.segments, func(a, b salvageSegment) int {
		return cmp.Or(cmp.Compare(a.firstKey, b.firstKey), cmp.Compare(b.fileNum, a.fileNum))
	})
	for i := range s.segments {
		p := &s.segments[i]
		p.end, p.sealed = endByID[p.id] // a segment that has a successor is sealed
		p.gapBefore = i > 0 && headers[p.fileNum].prevID != s.segments[i-1].id
	}
}

// neverHadManifest reports whether Open accepts the directory without a manifest. It does so if the log crashed before
// its first manifest was written.
func (s *salvage) neverHadManifest() bool {
	l, err := Open(s.dir, Config{FS: s.fs, NoLock: true, ReadOnly: true})
	return err == nil && l.Close() == nil
}

// correctSegHeader decodes a segment's header, and reports whether it is whole or could be corrected. If not, it
// returns the id that stands there, which the first record may confirm.
func correctSegHeader(b []byte) (segHeader, bool) {
	corrected := slices.Clone(b[:segHeaderBytes])
	if correctOneByte(corrected) {
		if h, err := parseSegHeader(corrected); err == nil {
			return h, true
		}
	}
	return segHeader{id: binary.LittleEndian.Uint64(b[8:])}, false
}
