// Package fsm defines the pure state machines that package coordinator replicates.
package fsm

import "github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"

// Machine is a coordinator's state for one partition of an internal topic, while one broker leads it. It does no I/O,
// reads no clock and starts no goroutine. One goroutine at a time calls it, and its output comes from Ready. Each
// implementation adds methods for its requests. A change counts once Written reports its record replicated.
type Machine interface {
	// Load replays one record, oldest first, before any other call. It retains neither key nor value. A record for
	// which it returns an error is skipped.
	Load(offset int64, key, value []byte) error
	// SetCalendar is called before each call that takes the time.
	SetCalendar(c Calendar)
	// Tick advances time to now, in milliseconds, many times a second. The first Tick means that loading is complete.
	Tick(now int64)
	// Ready returns and clears the pending output; false if there is none.
	Ready() (Ready, bool)
	// Written reports that a write is replicated at offset, or why not. Writes complete in order, except refused ones.
	Written(id uint64, offset int64, code kerr.Code)
	// Fail ends the machine and replies to every waiting request with code. Only Ready is called afterwards.
	Fail(code kerr.Code)
}

// Timed is a Machine that is also ticked at deadlines for which no request waits, such as a session's end.
type Timed interface {
	// Due returns the earliest deadline after a Tick, in milliseconds; math.MaxInt64 if there is none.
	Due() int64
}

// Pausable is a Machine that times clients out. If one process holds the whole cluster and is paused, for example by a
// debugger, the machine's time stands still, so that the clients in that process do not time out. Clients in other
// processes keep running and go by their own clocks, so the pause must count for them (R29).
type Pausable interface {
	// Paused brings the deadlines of those clients forward by the length of a pause.
	Paused(millis int64)
}

// Dated is a Machine that needs to know when its records were written.
type Dated interface {
	// LoadDate is called before the records of each batch are loaded, with the date of the batch.
	LoadDate(millis int64)
}

// Transactional is a Machine that also loads transactional records. They take effect at their commit marker but keep
// their own position: a later non-transactional record stays the newer one. Other machines never see them.
type Transactional interface {
	Machine
	// LoadTxn is Load for a record of a producer's transaction.
	LoadTxn(offset int64, producer int64, key, value []byte) error
	// LoadMarker replays the end of a producer's transaction, in log order.
	LoadMarker(offset int64, producer int64, commit bool)
}

// Token identifies a request whose reply comes later.
type Token uint64

// NoToken stands for no request, in a write that the machine makes of its own accord.
const NoToken Token = 0

// Ready is a machine's output, in order.
type Ready struct {
	Writes  []Write
	Replies []Reply
	// Effects are passed to coordinator.Config.Effect. Those that have not started when the machine ends are dropped:
	// the next machine derives them from its records.
	Effects []any
}

// Write is a set of records that is appended atomically.
type Write struct {
	// ID identifies the write in Machine.Written.
	ID      uint64
	Records []Record
	// Txn, if set, makes the records transactional. Written then means replicated, not committed.
	Txn *Txn
}

// Txn is the transaction of a write.
type Txn struct {
	Producer int64
	Epoch    int16
	// Guard lets the log refuse the write if the transaction has ended since its coordinator confirmed it. It comes
	// from partition.Partition.Guard if this write starts the transaction in the log, and is otherwise 0.
	Guard uint64
}

// Record is a record of an internal topic. A nil value is a tombstone.
type Record struct{ Key, Value []byte }

// Reply is the response to a request.
type Reply struct {
	Token Token
	// Value has the response type of the request.
	Value any
}
