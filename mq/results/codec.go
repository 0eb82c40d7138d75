package results

import (
	"reflect"

	"github.com/vivarium-go/vivarium/mq/typed"
)

// A message must have a value, so typed.Adapter refuses a nil pointer. But a job may well have no result.

const encodedNil = "null"

func encode[T any](v T) ([]byte, error) {
	if value := reflect.ValueOf(v); value.Kind() == reflect.Pointer && value.IsNil() {
		return []byte(encodedNil), nil
	}
	return typed.Adapter[T]{}.Encode(v)
}

func decode[T any](data []byte) (zero T, _ error) {
	if string(data) == encodedNil {
		return zero, nil
	}
	return typed.Adapter[T]{}.Decode(data)
}
