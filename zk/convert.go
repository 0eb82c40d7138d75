package zk

import "reflect"

// Config, Stats and similar types are declared and documented in this package. The internal packages cannot import it,
// so they declare types with the same fields. This file copies between the two by the fields' names, so that a new
// field needs no code here. TestEveryFieldIsPassedOn fails if one side lacks it.

// convert returns a copy of from as the type To, which must have the same shape.
func convert[To, From any](from From) (to To) {
	convertInto(&to, from)
	return to
}

// convertInto is convert for an existing value. Fields that from lacks keep their values.
func convertInto[To, From any](to *To, from From) {
	copyValue(reflect.ValueOf(to).Elem(), reflect.ValueOf(from))
}

// copyValue sets to from a value of the same shape. Nil stays nil, and empty stays empty.
func copyValue(to, from reflect.Value) {
	switch kind := from.Kind(); {
	case kind == to.Kind() && from.CanConvert(to.Type()):
		to.Set(from.Convert(to.Type()))
	case kind == reflect.Struct:
		for field, value := range from.Fields() {
			if target := to.FieldByName(field.Name); target.CanSet() {
				copyValue(target, value)
			}
		}
	case from.IsNil():
		to.SetZero()
	case kind == reflect.Slice:
		to.Set(reflect.MakeSlice(to.Type(), from.Len(), from.Len()))
		for i := range from.Len() {
			copyValue(to.Index(i), from.Index(i))
		}
	case kind == reflect.Map:
		to.Set(reflect.MakeMap(to.Type()))
		for _, key := range from.MapKeys() {
			to.SetMapIndex(key, valueAs(to.Type().Elem(), from.MapIndex(key)))
		}
	default:
		to.Set(funcAs(to.Type(), from))
	}
}

// valueAs returns a copy of from that has the type t.
func valueAs(t reflect.Type, from reflect.Value) reflect.Value {
	to := reflect.New(t).Elem()
	copyValue(to, from)
	return to
}

// funcAs returns a function of the type t that calls f, and converts the arguments and the results.
func funcAs(t reflect.Type, f reflect.Value) reflect.Value {
	return reflect.MakeFunc(t, func(args []reflect.Value) []reflect.Value {
		for i := range args {
			args[i] = valueAs(f.Type().In(i), args[i])
		}
		results := f.Call(args)
		for i := range results {
			results[i] = valueAs(t.Out(i), results[i])
		}
		return results
	})
}

// mapSlice applies f to each element. A nil slice stays nil.
func mapSlice[From, To any](all []From, f func(From) To) []To {
	if all == nil {
		return nil
	}
	out := make([]To, len(all))
	for i, v := range all {
		out[i] = f(v)
	}
	return out
}
