package intercept

import (
	"reflect"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// A Kafka message is a tree: it has lists of entries, such as topics, which have lists of their own, such as
// partitions. Package kmsg names the fields alike in all messages, so this file finds them by name, with reflection.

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
		s.Partitions = nil // Metadata asks for all partitions of its topics
		if allTopics(metadata) {
			s.Topic = ""
		}
	}
	walk(reflect.ValueOf(req).Elem(), func(_ reflect.Value, sub subject) { found = found || s.picks(sub) })
	return found
}

func allTopics(req *kmsg.MetadataRequest) bool {
	return req.Topics == nil || (req.Version == 0 && len(req.Topics) == 0)
}

// subjectOf returns the subject that a message's top-level fields name.
func subjectOf(message reflect.Value) subject { return subject{}.with(message, "") }

// Names returns the groups and topics that a request names.
func Names(req kmsg.Request) (names []string) {
	walk(reflect.ValueOf(req).Elem(), func(_ reflect.Value, sub subject) { names = append(names, sub.group, sub.topic) })
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "" })
}

// topicResource is the type of a topic among the resources of both ACLs and configurations.
const topicResource = 2

// with returns the subject of an entry in the named list, given the subject s of the entry's parent. The entry is a
// struct, a name or a partition number.
func (s subject) with(entry reflect.Value, list string) subject {
	switch list {
	case "TopicNames":
		s.topic = nameOr(entry, s.topic)
	case "Groups", "GroupIDs", "CoordinatorKeys":
		s.group = nameOr(entry, s.group)
	case "Coordinators":
		s.group = nameOr(field(entry, "Key"), s.group)
	}

	s.topic = nameOr(field(entry, "Topic"), s.topic)
	for _, name := range []string{"Group", "GroupID", "CoordinatorKey"} {
		s.group = nameOr(field(entry, name), s.group)
	}
	if kind := field(entry, "ResourceType"); kind.IsValid() && kind.Int() == topicResource {
		s.topic = nameOr(field(entry, "ResourceName"), s.topic)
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

// nameOr returns the name that v holds, or fallback if v holds none.
func nameOr(v reflect.Value, fallback string) string {
	switch v := reflect.Indirect(v); {
	case v.Kind() == reflect.String && v.Len() > 0:
		return v.String()
	case v.Kind() == reflect.Slice: // the request of package relay has its topic as bytes
		return string(v.Bytes())
	}
	return fallback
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
	descend(message, subjectOf(message))
}

// same reports whether two entries have the same topic, group and partition. An entry may lack its topic's name or
// id.
func (s subject) same(o subject) bool {
	byID := s.topicID != [16]byte{} && o.topicID != [16]byte{}
	sameTopic := (byID && s.topicID == o.topicID) || (!byID && s.topic == o.topic)
	return sameTopic && s.group == o.group && s.partition == o.partition
}
