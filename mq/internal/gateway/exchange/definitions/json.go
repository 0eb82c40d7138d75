package definitions

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// This file decodes the JSON of RabbitMQ's definitions export, and converts arguments into AMQP field tables. An error
// names its place in the file, such as "queues[3].arguments".

// document is the top level of a file. The lists are decoded entry by entry, so that an error can name the index.
type document struct {
	Vhosts, Policies, Exchanges, Queues, Bindings, Parameters, Users, Permissions []json.RawMessage

	TopicPermissions []json.RawMessage `json:"topic_permissions"`
	// The export of one virtual host has these in place of Vhosts.
	OriginalVhostName string `json:"original_vhost_name"`
	hostSettings
}

type hostSettings struct {
	DefaultQueueType string `json:"default_queue_type"`
	Metadata         struct {
		DefaultQueueType string `json:"default_queue_type"`
	} `json:"metadata"`
	Limits json.RawMessage
}

type hostEntry struct {
	Name string `json:"name"`
	hostSettings
}

type policyEntry struct {
	Vhost      string          `json:"vhost"`
	Name       string          `json:"name"`
	Pattern    *string         `json:"pattern"`
	ApplyTo    string          `json:"apply-to"`
	Priority   int64           `json:"priority"`
	Definition json.RawMessage `json:"definition"`
}

// objectEntry is an exchange or a queue. As in RabbitMQ, only a queue's arguments tell its type.
type objectEntry struct {
	Vhost      string          `json:"vhost"`
	Name       string          `json:"name"`
	Type       string          `json:"type"`
	Durable    *bool           `json:"durable"`
	AutoDelete bool            `json:"auto_delete"`
	Internal   bool            `json:"internal"`
	Arguments  json.RawMessage `json:"arguments"`
}

func (e objectEntry) isDurable() bool { return e.Durable == nil || *e.Durable }

type bindingEntry struct {
	Vhost           string          `json:"vhost"`
	Source          string          `json:"source"`
	Destination     string          `json:"destination"`
	DestinationType string          `json:"destination_type"`
	RoutingKey      string          `json:"routing_key"`
	Arguments       json.RawMessage `json:"arguments"`
}

type parameterEntry struct {
	Component string `json:"component"`
	Name      string `json:"name"`
}

// decodeDocument decodes a file's top level. properties.Decode first undoes the text encoding that an editor or a shell
// may have chosen.
func decodeDocument(data []byte) (doc document, _ error) {
	text, err := properties.Decode(data)
	if err != nil {
		return doc, err
	}
	if !utf8.ValidString(text) {
		return doc, errors.New("the text is not UTF-8")
	}

	err = json.Unmarshal([]byte(text), &doc)
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		return doc, fmt.Errorf("line %d: %w", 1+strings.Count(text[:syntax.Offset], "\n"), err)
	}
	if err != nil {
		return doc, explain(err)
	}
	if reflect.ValueOf(doc).IsZero() {
		return doc, errors.New("the text has none of vhosts, policies, exchanges, queues and bindings")
	}
	return doc, nil
}

// explain rewrites an error of package json without the names of Go's types.
func explain(err error) error {
	mismatch, ok := errors.AsType[*json.UnmarshalTypeError](err)
	if !ok {
		return err
	}

	kinds := map[reflect.Kind]string{
		reflect.Bool: "true or false", reflect.Int64: "an integer", reflect.String: "a string",
		reflect.Slice: "an array", reflect.Struct: "an object", reflect.Map: "an object",
	}
	err = fmt.Errorf("got a JSON %s, want %s", mismatch.Value, kinds[mismatch.Type.Kind()])
	if mismatch.Field == "" {
		return err
	}
	return at(strings.ToLower(strings.TrimPrefix(mismatch.Field, "hostSettings.")), err)
}

// placedError is an error at a place in the file.
type placedError struct {
	place string
	err   error
}

func (e *placedError) Error() string { return e.place + ": " + e.err.Error() }

// at adds an outer part to the place of an error, which may be nil.
func at(place string, err error) error {
	if err == nil {
		return nil
	}
	if inner, ok := errors.AsType[*placedError](err); ok {
		return &placedError{place + "." + inner.place, inner.err}
	}
	return &placedError{place, err}
}

// eachEntry decodes the entries of a list, passes them to add, and returns the errors of both.
func eachEntry[Entry any](list string, entries []json.RawMessage, add func(place string, e Entry) error) (errs []error) {
	for i, raw := range entries {
		place := fmt.Sprintf("%s[%d]", list, i)
		var e Entry
		if err := json.Unmarshal(raw, &e); err != nil {
			errs = append(errs, at(place, explain(err)))
			continue
		}
		if err := add(place, e); err != nil {
			errs = append(errs, at(place, err))
		}
	}
	return errs
}

// isEmpty reports whether an object is missing or empty. Erlang writes an empty object as an array.
func isEmpty(raw json.RawMessage) bool {
	return len(bytes.Trim(raw, "[]{} \t\n")) == 0 || string(raw) == "null"
}

func decodeArguments(raw json.RawMessage) (arguments topology.Arguments, err error) {
	if isEmpty(raw) {
		return arguments, nil
	}

	var object map[string]any
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber()
	if err := decoder.Decode(&object); err != nil {
		return arguments, explain(err)
	}

	arguments.Table, err = tableOf(object, 0)
	if err != nil {
		return arguments, err
	}
	return arguments, arguments.CheckSize()
}

// depthMax bounds the nesting of arguments, within what a field table allows.
const depthMax = 16

func tableOf(object map[string]any, depth int) (table amqpfield.Table, _ error) {
	for _, name := range slices.Sorted(maps.Keys(object)) {
		if err := topology.CheckName(name); err != nil {
			return nil, err
		}
		v, err := valueOf(object[name], depth+1)
		if err != nil {
			return nil, at(name, err)
		}
		table = append(table, amqpfield.Entry{Name: name, Value: v})
	}
	return table, nil
}

func valueOf(decoded any, depth int) (v amqpfield.Value, err error) {
	if depth > depthMax {
		return v, fmt.Errorf("values are nested more than %d deep", depthMax)
	}

	switch decoded := decoded.(type) {
	case bool:
		return amqpfield.Bool(decoded), nil
	case string:
		return amqpfield.String(decoded), nil
	case json.Number:
		if strings.ContainsAny(string(decoded), ".eE") {
			f, err := decoded.Float64()
			return amqpfield.Float(f), err
		}
		n, err := decoded.Int64()
		return amqpfield.Int(n), err
	case map[string]any:
		table, err := tableOf(decoded, depth)
		return amqpfield.Nested(table), err
	case []any:
		values := make([]amqpfield.Value, len(decoded))
		for i, element := range decoded {
			if values[i], err = valueOf(element, depth+1); err != nil {
				return v, err
			}
		}
		return amqpfield.Array(values...), nil
	}
	return v, nil // null is void
}
