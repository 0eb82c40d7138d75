package intercept

import (
	"reflect"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A Kafka response repeats the lists of its request: an entry, such as a topic or a partition, comes back with the
// same identifying fields and an ErrorCode. This file builds the error response to any request that way, by reflection.
//
// A Refusal is an error code and a selector, which picks the entries that are to fail. The selector looks at an entry's
// subject: what the entry is about, by its own fields and those of the entries around it.

// namesInRequests maps the name of a list in a response to the other names that the same list has in requests.
var namesInRequests = map[string][]string{
	"Topics":            {"TopicNames", "Dirs"},
	"Groups":            {"GroupIDs"},
	"Coordinators":      {"CoordinatorKeys"},
	"TransactionStates": {"TransactionalIDs"},
	"Results":           {"Creations", "Filters", "Users", "Deletions", "Upsertions"},
}

var (
	// identities are the fields by which a client finds its entry in a response. If the request's entry is just a name,
	// the first of these fields that fits gets it.
	identities = []string{
		"Group", "GroupID", "Key", "TransactionalID", "Topic", "Partition", "TopicID", "ResourceType", "ResourceName", "MemberID", "InstanceID", "User",
	}
	// unknowns are the fields that are -1 beside an error.
	unknowns = []string{"BaseOffset", "Offset", "EndOffset", "HighWatermark", "LowWatermark", "Leader", "NodeID", "Port"}
)

// errorResponse returns a response to req with an error for each picked entry of from. from is req itself, or the
// broker's response to req.
func (r Refusal) errorResponse(req kmsg.Request, from wire.Message) kmsg.Response {
	resp := req.ResponseKind()
	v := reflect.ValueOf(resp).Elem()
	resp.(interface{ Default() }).Default()
	r.mirror(v, reflect.ValueOf(from).Elem(), subjectOf(reflect.ValueOf(req).Elem()))
	// Fetch and Metadata use the response's own ErrorCode for only a few codes.
	if code := field(v, "ErrorCode"); code.IsValid() && !r.allowsTopLevelCode(req) {
		code.SetInt(0)
	}
	return resp
}

// mirror fills a response's entry (to) as the counterpart of another entry (from), and recurses into their lists. It
// reports whether the selector picks the entry or one within it.
func (r Refusal) mirror(to, from reflect.Value, sub subject) bool {
	identify(to, from)
	picked := r.picks(sub)
	if picked {
		r.setError(to, from)
	}

	lists(to, func(toName string, list reflect.Value) {
		if !hasCode(list.Type().Elem()) {
			return
		}
		for _, fromName := range append([]string{toName}, namesInRequests[toName]...) {
			for _, entry := range entries(from, fromName, toName) {
				failed := reflect.New(list.Type().Elem())
				failed.Interface().(interface{ Default() }).Default()
				entryPicked := r.mirror(failed.Elem(), entry, sub.with(entry, fromName))
				if entryPicked {
					list.Set(reflect.Append(list, failed.Elem()))
					picked = true
				}
			}
		}
	})
	return picked
}

// setError sets the error code of a response's entry (to), and makes its offsets and addresses unknown.
func (r Refusal) setError(to, from reflect.Value) {
	if code := field(to, "ErrorCode"); code.IsValid() {
		code.SetInt(int64(r.Code))
	}
	if code := field(to, "AcknowledgeErrorCode"); code.IsValid() && acknowledges(from) {
		code.SetInt(int64(r.Code))
	}
	for _, name := range unknowns {
		if f := field(to, name); f.IsValid() && f.CanInt() {
			f.SetInt(-1)
		}
	}
}

// acknowledges reports whether a partition of a ShareFetch has acknowledgements.
func acknowledges(partition reflect.Value) bool {
	batches := field(partition, "AcknowledgementBatches")
	return batches.IsValid() && batches.Len() > 0
}

// entries returns the entries of from's list fromName, which the response's list toName will repeat.
func entries(from reflect.Value, fromName, toName string) []reflect.Value {
	if fromName == "Dirs" && toName == "Topics" { // AlterReplicaLogDirs has its topics under their directories
		var topics []reflect.Value
		for _, dir := range elements(field(from, "Dirs")) {
			topics = append(topics, elements(field(dir, "Topics"))...)
		}
		return topics
	}
	return elements(field(from, fromName))
}

// elements returns the elements of a slice, and nil for any other value.
func elements(list reflect.Value) (all []reflect.Value) {
	if list.Kind() == reflect.Slice {
		for _, element := range list.Seq2() {
			all = append(all, element)
		}
	}
	return all
}

// hasCode reports whether entries of a type, or entries within them, have an ErrorCode.
func hasCode(t reflect.Type) bool {
	if t.Kind() != reflect.Struct {
		return false
	}
	for f := range t.Fields() {
		if f.Name == "ErrorCode" || (f.Type.Kind() == reflect.Slice && hasCode(f.Type.Elem())) {
			return true
		}
	}
	return false
}

// identify copies the fields by which a client recognizes an entry.
func identify(to, from reflect.Value) {
	if from.Kind() != reflect.Struct { // a bare name or partition number
		for _, name := range identities {
			if copied := assign(field(to, name), from); copied {
				break
			}
		}
		return
	}

	for _, name := range identities {
		value := field(from, name)
		if name == "User" && !value.IsValid() { // requests about SCRAM credentials call the user Name
			value = field(from, "Name")
		}
		assign(field(to, name), value)
	}
	if !field(from, "TransactionalID").IsValid() { // a transaction marker is identified by its producer
		assign(field(to, "ProducerID"), field(from, "ProducerID"))
	}
	if entity := field(to, "Entity"); entity.Kind() == reflect.Slice { // a quota is identified by its entity
		for _, part := range elements(field(from, "Entity")) {
			entity.Set(reflect.Append(entity, part.Convert(entity.Type().Elem())))
		}
	}
}

// assign copies a field, and reports whether it could. Both fields must exist and have the same type, except that a
// string may be nullable on either side.
func assign(to, from reflect.Value) bool {
	from = reflect.Indirect(from)
	switch {
	case !to.IsValid() || !from.IsValid():
		return false
	case from.Type() == to.Type():
		to.Set(from)
	case from.Type() == reflect.TypeFor[string]() && to.Type() == reflect.TypeFor[*string]():
		to.Set(reflect.ValueOf(new(from.String())))
	default:
		return false
	}
	return true
}
