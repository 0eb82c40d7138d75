package wire

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// ErrTooLong means that a field does not fit its length prefix. kmsg then encodes the whole message as nil.
var ErrTooLong = errors.New("too long for the protocol")

// CheckString returns an error, which begins with what, if s is too long for a string of the protocol.
func CheckString(what, s string) error {
	if len(s) > math.MaxInt16 {
		return fmt.Errorf("%s %.40q… has %d bytes: %w, whose strings have 32767 bytes at most", what, s, len(s), ErrTooLong)
	}
	return nil
}

// EncodeError says why kmsg has encoded a request or a response as nil. The error wraps ErrTooLong.
func EncodeError(m interface{ Key() int16 }) error {
	name := "mq: " + kmsg.NameForKey(m.Key())
	err := fmt.Errorf("%s: the message has over 2 GiB: %w", name, ErrTooLong)
	visitLongStrings("", reflect.ValueOf(m), func(_ string, v reflect.Value) {
		err = CheckString(name+": the string", reflect.Indirect(v).String())
	})
	return err
}

// AppendResponse appends resp to dst, which must not be nil. It shortens the error messages of resp that are too long,
// as one that quotes a request can be. Any other string that is too long is an error.
func AppendResponse(dst []byte, resp kmsg.Response) ([]byte, error) {
	if b := resp.AppendTo(dst); b != nil {
		return b, nil
	}
	visitLongStrings("", reflect.ValueOf(resp), func(field string, v reflect.Value) {
		if s, ok := reflect.TypeAssert[*string](v); ok && strings.HasSuffix(field, "ErrorMessage") {
			const kept = 512 // of each end: the reason may stand before the quote or after it
			v.Set(reflect.ValueOf(new(strings.ToValidUTF8((*s)[:kept]+"…"+(*s)[len(*s)-kept:], ""))))
		}
	})
	if b := resp.AppendTo(dst); b != nil {
		return b, nil
	}
	return nil, EncodeError(resp)
}

// visitLongStrings calls visit for each string and *string within v that is too long, with the name of its field.
func visitLongStrings(field string, v reflect.Value, visit func(field string, v reflect.Value)) {
	switch elem := reflect.Indirect(v); elem.Kind() {
	case reflect.String:
		if elem.Len() > math.MaxInt16 {
			visit(field, v)
		}
	case reflect.Interface:
		visitLongStrings(field, elem.Elem(), visit)
	case reflect.Struct:
		for i := range elem.NumField() {
			visitLongStrings(elem.Type().Field(i).Name, elem.Field(i), visit)
		}
	case reflect.Slice:
		for i := 0; i < elem.Len() && elem.Type().Elem().Kind() != reflect.Uint8; i++ {
			visitLongStrings(field, elem.Index(i), visit)
		}
	}
}
