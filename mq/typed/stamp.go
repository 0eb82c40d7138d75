package typed

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/jsonfields"
	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/mq"
)

// Two events of one topic usually share a field, so JSON decodes one as the other. A message therefore has a stamp: a
// header such as "8f3a01c2,Order,coupon", with the checksum of its value, the name of its type, and the fields that the
// value may omit. The checksum voids the stamp of a message that was sent on with another value.
//
// A handler takes a type with its own type's name, which may be another release of it. It takes a type of another name
// if that has all the fields that the handler needs, so a view of a few fields works.

const stampHeader = "go.type"

// shape is what stamps need to know of a type.
type shape struct {
	name   string   // without its package; empty unless the type is a named struct
	stamp  string   // what follows the checksum; empty if the type's messages get no stamp
	needed []string // the fields that a type of another name must have
}

// shapes caches a *shape for each reflect.Type.
var shapes sync.Map

// qualifiers matches the packages in a generic type's name, and the numbers of local types.
var qualifiers = lazy.Regexp{Expr: `[^\[\]*,]*\.|·\d+`}

func shapeOf(t reflect.Type) *shape {
	if s, ok := shapes.Load(t); ok {
		return s.(*shape)
	}
	s := newShape(jsonfields.Pointee(t))
	shapes.Store(t, s)
	return s
}

func newShape(t reflect.Type) *shape {
	if t.Kind() != reflect.Struct {
		return new(shape)
	}

	s := &shape{name: strings.ReplaceAll(qualifiers.Get().ReplaceAllString(t.Name(), ""), ",", " ")}
	stamp := []string{s.name}
	fields, _ := jsonfields.Of(t)
	for _, field := range fields {
		if field.Omissible {
			stamp = append(stamp, field.Name)
		}
		// A type that decodes itself may read any names. JSON leaves out a name that two embedded structs have.
		if !field.OmitZero && !decodesItself(t) && hasField(t, field.Name) {
			s.needed = append(s.needed, field.Name)
		}
	}
	if s.name != "" {
		s.stamp = strings.Join(stamp, ",")
	}
	return s
}

// stampPrefix returns how the stamp of a value begins.
func stampPrefix(data []byte) []byte { return fmt.Appendf(nil, "%08x,", crc32.ChecksumIEEE(data)) }

// stamp returns the headers of a message whose value is data, the encoding of v.
func (a Adapter[T]) stamp(v T, data []byte) []mq.Header {
	t := reflect.TypeOf(v) // the dynamic type, if T is an interface
	if a.Codec != nil || t == nil || shapeOf(t).stamp == "" {
		return nil
	}
	return []mq.Header{{Key: stampHeader, Value: append(stampPrefix(data), shapeOf(t).stamp...)}}
}

// findStamp returns the type's name and the omissible fields from the stamp that belongs to data.
func findStamp(headers []mq.Header, data []byte) (name, omissible string, found bool) {
	for _, h := range headers {
		if h.Key != stampHeader {
			continue
		}
		if stamp, belongs := bytes.CutPrefix(h.Value, stampPrefix(data)); belongs {
			name, omissible, _ = strings.Cut(string(stamp), ",")
			return name, omissible, true
		}
	}
	return "", "", false
}

// checkStamp returns an error if data was sent as a type of another name, which lacks a field that T needs.
func (a Adapter[T]) checkStamp(headers []mq.Header, data []byte) error {
	if a.Codec != nil {
		return nil
	}
	own := shapeOf(reflect.TypeFor[T]())
	name, omissible, found := findStamp(headers, data)
	if !found || name == own.name || len(own.needed) == 0 {
		return nil
	}

	var object map[string]json.RawMessage
	if err := json.Unmarshal(data, &object); err != nil {
		return fmt.Errorf("cannot decode %v: %w", reflect.TypeFor[T](), err)
	}
	missing := slices.Clone(own.needed)
	noteSent := func(field string) { // JSON matches names in any case
		missing = slices.DeleteFunc(missing, func(needed string) bool { return strings.EqualFold(needed, field) })
	}
	for field := range object {
		noteSent(field)
	}
	for field := range strings.SplitSeq(omissible, ",") {
		noteSent(field)
	}

	if len(missing) == 0 {
		return nil
	}
	return fmt.Errorf("cannot decode %v: the event's type is %.100q, which has no field %s; "+
		"give each type its own handler, or tag that field omitzero if the handler is meant for both", reflect.TypeFor[T](), name, missing[0])
}
