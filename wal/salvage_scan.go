package wal

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/crcfix"
)

// partScan reads the whole records of one segment.
type partScan struct {
	*salvage
	p       *part
	w       window
	seed    uint32
	durable int64 // damage below it is corruption; above it a crash may have torn the records
	marked  bool  // durable includes the marks of the records
}

// scan reports a segment's whole records and its losses. Afterwards p.end is where the records end.
func (s *salvage) scan(p *part) error {
	k := partScan{salvage: s, p: p, seed: seedOf(p.id), durable: p.end}
	if p.detached {
		if err := k.lose(Loss{First: s.least, Last: s.least}); err != nil {
			return err
		}
	}
	s.least = max(s.least, p.first)

	f, size, err := s.open(segName(p.file))
	if errors.Is(err, fs.ErrNotExist) {
		s.report.add(Corrupt, segName(p.file), 0, "segment named in the manifest is missing")
		return k.loseRest()
	}
	if err != nil {
		return err
	}
	defer f.Close()

	k.w = (window{f: f, end: size, buf: s.buf})
	if p.sealed {
		k.w.end = min(size, p.end)
	}
	b, err := k.w.at(0, int(min(segHeaderBytes, k.w.end)))
	if err != nil {
		return err
	}
	if h, err := parseSegHeader(b); err != nil || h.id != p.id || h.base != p.first {
		s.report.add(Corrupt, segName(p.file), 0, "the segment's header is damaged, or is that of another segment")
	}

	if s.indexDamaged(&p.manifestEntry) {
		s.report.add(Note, indexName(p.file), 0, "the index is damaged")
	}
	return k.records()
}

// indexDamaged reports whether a segment has an index file that is of no use.
func (s *salvage) indexDamaged(e *manifestEntry) bool {
	if _, exists := slices.BinarySearch(s.names, indexName(e.file)); !exists {
		return false
	}
	b, err := s.readStart(indexName(e.file), indexBytesMax)
	if err == nil {
		_, err = decodeIndex(b, e.id)
	}
	return err != nil
}

func (k *partScan) records() error {
	off := int64(segHeaderBytes)
	for {
		at, h, err := k.find(off)
		if err != nil {
			return err
		}
		if at < 0 {
			break
		}
		if at > off {
			if err := errors.Join(k.note(off, false, "no record begins here"), k.lose(Loss{First: k.least, Last: k.least})); err != nil {
				return err
			}
		}
		if err := k.record(at, h); err != nil {
			return err
		}
		off = at + h.size()
	}

	if off < k.p.end {
		k.report.add(Corrupt, segName(k.p.file), off, "the records end here, but those up to %d were durable", k.p.end)
		return k.loseRest()
	}
	k.p.end = off
	return nil
}

// find returns the first record from off on that has a whole header and fits into the file; -1 if there is none. At off
// a record is expected, so there one wrong byte is corrected: its length then keeps the search out of its payload.
func (k *partScan) find(off int64) (int64, recHeader, error) {
	for at := off; at+recHeaderBytes <= k.w.end; at += recAlign {
		b, err := k.w.at(at, recHeaderBytes)
		if err != nil {
			return 0, recHeader{}, err
		}
		h, ok := parseRecordHeader(b, k.seed, at)
		mended := !ok && at == off
		if mended {
			h, ok = mendRecordHeader(b, k.seed, at)
		}
		switch {
		case !ok || h.key > KeyMax || h.mark > at:
		case at+h.size() > k.w.end:
			if !mended {
				return -1, h, nil // the file ends within its payload
			}
		case mended:
			return at, h, k.note(at, true, "one byte of a record's header is wrong")
		default:
			return at, h, nil
		}
	}
	return -1, recHeader{}, nil
}

func mendRecordHeader(damaged []byte, seed uint32, off int64) (recHeader, bool) {
	b, init := [recHeaderBytes]byte(damaged), initOf(seed, off)
	if !crcfix.Mend(b[4:], crc32.Update(init, castagnoli, b[4:]), binary.LittleEndian.Uint32(b[:])) {
		return recHeader{}, false
	}
	binary.LittleEndian.PutUint32(b[:], crc32.Update(init, castagnoli, b[4:]))
	return parseRecordHeader(b[:], seed, off)
}

// record reports the record at off, as whole or as lost.
func (k *partScan) record(off int64, h recHeader) error {
	if h.key < k.least {
		k.report.add(Note, segName(k.p.file), off, "key %d is out of order, and left out", h.key)
		return nil
	}
	b, err := k.w.at(off+recHeaderBytes, padded(h.len))
	if err != nil {
		return err
	}
	k.least = h.key + 1
	sum := crc32.Update(initOf(k.seed, off), castagnoli, b)
	if sum == h.pcrc {
		return k.whole(Record{Key: h.key, Payload: b[:h.len:h.len]})
	}
	loss, likely, flipped := Loss{First: h.key, Last: h.key, Payload: b[:h.len:h.len]}, slices.Clone(b), false
	if crcfix.Mend(likely, sum, h.pcrc) {
		loss.Likely = likely[:h.len]
		for i := range b { // a zero byte may be a torn write and not corruption
			flipped = flipped || (b[i] != likely[i] && b[i] != 0)
		}
	}
	return errors.Join(k.note(off, flipped, "record payload checksum mismatch"), k.lose(loss))
}

// note adds a finding about the records at off.
func (k *partScan) note(off int64, flipped bool, text string) error {
	if off >= k.durable && !k.marked {
		w := window{f: k.w.f, end: k.w.end, buf: make([]byte, scanBufBytes)} // the caller still needs the buffer
		t := tail{off: off, seed: k.seed, read: func(int64) {}}
		mark, _, err := t.search(&w)
		if err != nil {
			return err
		}
		k.durable, k.marked = max(k.durable, mark), true
	}
	severity := Torn
	if flipped || off < k.durable {
		severity = Corrupt
	}
	k.report.add(severity, segName(k.p.file), off, "%s", text)
	return nil
}

func (k *partScan) lose(l Loss) error {
	if k.lost == nil {
		return nil
	}
	return k.lost(l)
}

// loseRest reports that the segment's remaining records are lost.
func (k *partScan) loseRest() error {
	loss := Loss{First: k.least, Last: max(k.least, k.p.last)}
	k.least = max(k.least, k.p.last+1)
	return k.lose(loss)
}
