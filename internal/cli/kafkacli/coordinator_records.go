package kafkacli

import (
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
)

// This file decodes the records of __consumer_offsets and __transaction_state, for console-consumer and dump-log. Each
// decoder lists the fields in wire order, and returns a jsonObject: alternating JSON names and values.
//
// wireReader.number(n) reads an integer of n bytes, and wireReader.tags reads a structure's tagged fields, by tag.

// recordType reads one type of the records that coordinators keep their state in.
type recordType struct {
	key           func(r *wireReader) jsonObject
	value         func(r *wireReader, version int64) jsonObject
	flexibleSince int64 // the first version of the value with flexible encoding
}

// recordTypes maps the number at the start of a record's key to its type.
type recordTypes map[int64]recordType

var (
	commitRecord       = recordType{key: commitKey, value: commitValue, flexibleSince: 4}
	classicGroupRecord = recordType{key: classicGroupKey, value: classicGroupValue, flexibleSince: 4}
	transactionRecord  = recordType{key: transactionKey, value: transactionValue, flexibleSince: 1}

	commitRecords      = recordTypes{0: commitRecord, 1: commitRecord}
	groupRecords       = recordTypes{0: commitRecord, 1: commitRecord, 2: classicGroupRecord}
	transactionRecords = recordTypes{0: transactionRecord}
)

func commitKey(r *wireReader) jsonObject {
	return jsonObject{"group", r.text(), "topic", r.text(), "partition", r.number(4)}
}

func classicGroupKey(r *wireReader) jsonObject { return jsonObject{"group", r.text()} }

func transactionKey(r *wireReader) jsonObject { return jsonObject{"transactionalId", r.text()} }

func commitValue(r *wireReader, version int64) jsonObject {
	o := jsonObject{"offset", r.number(8)}
	if version >= 3 {
		o = append(o, "leaderEpoch", r.number(4))
	}
	o = append(o, "metadata", r.text(), "commitTimestamp", r.number(8))
	if version == 1 {
		o = append(o, "expireTimestamp", r.number(8))
	}
	if id := r.tags()[0]; len(id) == 16 {
		o = append(o, "topicId", uuidText([16]byte(id)))
	}
	return o
}

func classicGroupValue(r *wireReader, version int64) jsonObject {
	o := jsonObject{"protocolType", r.text(), "generation", r.number(4), "protocol", r.text(), "leader", r.text()}
	if version >= 2 {
		o = append(o, "currentStateTimestamp", r.number(8))
	}
	return append(o, "members", r.array(func() any {
		defer r.tags() // skips the tagged fields at the member's end
		m := jsonObject{"memberId", r.text()}
		if version >= 3 {
			m = append(m, "groupInstanceId", r.text())
		}
		m = append(m, "clientId", r.text(), "clientHost", r.text())
		if version >= 1 {
			m = append(m, "rebalanceTimeout", r.number(4))
		}
		return append(m, "sessionTimeout", r.number(4), "subscription", r.bytes(), "assignment", r.bytes())
	}))
}

func transactionValue(r *wireReader, _ int64) jsonObject {
	id := jsonObject{"producerId", r.number(8)}
	epoch := jsonObject{"producerEpoch", r.number(2)}
	rest := jsonObject{"transactionTimeoutMs", r.number(4), "transactionStatus", r.number(1), "transactionPartitions", r.array(func() any {
		defer r.tags()
		return jsonObject{"topic", r.text(), "partitionIds", r.array(func() any { return r.number(4) })}
	}), "transactionLastUpdateTimestampMs", r.number(8), "transactionStartTimestampMs", r.number(8)}

	// Tagged fields come last on the wire, but Kafka prints them among the others, in the order of its schema.
	tags := r.tags()
	tagged := func(name string, tag, size int64) jsonObject {
		if tags[tag] == nil {
			return nil
		}
		return jsonObject{name, newWireReader(tags[tag]).number(size)}
	}
	return slices.Concat(id, tagged("previousProducerId", 0, 8), tagged("nextProducerId", 1, 8), epoch, tagged("nextProducerEpoch", 3, 2), rest, tagged("clientTransactionVersion", 2, 2))
}

// stateRecord is a decoded coordinator record. Its key is nil for an unknown type, and its value is nil for a
// tombstone.
type stateRecord struct {
	kind, version int64
	key, value    jsonObject
}

func (types recordTypes) read(r *mq.Record) (s stateRecord, _ error) {
	key := newWireReader(r.Key)
	value := newWireReader(r.Value)
	s.kind = key.number(2)
	if t, ok := types[s.kind]; ok {
		s.key = t.key(key)
		if r.Value != nil {
			s.version = value.number(2)
			value.flexible = s.version >= t.flexibleSince
			s.value = t.value(value, s.version)
		}
	}
	if key.Err() != nil || value.Err() != nil {
		return stateRecord{}, errors.New("the record is not one of a coordinator, or is cut short")
	}
	return s, nil
}

// stateFormatter prints records as JSON. Like Kafka's script, it prints no separator between them.
func stateFormatter(c *call, types recordTypes) formatter {
	return func(dst []byte, r *mq.Record) ([]byte, error) {
		s, err := types.read(r)
		if s.key == nil {
			return dst, err
		}
		if c.outputRelease >= kafka4 {
			s.nameStatus()
		}
		var value any
		if s.value != nil {
			value = jsonObject{"version", s.version, "data", s.value}
		}
		return append(dst, jsonOf(jsonObject{"key", jsonObject{ifReleaseAtLeast(c, kafka4, "type", "version"), s.kind, "data", s.key}, "value", value})...), nil
	}
}

// commitLine prints an offset commit as Kafka's formatter did before release 4.
func commitLine(dst []byte, r *mq.Record) ([]byte, error) {
	s, err := commitRecords.read(r)
	if s.key == nil {
		return dst, err
	}
	dst = append(dst, sprintf("[%v,%v,%v]::", s.key.get("group"), s.key.get("topic"), s.key.get("partition"))...)
	if s.value == nil {
		return append(dst, "NULL\n"...), nil
	}

	optional := func(name, some, none string) string {
		if n, ok := s.value.get(name).(int64); ok && n >= 0 {
			return fmt.Sprintf(some, n)
		}
		return none
	}
	return fmt.Appendf(dst, "OffsetAndMetadata(offset=%v, leaderEpoch=%s, metadata=%v, commitTimestamp=%v, expireTimestamp=%s)\n", s.value.get("offset"),
		optional("leaderEpoch", "Optional[%d]", "Optional.empty"), sprintf("%v", s.value.get("metadata")), s.value.get("commitTimestamp"), optional("expireTimestamp", "Some(%d)", "None")), nil
}

var transactionStates = []string{"Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort", "Dead", "PrepareEpochFence"}

// nameStatus replaces the number of a transaction's status with its name.
func (s stateRecord) nameStatus() {
	if n, ok := s.value.get("transactionStatus").(int64); ok && n >= 0 && int(n) < len(transactionStates) {
		s.value[slices.Index(s.value, "transactionStatus")+1] = transactionStates[n]
	}
}

// dumpState is the formatter of dump-log.
func dumpState(types recordTypes) formatter {
	return func(dst []byte, r *mq.Record) ([]byte, error) {
		s, err := types.read(r)
		switch {
		case err != nil:
			return fmt.Appendf(dst, " key: Error at offset %d, skipping. %v", r.Offset, err), nil
		case s.key == nil:
			return fmt.Appendf(dst, " key: Unknown record type %d at offset %d, skipping.", s.kind, r.Offset), nil
		}
		s.nameStatus()
		value := []byte("<DELETE>")
		if s.value != nil {
			value = jsonOf(jsonObject{"version", fmt.Sprint(s.version), "data", s.value})
		}
		return fmt.Appendf(dst, " key: %s payload: %s", jsonOf(jsonObject{"type", fmt.Sprint(s.kind), "data", s.key}), value), nil
	}
}
