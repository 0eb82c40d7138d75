package intercept

import (
	"errors"
	"reflect"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// ErrNoPlace is returned with the broker's own response if that has no field for an error code.
var ErrNoPlace = errors.New("its response has no place for an error code")

// sources names the lists of requests that a response's list repeats under another name.
var sources = map[string][]string{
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

// Refusal is an error code for the entries that a selector picks.
type Refusal struct {
	Selector
	Code kerr.Code
	// Applied has the broker execute the refused entries too.
	Applied bool
}

// Fits reports whether the response to a request is about anything that could be refused.
func (r Refusal) Fits(req kmsg.Request) bool {
	switch req := req.(type) {
	case *kmsg.MetadataRequest:
		return len(req.Topics) > 0 || allTopics(req) || r.isTopLevel(req)
	case *kmsg.FetchRequest:
		return len(req.Topics) > 0 || r.isTopLevel(req)
	}
	return true
}

// isTopLevel reports whether the code belongs in a response's own ErrorCode. Fetch and Metadata use that field for only
// a few codes.
func (r Refusal) isTopLevel(req kmsg.Request) bool {
	switch kmsg.Key(req.Key()) {
	case kmsg.Fetch:
		return slices.Contains([]kerr.Code{kerr.FetchSessionIDNotFound, kerr.InvalidFetchSessionEpoch, kerr.FetchSessionTopicIDError}, r.Code)
	case kmsg.Metadata:
		return r.Code == kerr.RebootstrapRequired
	}
	return true
}

// Refuse returns the response in which the picked entries of a request have failed. The broker serves the others. It
// returns nil if the connection has ended or has to: that is how a broker refuses a Produce without acknowledgement.
func (r Refusal) Refuse(req kmsg.Request, serve Serve) (kmsg.Response, error) {
	if req.Key() == relay.Key {
		if r.Applied && serve(req) == nil {
			return nil, nil
		}
		return &relay.Response{Code: r.Code}, nil
	}

	rest := kmsg.Key(req.Key()).Request()
	rest.SetVersion(req.GetVersion())
	if err := wire.Decode(rest, req.AppendTo(nil)); err != nil {
		return nil, err
	}
	if key := kmsg.Key(req.Key()); key == kmsg.CreateACLs || key == kmsg.DeleteACLs {
		r.Selector = Selector{} // their results are known only by position, so all fail
	}

	failed := r.repeat(req, req)
	if !r.isTopLevel(req) { // the broker keeps the fetch session going, and lists the brokers
		if fetch, ok := rest.(*kmsg.FetchRequest); ok {
			fetch.MaxWaitMillis = 0
		}
		return r.overwrite(req, serve(rest), failed)
	}

	v := reflect.ValueOf(rest).Elem()
	whole := r.picks(subject{}.with(v, "")) || req.Key() == kmsg.Fetch.Int16() || !r.carries(failed)
	if code := field(reflect.ValueOf(failed).Elem(), "ErrorCode"); whole && code.IsValid() {
		code.SetInt(int64(r.Code))
	}
	if !r.carries(failed) { // the request names nothing, as one for all directories
		return r.overwrite(req, serve(rest), nil)
	}
	if others := !whole && (r.Applied || r.prune(v, subject{}.with(v, ""))); others {
		failed, _ = r.overwrite(req, serve(rest), failed)
	} else if r.Applied && serve(rest) == nil {
		return nil, nil
	}
	if Unanswered(req) {
		return nil, nil
	}
	return failed, nil
}

// overwrite puts failed entries into the broker's response. If there are none, it fails the response's own entries.
func (r Refusal) overwrite(req kmsg.Request, resp, failed kmsg.Response) (kmsg.Response, error) {
	if resp == nil {
		return nil, nil
	}
	if failed == nil || !r.carries(failed) {
		failed = r.repeat(req, resp)
	}
	if !r.carries(failed) {
		return resp, ErrNoPlace
	}
	r.graft(reflect.ValueOf(resp).Elem(), reflect.ValueOf(failed).Elem(), subject{}.with(reflect.ValueOf(req).Elem(), ""))
	return resp, nil
}

// repeat returns a response to req that has the picked entries of from, which is req or a response to it.
func (r Refusal) repeat(req kmsg.Request, from wire.Message) kmsg.Response {
	resp := req.ResponseKind()
	v := reflect.ValueOf(resp).Elem()
	resp.(interface{ Default() }).Default()
	r.mirror(v, reflect.ValueOf(from).Elem(), subject{}.with(reflect.ValueOf(req).Elem(), ""))
	if code := field(v, "ErrorCode"); code.IsValid() && !r.isTopLevel(req) {
		code.SetInt(0)
	}
	return resp
}

// mirror fills the entry to with the identity of the entry from, and with the error. It reports whether the selector
// picks anything in it.
func (r Refusal) mirror(to, from reflect.Value, sub subject) bool {
	identify(to, from)
	picked := r.picks(sub)
	if picked {
		for _, name := range []string{"ErrorCode", "AcknowledgeErrorCode"} {
			if code := field(to, name); code.IsValid() && (name == "ErrorCode" || acknowledges(from)) {
				code.SetInt(int64(r.Code))
			}
		}
		for _, name := range unknowns {
			if f := field(to, name); f.IsValid() && f.CanInt() {
				f.SetInt(-1)
			}
		}
	}

	lists(to, func(name string, list reflect.Value) {
		if !hasCode(list.Type().Elem()) {
			return
		}
		for _, source := range append([]string{name}, sources[name]...) {
			for _, entry := range entries(from, source, name) {
				failed := reflect.New(list.Type().Elem())
				failed.Interface().(interface{ Default() }).Default()
				if r.mirror(failed.Elem(), entry, sub.with(entry, source)) {
					list.Set(reflect.Append(list, failed.Elem()))
					picked = true
				}
			}
		}
	})
	return picked
}

// acknowledges reports whether a partition of a ShareFetch has acknowledgements.
func acknowledges(partition reflect.Value) bool {
	batches := field(partition, "AcknowledgementBatches")
	return batches.IsValid() && batches.Len() > 0
}

// entries returns the entries of the list source that the response's list name repeats.
func entries(v reflect.Value, source, name string) (all []reflect.Value) {
	if list := field(v, source); list.Kind() == reflect.Slice {
		for _, entry := range list.Seq2() {
			if source == "Dirs" && name == "Topics" { // AlterReplicaLogDirs has its topics under their directories
				all = append(all, entries(entry, name, name)...)
			} else {
				all = append(all, entry)
			}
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

// identify copies what identifies an entry.
func identify(to, from reflect.Value) {
	for _, name := range identities {
		value := field(from, name)
		if from.Kind() != reflect.Struct {
			value = from
		} else if name == "User" && !value.IsValid() {
			value = field(from, "Name")
		}
		if assign(field(to, name), value) && from.Kind() != reflect.Struct {
			return
		}
	}
	if field(from, "TransactionalID").Kind() == reflect.Invalid { // a marker is known by its producer
		assign(field(to, "ProducerID"), field(from, "ProducerID"))
	}
	if entity := field(to, "Entity"); entity.Kind() == reflect.Slice { // so is a quota by its entity
		for _, part := range entries(from, "Entity", "Entity") {
			entity.Set(reflect.Append(entity, part.Convert(entity.Type().Elem())))
		}
	}
}

// assign sets to if both exist and have the same type, apart from being optional.
func assign(to, from reflect.Value) bool {
	if from = reflect.Indirect(from); !to.IsValid() || !from.IsValid() {
		return false
	}
	switch from.Type() {
	case to.Type():
		to.Set(from)
	case reflect.TypeFor[string]():
		if to.Type() != reflect.TypeFor[*string]() {
			return false
		}
		to.Set(reflect.ValueOf(new(from.String())))
	default:
		return false
	}
	return true
}

// prune removes the picked entries from v, and reports whether v is still worth serving.
func (r Refusal) prune(v reflect.Value, sub subject) bool {
	if r.picks(sub) {
		return false
	}
	removed, left := false, false
	lists(v, func(name string, list reflect.Value) {
		kept := list.Slice(0, 0)
		for _, entry := range list.Seq2() {
			if r.prune(entry, sub.with(entry, name)) {
				kept = reflect.Append(kept, entry)
			}
		}
		removed = removed || kept.Len() < list.Len()
		left = left || kept.Len() > 0
		list.Set(kept)
	})
	return left || !removed
}

// graft puts the picked entries of failed into resp, in place of the entries with the same subject.
func (r Refusal) graft(resp, failed reflect.Value, sub subject) {
	lists(failed, func(name string, list reflect.Value) {
		into := resp.FieldByName(name)
		for _, entry := range list.Seq2() {
			about := sub.with(entry, name)
			at := 0
			for at < into.Len() && !about.same(sub.with(into.Index(at), name)) {
				at++
			}
			switch {
			case at == into.Len():
				into.Set(reflect.Append(into, entry))
			case r.picks(about):
				into.Index(at).Set(entry)
			default:
				r.graft(into.Index(at), entry, about)
			}
		}
	})
}

// same reports whether two entries have the same topic, group and partition. An entry may lack its topic's name or
// id.
func (s subject) same(o subject) bool {
	byID := s.topicID != [16]byte{} && o.topicID != [16]byte{}
	sameTopic := (byID && s.topicID == o.topicID) || (!byID && s.topic == o.topic)
	return sameTopic && s.group == o.group && s.partition == o.partition
}

// carries reports whether a client would find the code in a response, which depends on its version.
func (r Refusal) carries(resp kmsg.Response) (found bool) {
	received := kmsg.Key(resp.Key()).Response()
	received.SetVersion(resp.GetVersion())
	if wire.Decode(received, resp.AppendTo(nil)) != nil {
		return false
	}
	walk(reflect.ValueOf(received).Elem(), func(v reflect.Value, _ subject) {
		code := field(v, "ErrorCode")
		found = found || (code.IsValid() && code.Int() == int64(r.Code))
	})
	return found
}
