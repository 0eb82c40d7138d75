package configkeys

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"time"
)

// A Key may name a field of a configuration struct. This file copies values between that field and the key's text.
//
// The functions here find fields by name, so that one table serves both mq.Config and brokercfg.Config, whose packages
// import this one. config points to the struct that declares the field, not to one that embeds it.

// forever replaces the huge numbers with which files say "never". Adding it to a time does not overflow.
const forever = 100 * 365 * 24 * time.Hour

// fieldIndexes maps the reflect.Type of a struct to a map[string]int with the index of each field by name.
var fieldIndexes sync.Map

func (k *Key) field(config any) reflect.Value {
	v := reflect.ValueOf(config).Elem()
	index, declared := indexesOf(v.Type())[k.Field]
	if !declared {
		return reflect.Value{}
	}
	return v.Field(index)
}

func indexesOf(config reflect.Type) map[string]int {
	if indexes, ok := fieldIndexes.Load(config); ok {
		return indexes.(map[string]int)
	}
	indexes := map[string]int{}
	for i := range config.NumField() {
		indexes[config.Field(i).Name] = i
	}
	fieldIndexes.Store(config, indexes)
	return indexes
}

// unit returns the unit of a duration key, which is the last part of its name.
func (k *Key) unit() time.Duration {
	switch k.Name[strings.LastIndexByte(k.Name, '.')+1:] {
	case "hours":
		return time.Hour
	case "minutes":
		return time.Minute
	case "seconds":
		return time.Second
	}
	return time.Millisecond
}

// Duration converts n from the key's unit. It clamps the result between -1 unit and forever.
func (k *Key) Duration(n int64) time.Duration {
	return time.Duration(min(max(n, -1), int64(forever/k.unit()))) * k.unit()
}

// Value returns the key's field of the struct that config points to, formatted as in a file.
func (k *Key) Value(config any) string {
	switch f := k.field(config); {
	case f.Kind() == reflect.String:
		return f.String()
	case f.Kind() == reflect.Bool:
		return strconv.FormatBool(f.Bool())
	case f.Type() == reflect.TypeFor[time.Duration]():
		return strconv.FormatInt(f.Int()/int64(k.unit()), 10)
	default:
		return strconv.FormatInt(f.Int(), 10)
	}
}

// Set stores a value that Parse has returned in the key's field of the struct that config points to.
func (k *Key) Set(config any, value string) {
	switch f := k.field(config); {
	case f.Kind() == reflect.String:
		f.SetString(value)
	case f.Kind() == reflect.Bool:
		f.SetBool(value == "true")
	case f.Type() == reflect.TypeFor[time.Duration]():
		f.SetInt(int64(k.Duration(number(value))))
	default:
		f.SetInt(number(value))
	}
}

// SetDefault stores OwnDefault in the key's field of the struct that config points to, if that field is zero.
func (k *Key) SetDefault(config any) {
	if k.field(config).IsZero() {
		k.Set(config, k.OwnDefault())
	}
}

// CopyFields copies the fields of the keys that mq.Config has a field for, between the structs that to and from point
// to.
func CopyFields(to, from any) {
	for i := range fieldKeys {
		fieldKeys[i].field(to).Set(fieldKeys[i].field(from))
	}
}

// setFromFile is like Set for a field of mq.Config, but takes a number in the meaning that it has to Apache Kafka.
func (k *Key) setFromFile(config any, value string) error {
	if f := k.field(config); f.CanInt() {
		n, err := k.toFieldValue(number(value))
		if err != nil {
			return err
		}
		if f.OverflowInt(n) {
			return fmt.Errorf("%d is too large", n)
		}
		value = strconv.FormatInt(n, 10)
	}
	k.Set(config, value)
	return nil
}

// toFieldValue translates a number from a file to the value of a field. The two differ where Kafka's value means "none"
// or "unlimited", because a zero field means the default.
func (k *Key) toFieldValue(n int64) (int64, error) {
	switch {
	case k.Name == "max.connection.creation.rate" && n == math.MaxInt32: // Kafka's default: unlimited
		return 0, nil
	case n > 0, k.Name == "broker.id":
		return n, nil
	case k.Name == "queued.max.request.bytes": // unlimited in Kafka; the field's default only slows clients down
		return 0, nil
	case k.Name == "connections.max.idle.ms" && n < 0:
		return forever.Milliseconds(), nil
	case strings.HasPrefix(k.Name, "log.retention.") && n < 0: // unlimited
		return -1, nil
	case k.Name == "log.scrub.bytes.per.second": // no scrubbing
		return -1, nil
	case n < 0:
		return 0, fmt.Errorf("%d is negative", n)
	}
	return k.fieldValueOfZero()
}

// fieldValueOfZero translates a file's 0. A field can hold it only if the field's default is 0 too.
func (k *Key) fieldValueOfZero() (int64, error) {
	if k.Name == "log.retention.ms" {
		return 0, errors.New("is 0, with which every topic would lose its records: -1 keeps them for ever")
	}
	defaultsToZero := k.Name == "group.initial.rebalance.delay.ms" || k.Default == "0"
	if defaultsToZero {
		return 0, nil
	}
	return 1, nil // the closest value that does not mean the default
}
