package queuehost

import (
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file chooses where a fetch gets its next page from: the cache, an excerpt, or the log.

// excerptReaders have the memory for pages of which only an excerpt is kept.
var excerptReaders = sync.Pool{New: func() any { return new(pageReader) }}

// fetchPages gets the pages for one fetch in one partition.
type fetchPages struct {
	p *partition
	f *sharepartition.Fetch
	// justRead is what the previous turn of the fetch has read. If isScratch is set, its memory is reader's.
	justRead  *page
	isScratch bool
	reader    *pageReader // from excerptReaders, or nil
	readLog   bool        // the previous turn has read the log, which may have taken long

	// These say how read goes about the page that findLocked has not found.
	steady       int64 // the time
	only         []int64
	wantsExcerpt bool
}

// findLocked returns a page in memory that includes an offset, or nil.
func (s *fetchPages) findLocked(offset int64, committed bool) *page {
	p, core := s.p, s.p.mu.core
	justRead, isScratch := s.justRead, s.isScratch
	s.justRead = nil
	s.isScratch = false
	s.readLog = false
	s.steady = p.mu.steady
	s.wantsExcerpt = s.isScatteredLocked() && core.ReadsListed(s.f)
	if isScratch {
		if s.wantsExcerpt && justRead.includes(offset) && justRead.committed == committed {
			return p.takeExcerptLocked(justRead)
		}
		justRead = nil
	}

	pg := p.pageLocked(offset, committed, justRead)
	if pg == nil && s.wantsExcerpt {
		pg = p.excerptLocked(offset, committed)
	}
	s.only = nil
	switch {
	case pg == nil && !s.wantsExcerpt: // of scattered records, such as retries, only those need to be decoded
		s.only = core.OffsetsToRead(s.f, offset)
	case pg == nil && s.reader == nil:
		p.dropSpentExcerptsLocked()
	}
	return pg
}

func (s *fetchPages) isScatteredLocked() bool {
	return s.f.Records >= scatteredRecordsMin && s.p.mu.core.TakesTurns()
}

// read reads the page that findLocked has not found, for its next call. It returns nil at the end of the log, and on an
// error.
func (s *fetchPages) read(offset int64, committed bool) (_ *page, code kerr.Code) {
	p := s.p
	isPlain := !s.wantsExcerpt && s.only == nil
	if isPlain {
		if s.justRead = p.dispatcher.shared(s.steady, offset, committed); s.justRead != nil {
			return s.justRead, kerr.None
		}
	}

	s.readLog = true
	switch {
	case isPlain:
		s.justRead, code = p.dispatcher.read(s.steady, offset, committed)
		return s.justRead, code
	case !s.wantsExcerpt:
		s.justRead, code = readPageOf(p.log, p.epoch, offset, pageBytes, committed, s.only)
		return s.justRead, code
	}

	if s.reader == nil {
		s.reader = excerptReaders.Get().(*pageReader)
	}
	s.reader.log = p.log
	s.reader.epoch = p.epoch
	s.reader.committed = committed
	s.justRead, code = s.reader.read(offset, pageBytes, nil)
	s.isScratch = s.justRead != nil && !s.justRead.belowLogStart
	return s.justRead, code
}

// close gives the reader back.
func (s *fetchPages) close() {
	if s.reader != nil {
		s.reader.log = nil
		excerptReaders.Put(s.reader)
	}
}
