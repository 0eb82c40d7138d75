package mq

import (
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/codec"
)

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
