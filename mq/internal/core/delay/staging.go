package delay

import (
	"encoding/binary"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A delayed message that was sent in a transaction must not be delivered unless the transaction commits.
//
//  1. Stage renames one of its headers before the append. The message is then "staged": the Schedule ignores it.
//  2. Staging.Index notes the range of offsets that has staged messages.
//  3. Staging.Adopt reads that range as far as it is committed. The Outbox appends those messages again, unstaged.
//  4. Staging.Save returns the record that tells the next leader how far that has come.
//
// The Schedule tracks when the log's messages are due. The Outbox sends messages on, and a Plan is the record in which
// the leader saves the progress of both. A message's Address says where it goes, and when. A page is a range of decoded
// records of the log.

// HeaderStaged takes the place of HeaderWait in a message of a transaction. A Schedule, and a broker of an earlier
// release, ignore a record without a HeaderWait. Both names have the same length.
const HeaderStaged = HeaderPrefix + "tx"

// adoptedKey is the key of the record that saves a Staging. It has no headers, and its value is an offset, big-endian.
const adoptedKey = "adopted.v1"

// adoptedOf returns the offset in a record with adoptedKey.
func adoptedOf(r *batch.Record) (next int64, ok bool) {
	if r.Headers.Len() > 0 || string(r.Key) != adoptedKey || len(r.Value) != 8 {
		return 0, false
	}
	return int64(binary.BigEndian.Uint64(r.Value)), true
}

// Stage turns a message of a transaction into a staged one, in place, and reports whether the result is valid.
func Stage(r *batch.Record) bool {
	for k, _, rest, ok := r.Headers.Next(); ok; k, _, rest, ok = rest.Next() {
		if string(k) == HeaderWait {
			copy(k, HeaderStaged) // k points into the batch
		}
	}
	_, ok := stagedAddressOf(r)
	return ok
}

// DueOf returns when a message is due, whether it is staged or not.
func DueOf(r *batch.Record) int64 {
	a, ok := AddressOf(r)
	if !ok {
		a, _ = addressOf(r, HeaderStaged)
	}
	return a.Due
}

// stagedAddressOf is AddressOf for a staged message.
func stagedAddressOf(r *batch.Record) (Address, bool) {
	if _, plain := AddressOf(r); plain {
		return Address{}, false
	}
	return addressOf(r, HeaderStaged)
}

// Staging follows the staged messages of a log. To "adopt" one is to append it again as an ordinary message, once its
// transaction has committed. So an open transaction holds up only the staged messages behind it, and the Schedule need
// not know of transactions. The zero value is ready for the start of a log.
type Staging struct {
	// The staged messages that are neither adopted nor aborted lie in the offsets [adoptedTo, stagedEnd).
	adoptedTo, stagedEnd int64
	since                int64 // none of those messages was appended before this time
	unsaved              bool  // a message was adopted since the last Save
}

// hasWaiting reports whether a staged message may still have to be adopted.
func (s *Staging) hasWaiting() bool { return s.adoptedTo < s.stagedEnd }

// Index takes note of a page, which may have uncommitted records. A new leader indexes its whole log before it calls
// Adopt. Pages may be indexed again.
func (s *Staging) Index(page *share.Page) {
	for i := range page.Records {
		r := &page.Records[i].Record
		if saved, ok := adoptedOf(r); ok {
			s.adoptedTo = max(s.adoptedTo, saved)
			continue
		}

		_, staged := stagedAddressOf(r)
		indexedBefore := r.Offset < s.stagedEnd
		if !staged || indexedBefore {
			continue
		}
		if !s.hasWaiting() { // Adopt need not read the ordinary messages before this one
			s.adoptedTo = max(s.adoptedTo, r.Offset)
			s.since = r.Timestamp
		}
		s.stagedEnd = r.Offset + 1
	}
}

// NextReadOffset returns the offset that the next page for Adopt must include, and false if no staged message waits.
// The log must be kept from that offset on.
func (s *Staging) NextReadOffset() (int64, bool) { return s.adoptedTo, s.hasWaiting() }

// Since returns a lower bound on the append times of the waiting staged messages.
func (s *Staging) Since() int64 { return s.since }

// Adopt takes a page of committed records, and appends its staged messages to out, for the Outbox.
func (s *Staging) Adopt(out []Leaving, page *share.Page) []Leaving {
	records := page.Since(s.adoptedTo)
	for i := range records {
		r := &records[i]
		if a, ok := stagedAddressOf(&r.Record); ok {
			out = append(out, Leaving{Record: r, Address: a})
			s.unsaved = true
		}
		s.since = r.Timestamp
	}
	s.adoptedTo = page.To
	return out
}

// Save returns the record that has to be in one batch with the next Plan, or false if nothing was adopted since the
// last call.
func (s *Staging) Save() (key, value []byte, ok bool) {
	if !s.unsaved {
		return nil, nil, false
	}
	s.unsaved = false
	return []byte(adoptedKey), binary.BigEndian.AppendUint64(nil, uint64(s.adoptedTo)), true
}
