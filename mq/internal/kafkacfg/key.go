package kafkacfg

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// The types of values.
const (
	boolean  = kmsg.ConfigTypeBoolean
	text     = kmsg.ConfigTypeString
	int16s   = kmsg.ConfigTypeShort
	int32s   = kmsg.ConfigTypeInt
	int64s   = kmsg.ConfigTypeLong
	fraction = kmsg.ConfigTypeDouble
	list     = kmsg.ConfigTypeList
	class    = kmsg.ConfigTypeClass
	password = kmsg.ConfigTypePassword
)

// Use says what becomes of a key.
type Use int

// There is a table for each use, which explains it.
const (
	InField Use = iota
	InFile
	InProperties
	Refused
	Stored
)

// Key describes a key of server.properties.
type Key struct {
	Name    string
	Type    kmsg.ConfigType
	Default string // Apache Kafka's; empty: none
	Use     Use
	Field   string // of mq.Config and broker.Config

	least   string // the least number; empty: any
	most    string // likewise
	safer   bool   // the field's own default holds for a file too, since Kafka's risks acknowledged records
	refusal string // of any value but the default
	builtIn string // classes of Apache's that are not refused, since the broker does what they do

	among []string // what a list may have; nil: anything
}

// Keys are all keys, sorted by name. Callers do not change them.
var Keys = allKeys()

func allKeys() (all []Key) {
	for use, keys := range [][]Key{InField: fieldKeys, InFile: fileKeys, InProperties: propertyKeys, Refused: refusedKeys, Stored: storedKeys} {
		for _, k := range keys {
			k.Use = Use(use)
			all = append(all, k)
		}
	}
	slices.SortFunc(all, func(a, b Key) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// Find returns the key of a name, or nil.
func Find(name string) *Key {
	i, ok := slices.BinarySearchFunc(Keys, name, func(k Key, name string) int { return strings.Compare(k.Name, name) })
	if !ok {
		return nil
	}
	return &Keys[i]
}

// Secret reports whether the key's value must not be shown.
func (k *Key) Secret() bool { return k.Type == password }

// Parse returns a value in its usual spelling, or what is wrong with it.
func (k *Key) Parse(value string) (string, error) {
	value = strings.TrimSpace(value)
	switch k.Type {
	case int16s, int32s, int64s:
		least, most := k.bounds()
		n, err := strconv.ParseInt(value, 10, 64)
		switch {
		case errors.Is(err, strconv.ErrSyntax):
			return "", fmt.Errorf("%.60q is not a whole number", value)
		case err != nil || n < least || n > most:
			return "", fmt.Errorf("%.60s is not between %d and %d", value, least, most)
		}
		value = strconv.FormatInt(n, 10)
	case fraction:
		if x, err := strconv.ParseFloat(value, 64); err != nil || math.IsNaN(x) {
			return "", fmt.Errorf("%.60q is not a number such as 0.5", value)
		}
	case list:
		for element := range strings.SplitSeq(strings.ToLower(value), ",") {
			if k.among != nil && !slices.Contains(k.among, strings.TrimSpace(element)) {
				return "", fmt.Errorf("%.60q is none of %s", element, strings.Join(k.among, ", "))
			}
		}
	case boolean:
		if value = strings.ToLower(value); value != "true" && value != "false" {
			return "", fmt.Errorf("%.60q is neither true nor false", value)
		}
	}
	if k.refusal != "" && value != k.Default && !slices.Contains(strings.Fields(k.builtIn), apacheClass(value)) {
		return "", errors.New(k.refusal)
	}
	return value, nil
}

// bounds are those of a whole number.
func (k *Key) bounds() (least, most int64) {
	switch k.Type {
	case int16s:
		most = math.MaxInt16
	case int32s:
		most = math.MaxInt32
	default:
		most = math.MaxInt64
	}
	if k.most != "" {
		most = number(k.most)
	}
	if k.least == "" {
		return -most - 1, most
	}
	return number(k.least), most
}

// number is a whole number that has been checked; 0 if the text is empty.
func number(value string) int64 {
	n, _ := strconv.ParseInt(value, 10, 64)
	return n
}

// split returns the elements of a list, without blanks and empty ones.
func split(value, separator string) (all []string) {
	for v := range strings.SplitSeq(value, separator) {
		if v = strings.TrimSpace(v); v != "" {
			all = append(all, v)
		}
	}
	return all
}
