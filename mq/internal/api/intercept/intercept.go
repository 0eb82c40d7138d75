package intercept

import (
	"context"
	"reflect"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Hook sees the requests of all clients, and none of those between brokers. The goroutines of all connections call it.
type Hook interface {
	// Started is told of a broker that begins to serve. endFetches makes the fetches that wait there respond, so that
	// their clients send new ones. It returns when they have responded, or when ctx ends.
	Started(broker int32, endFetches func(ctx context.Context))
	// NotCreated is told of a topic that a client wanted to have created, while auto.create.topics.enable is off.
	NotCreated(topic string)
	// Watching reports whether Intercept wants to see requests at the moment.
	Watching() bool
	// Intercept returns nil to leave a request alone. Otherwise the broker calls respond once all earlier requests of
	// the connection have their responses. respond may block until ctx ends. If it returns nil, the connection is
	// closed.
	Intercept(r *Request) (respond func(ctx context.Context, serve Serve) kmsg.Response)
}

// Serve has the broker execute a request, and returns its response, or nil if the connection has ended. Only the
// goroutine that was given it may call it.
type Serve func(kmsg.Request) kmsg.Response

// Request is a client's request. It shares no memory with the broker.
type Request struct {
	Broker   int32
	ClientID string
	Host     string // the client's address without its port
	Body     kmsg.Request
	// TopicID returns the id of a topic as of the request's arrival, or zero.
	TopicID func(name string) [16]byte
}

// Unanswered reports whether a request gets no response.
func Unanswered(req kmsg.Request) bool {
	produce, ok := req.(*kmsg.ProduceRequest)
	return ok && produce.Acks == 0
}

// NameTopics fills in the names of the topics that a request names by id. They are not encoded in such a version.
func NameTopics(req kmsg.Request, name func(id [16]byte) string) {
	walk(reflect.ValueOf(req).Elem(), func(v reflect.Value, _ subject) {
		if id, topic := field(v, "TopicID"), field(v, "Topic"); id.IsValid() && !id.IsZero() && topic.Kind() == reflect.String {
			topic.SetString(name(id.Interface().([16]byte)))
		}
	})
}

// Selector picks entries of a message. An empty field picks all.
type Selector struct {
	Topic, Group string
	Partitions   []int32
	// TopicID is the id of Topic, for the messages that have no field for its name. It is zero if there is no such
	// topic.
	TopicID [16]byte
}

// subject is what an entry of a message is about, by its own fields and those of the entries around it.
type subject struct {
	topic, group string
	topicID      [16]byte
	partition    int32
	hasPartition bool
}

func (s Selector) picks(sub subject) bool {
	sameID := sub.topicID != [16]byte{} && s.TopicID == sub.topicID
	picksTopic := s.Topic == "" || s.Topic == sub.topic || sameID
	return picksTopic &&
		(s.Group == "" || s.Group == sub.group) &&
		(len(s.Partitions) == 0 || (sub.hasPartition && slices.Contains(s.Partitions, sub.partition)))
}

// Matches reports whether the selector picks a request or one of its entries.
func (s Selector) Matches(req kmsg.Request) (found bool) {
	if metadata, ok := req.(*kmsg.MetadataRequest); ok {
		s.Partitions = nil
		if allTopics(metadata) { // it names no partition, and asks for all
			s.Topic = ""
		}
	}
	walk(reflect.ValueOf(req).Elem(), func(_ reflect.Value, sub subject) { found = found || s.picks(sub) })
	return found
}

func allTopics(req *kmsg.MetadataRequest) bool {
	return req.Topics == nil || (req.Version == 0 && len(req.Topics) == 0)
}

// Names returns the groups and topics that a request names.
func Names(req kmsg.Request) (names []string) {
	walk(reflect.ValueOf(req).Elem(), func(_ reflect.Value, sub subject) { names = append(names, sub.group, sub.topic) })
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "" })
}

// topicResource is the type of a topic among the resources of both ACLs and configurations.
const topicResource = 2

// with adds what an entry of the named list says. The entry is a struct, a name or a partition.
func (s subject) with(entry reflect.Value, list string) subject {
	take := func(into *string, v reflect.Value) {
		if v = reflect.Indirect(v); v.Kind() == reflect.String && v.Len() > 0 {
			*into = v.String()
		} else if v.Kind() == reflect.Slice { // a relay's topic
			*into = string(v.Bytes())
		}
	}

	switch list {
	case "TopicNames":
		take(&s.topic, entry)
	case "Groups", "GroupIDs", "CoordinatorKeys":
		take(&s.group, entry)
	case "Coordinators":
		take(&s.group, field(entry, "Key"))
	}

	take(&s.topic, field(entry, "Topic"))
	for _, name := range []string{"Group", "GroupID", "CoordinatorKey"} {
		take(&s.group, field(entry, name))
	}
	if kind := field(entry, "ResourceType"); kind.IsValid() && kind.Int() == topicResource {
		take(&s.topic, field(entry, "ResourceName"))
	}

	if id := field(entry, "TopicID"); id.IsValid() {
		s.topicID = id.Interface().([16]byte)
	}
	partition := field(entry, "Partition")
	if list == "Partitions" && entry.Kind() == reflect.Int32 {
		partition = entry
	}
	if partition.IsValid() {
		s.partition = int32(partition.Int())
		s.hasPartition = true
	}
	return s
}

// field returns a struct's field, and the zero Value if v is no struct or has no such field.
func field(v reflect.Value, name string) reflect.Value {
	if v.Kind() != reflect.Struct {
		return reflect.Value{}
	}
	return v.FieldByName(name)
}

// lists calls fn with each list of entries in v, except those of partitions that a fetch session is to forget.
func lists(v reflect.Value, fn func(name string, list reflect.Value)) {
	if v.Kind() != reflect.Struct {
		return
	}
	for f, list := range v.Fields() {
		if f.Type.Kind() == reflect.Slice && f.Type.Elem().Kind() != reflect.Uint8 && !strings.HasPrefix(f.Name, "Forgotten") {
			fn(f.Name, list)
		}
	}
}

// walk visits a message and all its entries.
func walk(message reflect.Value, visit func(reflect.Value, subject)) {
	var descend func(v reflect.Value, sub subject)
	descend = func(v reflect.Value, sub subject) {
		visit(v, sub)
		lists(v, func(name string, list reflect.Value) {
			for _, entry := range list.Seq2() {
				descend(entry, sub.with(entry, name))
			}
		})
	}
	descend(message, subject{}.with(message, ""))
}
