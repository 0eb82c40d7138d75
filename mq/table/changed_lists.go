package table

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// If the program's function has changed, moved or removed items of a list, nothing tells which stored item has become
// which new one. Unknown fields then cannot be kept. A rounded number can, since its value identifies it.

var (
	errFieldsDisplaced = errors.New("if a newer release has stored that field, redrive the input once that release runs; " +
		"to clear an old field, add it to the type again, tagged omitzero, and set it to zero in your function")
	errNumbersAlike = errors.New("decoding has rounded two of its numbers to the same float; give them the type int64 or json.Number")
)

// keepInChangedList is keepLosses for such a list.
func keepInChangedList(t reflect.Type, e encodings) (json.RawMessage, error) {
	lost := listLosses{numbers: map[decodedNumber]json.RawMessage{}}
	lost.find(t, e.stored, e.before)
	switch {
	case len(lost.fields) > 0:
		return nil, fmt.Errorf("the list has changed, so its items would lose the field %.100q, which this release's type lacks: %w",
			slices.Min(lost.fields), errFieldsDisplaced)
	case !lost.hasRounded:
		return nil, nil
	}
	return lost.restore(t, e.after)
}

// decodedNumber is a number as a float or an any encodes it.
type decodedNumber struct {
	kind reflect.Kind
	text string
}

// listLosses are what decoding has taken from the items of a list, at any depth.
type listLosses struct {
	fields     []string                          // the names that the type lacks
	numbers    map[decodedNumber]json.RawMessage // the stored number for each decoded one, or nil if there are several
	hasRounded bool
}

// find adds what stored loses when it is decoded as the type t.
func (l *listLosses) find(t reflect.Type, stored, before json.RawMessage) {
	t = decodedType(t, stored)
	switch t.Kind() {
	case reflect.Slice, reflect.Array:
		storedItems, beforeItems := decodeAs[list](stored), decodeAs[list](before)
		for i, item := range storedItems {
			var decoded json.RawMessage // stays nil if the array is omitted, or the type has shortened the list
			if i < len(beforeItems) {
				decoded = beforeItems[i]
			}
			l.find(t.Elem(), item, decoded)
		}
	case reflect.Struct, reflect.Map:
		storedMembers, beforeMembers := decodeAs[object](stored), decodeAs[object](before)
		for key, value := range storedMembers {
			name, memberType, _ := memberOf(t, key, storedMembers, beforeMembers)
			if memberType == nil {
				l.fields = append(l.fields, key)
				continue
			}
			l.find(memberType, value, beforeMembers[name])
		}
	default:
		l.noteNumber(t, stored, before)
	}
}

func (l *listLosses) noteNumber(t reflect.Type, stored, before json.RawMessage) {
	if before.Kind() != jsontext.KindNumber {
		return
	}
	if isRounded(t, stored, before) {
		l.hasRounded = true
	} else {
		stored = before
	}
	number := decodedNumber{t.Kind(), string(before)}
	if other, ok := l.numbers[number]; ok && !bytes.Equal(other, stored) {
		stored = nil
	}
	l.numbers[number] = stored
}

// restore returns data, which is a value of the type t, with the stored number in the place of each rounded one.
func (l *listLosses) restore(t reflect.Type, data json.RawMessage) (_ json.RawMessage, err error) {
	t = decodedType(t, data)
	isList := t.Kind() == reflect.Slice || t.Kind() == reflect.Array
	isObject := t.Kind() == reflect.Struct || t.Kind() == reflect.Map
	switch {
	case isList && data.Kind() == jsontext.KindBeginArray:
		items := decodeAs[list](data)
		for i := range items {
			if items[i], err = l.restore(t.Elem(), items[i]); err != nil {
				return nil, err
			}
		}
		return json.Marshal(items)
	case isObject && data.Kind() == jsontext.KindBeginObject:
		members := decodeAs[object](data)
		for key, value := range members {
			_, memberType, _ := memberOf(t, key, members, members)
			if members[key], err = l.restore(memberType, value); err != nil {
				return nil, err
			}
		}
		return json.Marshal(members)
	}

	stored, ok := l.numbers[decodedNumber{t.Kind(), string(data)}]
	isFraction := bytes.ContainsRune(data, '.') && !bytes.Contains(data, []byte("e+"))
	switch {
	case stored != nil:
		return stored, nil
	case ok && !isFraction: // two fractions that differ only beyond a float's digits count as equal
		return nil, fmt.Errorf("the list has changed: %w", errNumbersAlike)
	}
	return data, nil
}
