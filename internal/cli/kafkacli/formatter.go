package kafkacli

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

// This file prints records for the console consumers. It imitates the Java formatter and deserializer classes that the
// flags of Kafka's scripts can name.

// formatter appends the text of a record, or of one of its columns.
type formatter func(dst []byte, r *mq.Record) ([]byte, error)

// noDelivery is the column print.delivery of a record that no share group has delivered.
func noDelivery(dst []byte, _ *mq.Record) ([]byte, error) {
	return append(dst, "Delivery:NOT_PRESENT"...), nil
}

// newFormatter returns the formatter that the flags ask for. delivery formats the column that print.delivery enables.
func newFormatter(c *call, delivery formatter) (formatter, error) {
	s, err := c.readSettings("formatter-config", "formatter-property")
	if err != nil {
		return nil, err
	}

	for _, part := range []string{"key", "value"} {
		if name := part + "-deserializer"; c.hasFlag(name) {
			s.set(part+".deserializer", c.flagText(name), c.flagAsTyped(name))
		}
	}

	switch className(c.flagText("formatter")) {
	case "", "DefaultMessageFormatter", "LoggingMessageFormatter":
		format := defaultFormatter(s, delivery)
		return format, s.err
	case "OffsetsMessageFormatter":
		if strings.HasPrefix(c.flagText("formatter"), "kafka.") { // the older class of this name, which prints no JSON
			return commitLine, nil
		}
		return stateFormatter(c, commitRecords), nil
	case "GroupMetadataMessageFormatter":
		const groupKeyVersion = 2 // begins the key of a group's record in __consumer_offsets
		return stateFormatter(c, recordTypes{groupKeyVersion: classicGroupRecord}), nil
	case "TransactionLogMessageFormatter":
		return stateFormatter(c, transactionRecords), nil
	case "NoOpMessageFormatter":
		return func(dst []byte, _ *mq.Record) ([]byte, error) { return dst, nil }, nil
	}
	return nil, usagef("--formatter %s %s", c.flagText("formatter"), unsupportedJavaClass)
}

func timestampType(logAppendTime bool) string {
	if logAppendTime {
		return "LogAppendTime"
	}
	return "CreateTime"
}

// defaultFormatter prints the columns that the properties print.* enable; by default only the value. It records an
// invalid property in s.err.
func defaultFormatter(s *settings, delivery formatter) formatter {
	number := func(dst []byte, label string, n int64) ([]byte, error) {
		return strconv.AppendInt(append(append(dst, label...), ':'), n, 10), nil
	}
	key := newDeserializer(s, "key.deserializer")
	value := newDeserializer(s, "value.deserializer")
	var columns []formatter
	column := func(name string, f formatter) {
		if s.boolean("print."+name, name == "value") {
			columns = append(columns, f)
		}
	}

	column("timestamp", func(dst []byte, r *mq.Record) ([]byte, error) {
		return number(dst, timestampType(r.LogAppendTime), r.Timestamp.UnixMilli())
	})
	column("partition", func(dst []byte, r *mq.Record) ([]byte, error) { return number(dst, "Partition", int64(r.Partition)) })
	column("offset", func(dst []byte, r *mq.Record) ([]byte, error) { return number(dst, "Offset", r.Offset) })
	column("delivery", delivery)
	// The scripts have this column, and never a value for it.
	column("epoch", func(dst []byte, _ *mq.Record) ([]byte, error) { return append(dst, "Epoch:NOT_PRESENT"...), nil })
	column("headers", headersFormatter(s))
	column("key", func(dst []byte, r *mq.Record) ([]byte, error) { return key(dst, r.Key) })
	column("value", func(dst []byte, r *mq.Record) ([]byte, error) { return value(dst, r.Value) })

	between := s.untrimmed("key.separator", "\t")
	after := s.untrimmed("line.separator", "\n")
	return func(dst []byte, r *mq.Record) (_ []byte, err error) {
		for i, f := range columns {
			if dst, err = f(dst, r); err != nil {
				return nil, err
			}
			if i < len(columns)-1 {
				dst = append(dst, between...)
			} else {
				dst = append(dst, after...)
			}
		}
		return dst, nil
	}
}

func headersFormatter(s *settings) formatter {
	value := newDeserializer(s, "headers.deserializer")
	between := s.untrimmed("headers.separator", ",")
	return func(dst []byte, r *mq.Record) (_ []byte, err error) {
		if len(r.Headers) == 0 {
			return append(dst, "NO_HEADERS"...), nil
		}
		for _, h := range r.Headers {
			if dst, err = value(append(append(dst, h.Key...), ':'), h.Value); err != nil {
				return nil, err
			}
			dst = append(dst, between...)
		}
		return dst[:len(dst)-len(between)], nil
	}
}

// deserializer appends bytes as text.
type deserializer func(dst, b []byte) ([]byte, error)

func asIs(dst, b []byte) ([]byte, error) { return append(dst, b...), nil }

// fixed returns the deserializer of a number of size bytes.
func fixed(size int, text func(dst []byte, bits uint64) []byte) deserializer {
	return func(dst, b []byte) ([]byte, error) {
		if len(b) != size {
			return nil, fmt.Errorf("the deserializer takes %d bytes, and there are %d", size, len(b))
		}
		var wide [8]byte
		copy(wide[8-size:], b)
		return text(dst, binary.BigEndian.Uint64(wide[:])), nil
	}
}

var deserializers = map[string]deserializer{
	"StringDeserializer":    asIs,
	"UUIDDeserializer":      asIs,
	"ByteArrayDeserializer": asIs,
	"BooleanDeserializer":   fixed(1, func(dst []byte, n uint64) []byte { return strconv.AppendBool(dst, n != 0) }),
	"ShortDeserializer":     fixed(2, func(dst []byte, n uint64) []byte { return strconv.AppendInt(dst, int64(int16(n)), 10) }),
	"IntegerDeserializer":   fixed(4, func(dst []byte, n uint64) []byte { return strconv.AppendInt(dst, int64(int32(n)), 10) }),
	"LongDeserializer":      fixed(8, func(dst []byte, n uint64) []byte { return strconv.AppendInt(dst, int64(n), 10) }),
	"FloatDeserializer": fixed(4, func(dst []byte, n uint64) []byte {
		return append(dst, javaFloat(float64(math.Float32frombits(uint32(n))), 32)...)
	}),
	"DoubleDeserializer": fixed(8, func(dst []byte, n uint64) []byte { return append(dst, javaFloat(math.Float64frombits(n), 64)...) }),
	"BytesDeserializer": func(dst, b []byte) ([]byte, error) {
		for _, x := range b {
			if x >= ' ' && x <= '~' && x != '\\' {
				dst = append(dst, x)
			} else {
				dst = fmt.Appendf(dst, `\x%02X`, x)
			}
		}
		return dst, nil
	},
}

// newDeserializer returns the deserializer whose Java class the property key names. For an unknown class it sets s.err,
// and the result must not be called.
func newDeserializer(s *settings, key string) deserializer {
	d := deserializers[cmp.Or(className(s.text(key, "")), "StringDeserializer")]
	if d == nil {
		s.refuse(key, unsupportedJavaClass)
	}
	null := s.untrimmed("null.literal", "null")
	return func(dst, b []byte) ([]byte, error) {
		if b == nil {
			return append(dst, null...), nil
		}
		return d(dst, b)
	}
}
