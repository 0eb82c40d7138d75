// Package fsm is what package coordinator asks of the state machines that it carries: values in, values out.
package fsm

import "github.com/vivarium-go/vivarium/mq/internal/kerr"

// Machine is a coordinator's state for one partition of an internal topic, while one broker leads that. It does no I/O, reads no clock and
// starts no goroutine; it is called by one goroutine at a time, and whatever it wants done comes out of Ready. Its own methods take requests.
//
// What it holds is what its partition's records say: a change counts once its record is replicated, which Written reports.
type Machine interface {
	// Load takes one record of the partition, oldest first, before anything else is called. It keeps neither key nor value. A record that it
	// returns an error for is passed over.
	Load(offset int64, key, value []byte) error
	// Tick moves time to now, in milliseconds, many times a second. The first Tick says that everything has been loaded.
	Tick(now int64)
	// Ready returns what is to be done and forgets it; false if there is nothing.
	Ready() (Ready, bool)
	// Written reports that a write's records are replicated, from offset on, or why they are not. Writes complete in their order, but for those
	// that are refused.
	Written(id uint64, offset int64, code kerr.Code)
	// Fail ends the machine: every request that waits for a reply gets one that says code. Nothing but Ready is called afterwards.
	Fail(code kerr.Code)
}

// Timed is a Machine with deadlines that no request waits for, such as the end of a member's session. It is ticked at those, too.
type Timed interface {
	// Due returns the earliest of them after a Tick, in milliseconds; math.MaxInt64 if there is none.
	Due() int64
}

// Transactional is a Machine whose partition has records of transactions too. They count from the marker that commits them, at the place where
// they are themselves: a record behind them that is none of a transaction stays the newer one. Other machines are not shown them.
type Transactional interface {
	Machine
	// LoadTxn is Load for a record of a producer's transaction.
	LoadTxn(offset int64, producer int64, key, value []byte) error
	// LoadMarker takes the end of a producer's transaction, in order with the records.
	LoadMarker(offset int64, producer int64, commit bool)
}

// Token names a request whose reply comes later. It is never 0.
type Token uint64

// Ready is what a machine wants done, in order.
type Ready struct {
	Writes  []Write
	Replies []Reply
	// Effects are what else is to be done outside, in values that the machine and coordinator.Config.Effect have agreed on. Those that have not
	// begun when the machine ends are dropped: the next one takes them from its records.
	Effects []any
}

// Write is some records that reach the partition together or not at all.
type Write struct {
	// ID is the machine's name for it.
	ID      uint64
	Records []Record
	// Txn, if set, makes them part of a transaction. Written says then that they are replicated, not that they count.
	Txn *Txn
}

// Txn is the transaction of a write.
type Txn struct {
	Producer int64
	Epoch    int16
	// Guard is what the log has given for a transaction that begins there with this write, 0 if it is under way (partition.Partition.Guard).
	Guard uint64
}

// Record is a record of an internal topic. A nil value is a tombstone.
type Record struct{ Key, Value []byte }

// Reply answers a request.
type Reply struct {
	Token Token
	// Value is of the type that the request's answer has.
	Value any
}
