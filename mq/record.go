package mq

import (
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/codec"
)

// Record is one record of a topic's partition.
//
// To produce, set Topic and Value, and optionally Key, Headers and Timestamp. Send encodes the record before it returns
// and keeps no reference to Key, Value and Headers. It keeps the pointer until the record's callback has run, and
// before that fills in Partition, Offset, LeaderEpoch and a zero Timestamp. Do not change or resend the Record until
// then.
//
// A consumed record and its bytes stay valid for as long as the caller keeps them, but must not be modified. They share
// memory with their whole batch, so use bytes.Clone to keep a few records for long.
type Record struct {
	Topic     string
	Partition int32 // set by Send, except with ManualPartitioner
	Offset    int64 // set by the broker; -1 if it did not say (AcksNone)
	// LeaderEpoch is the epoch of the leader that appended the record, -1 if unknown.
	LeaderEpoch int32
	// LogAppendTime reports that a consumed record's Timestamp is the broker's. Send ignores it.
	LogAppendTime bool
	// Timestamp has millisecond precision. Zero when producing: the time of Send. When consuming it is the
	// producer's time or the broker's, as the topic's message.timestamp.type says.
	Timestamp time.Time
	// Key selects the partition, and identifies the record for compaction. Nil is no key, which differs from an empty
	// one.
	Key []byte
	// Value is the payload. Nil is no value: a tombstone on a compacted topic.
	Value   []byte
	Headers []Header
}

// Header is a key and a value that travel with a record. Keys may repeat; order is kept.
type Header struct {
	Key   string
	Value []byte
}

// Header returns the value of the last header with the given key, and whether there is one.
func (r *Record) Header(key string) ([]byte, bool) {
	for i := len(r.Headers) - 1; i >= 0; i-- {
		if r.Headers[i].Key == key {
			return r.Headers[i].Value, true
		}
	}
	return nil, false
}

// DecodeBatch returns the records of the record batch at the start of b, for programs that inspect a broker's files.
// The batch must have format 2 and decompress to at most bytesMax bytes. A transaction marker counts as a record. The
// records have no Topic and Partition, and may share memory with b. DecodeBatch does not verify the checksum; with an
// error it returns the records before the damage.
func DecodeBatch(b []byte, bytesMax int) (records []Record, _ error) {
	h, b, _, err := batch.Cut(b)
	if err != nil {
		return nil, err
	}
	section := batch.Section(b)
	if h.Codec() != batch.None {
		if section, err = codec.Decompress(nil, section, h.Codec(), bytesMax); err != nil {
			return nil, err
		}
	}
	r := batch.NewReader(h, section)
	for r.Next() {
		in := r.Record()
		if h.IsLogAppendTime() {
			in.Timestamp = h.MaxTimestamp
		}
		rec := decodedRecord(in)
		rec.LeaderEpoch, rec.LogAppendTime = h.LeaderEpoch, h.IsLogAppendTime()
		records = append(records, rec)
	}
	return records, r.Err()
}

// decodedRecord returns a record that shares its bytes with the batch.
func decodedRecord(in batch.Record) Record {
	r := Record{Offset: in.Offset, Timestamp: time.UnixMilli(in.Timestamp), Key: in.Key, Value: in.Value}
	for k, v, rest, ok := in.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		r.Headers = append(r.Headers, Header{string(k), v})
	}
	return r
}
