package delay

import (
	"strconv"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// The log of Topic mixes delayed messages with the leader's own records, such as plans and cancellations. This file
// tells them apart, and gives each message an identity that lasts when the leader moves it to the end of the log.

// Entry identifies a delayed message in the log. Due is in milliseconds since the epoch.
type Entry struct {
	Offset, Due int64
	// First is the offset at which the message was first appended. It stays the same when the message is moved.
	First int64
	// Staged is set for a message of a transaction. After the commit, the leader appends it again as an ordinary one.
	Staged bool
}

// EntryOf returns a record as a message, staged or not. It returns false for any other record.
func EntryOf(r *batch.Record) (e Entry, a Address, ok bool) {
	a, ok = AddressOf(r)
	if !ok {
		a, ok = addressOf(r, HeaderStaged)
		e.Staged = true
	}
	e.Offset = r.Offset
	e.Due = a.Due
	e.First, _ = FirstOf(r)
	return e, a, ok
}

// FirstOf returns Entry.First for a record, and whether it has a HeaderFirst.
func FirstOf(r *batch.Record) (first int64, moved bool) {
	text, moved := r.Headers.First(HeaderFirst)
	if !moved {
		return r.Offset, false
	}
	first, _ = strconv.ParseInt(string(text), 10, 64)
	return first, true
}
