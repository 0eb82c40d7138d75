// Package jsonfields lists a struct's fields as encoding/json sees them.
package jsonfields

import (
	"cmp"
	"reflect"
	"slices"
	"strings"
)

// Field is a member of a struct's JSON object.
type Field struct {
	Name string // in JSON
	Type reflect.Type
	// OmitZero says that the tag has that option.
	OmitZero bool
	// Omissible says that an encoding may lack the field: by an option of its tag, or behind an embedded nil pointer.
	Omissible bool
}

// embedded is a struct whose fields are promoted.
type embedded struct {
	t             reflect.Type
	behindPointer bool
}

// Of returns the fields of a struct type, those of embedded structs last. Of several fields with one name it returns
// the first. others is the type of the entries of an embedded map, which takes all other members, or nil.
func Of(t reflect.Type) (fields []Field, others reflect.Type) {
	structs := []embedded{{t: t}}
	for i := 0; i < len(structs); i++ { // the loop appends to structs
		for field := range structs[i].t.Fields() {
			tag := field.Tag.Get("json")
			inner := Pointee(field.Type)
			isGoEmbedding := field.Anonymous && inner.Kind() == reflect.Struct
			if tag == "-" || (!field.IsExported() && !isGoEmbedding) {
				continue
			}

			name, rest, _ := strings.Cut(tag, ",")
			options := strings.Split(rest, ",")
			embeds := name == "" && (isGoEmbedding || slices.Contains(options, "embed"))
			name = cmp.Or(name, field.Name)
			switch {
			case embeds && inner.Kind() == reflect.Struct:
				if !slices.ContainsFunc(structs, func(e embedded) bool { return e.t == inner }) {
					structs = append(structs, embedded{inner, structs[i].behindPointer || inner != field.Type})
				}
			case embeds && inner.Kind() == reflect.Map:
				others = cmp.Or(others, inner.Elem())
			case !slices.ContainsFunc(fields, func(f Field) bool { return f.Name == name }):
				omitZero := slices.Contains(options, "omitzero")
				omissible := omitZero || slices.Contains(options, "omitempty") || structs[i].behindPointer
				fields = append(fields, Field{name, field.Type, omitZero, omissible})
			}
		}
	}
	return fields, others
}

// Pointee returns the type behind all of t's pointers.
func Pointee(t reflect.Type) reflect.Type {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t
}
