package mq

import (
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/codec"
)

// Record is one record of a topic's partition.
//
// Producing: set Topic, Value, and Key, Headers and Timestamp as wanted. Send encodes the record before it returns and keeps
// no reference to Key, Value and Headers; it does keep the pointer until the record's callback has run, and fills in Partition,
// Offset, LeaderEpoch and, if it was zero, Timestamp before that. Do not change or send the same Record before then.
//
// Consuming: the record, Key, Value and the headers' values are the caller's to keep and to read, for as long as wanted; nothing
// overwrites them. They share memory with the other records of their batch, though: to keep few records for long, clone
// the bytes (bytes.Clone), otherwise whole batches stay in memory. Do not modify the bytes.
type Record struct {
	Topic     string
	Partition int32 // set by Send, unless the partitioner is Manual
	Offset    int64 // set by the broker; -1 if it did not say (AcksNone)
	// LeaderEpoch is the epoch of the leader that appended the record, -1 if unknown.
	LeaderEpoch int32
	// LogAppendTime says of a consumed record that Timestamp is the broker's. Send ignores it.
	LogAppendTime bool
	// Timestamp has millisecond precision. Zero when producing: the time of Send. When consuming it is the
	// producer's time or the broker's, as the topic's message.timestamp.type says.
	Timestamp time.Time
	// Key chooses the partition and is what compaction goes by. Nil is no key, which differs from an empty one.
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

// DecodeBatch returns the records of the record batch that b begins with, for programs that look into a broker's files. The batch is of
// format 2 and decompresses to bytesMax bytes at most; a transaction's marker is a record too. Records have no Topic and Partition, and may
// share memory with b. The checksum is not looked at: beside an error come the records before the damage.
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
