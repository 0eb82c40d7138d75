package interop

import (
	"reflect"
	"strings"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// kafkaSide is a cluster that sequences go to. Its brokers have the ids 1, 2, …
type kafkaSide struct {
	addrs   []string
	cluster string // its id, once it is prepared
	// kill, stop and start do so with a broker; nil where it is alone. Stop lets it hand over what it leads.
	kill, stop, start func(id int32)
	down              atomic.Int32 // the broker that is not there; 0: none
}

// up returns the brokers that are there.
func (s *kafkaSide) up() []int32 {
	var ids []int32
	for i := range s.addrs {
		if id := int32(i + 1); id != s.down.Load() {
			ids = append(ids, id)
		}
	}
	return ids
}

// any returns the first of them.
func (s *kafkaSide) any() int32 { return s.up()[0] }

// to returns the broker that a step is sent to.
func (r *kafkaRun) to(st *kafkaStep) int32 {
	if len(r.side.addrs) == 1 {
		return 1
	}
	id := st.broker
	if group, ok := kafkaGroupIn(st.req); ok {
		id = r.coordinator(r.resolveString(group))
	} else if id == 0 {
		topic, partition := kafkaPartitionIn(st.req)
		id = r.leaders[strings.TrimPrefix(topic, "§")][partition].broker
	}
	if id <= 0 {
		id = r.side.any()
	}
	if id == r.side.down.Load() {
		id = id%int32(len(r.side.addrs)) + 1
	}
	return id
}

// coordinator asks who coordinates a group.
func (r *kafkaRun) coordinator(group string) int32 {
	find := kafkaVersion(kafkaFindCoordinator(group, 0), 2)
	if resp, ok := ask[*kmsg.FindCoordinatorResponse](r, r.side.any(), find); ok {
		return resp.NodeID
	}
	return 0
}

// kafkaGroupIn returns the group that a request is about.
func kafkaGroupIn(req kmsg.Request) (string, bool) {
	v := reflect.ValueOf(req).Elem()
	if g := v.FieldByName("Group"); g.IsValid() {
		return g.String(), true
	}
	if g, ok := v.FieldByName("Groups"), false; g.IsValid() && g.Len() > 0 {
		name, isName := g.Index(0).Interface().(string)
		return name, ok || isName
	}
	return "", false
}

// kafkaPartitionIn returns the first partition that a request is about, if it names one.
func kafkaPartitionIn(req kmsg.Request) (string, int32) {
	topics := reflect.ValueOf(req).Elem().FieldByName("Topics")
	if !topics.IsValid() || topics.Len() == 0 {
		return "", 0
	}
	name, ok := topics.Index(0).FieldByName("Topic").Interface().(string)
	parts := topics.Index(0).FieldByName("Partitions")
	if !ok || !parts.IsValid() || parts.Len() == 0 || parts.Index(0).Kind() != reflect.Struct {
		return name, 0
	}
	return name, int32(parts.Index(0).FieldByName("Partition").Int())
}

func (r *kafkaRun) learnLeaders(topic string, partitions []kmsg.MetadataResponseTopicPartition) {
	name := strings.TrimPrefix(topic, r.prefix)
	r.leaders[name] = map[int32]kafkaLeaderOfEpoch{}
	for _, p := range partitions {
		r.leaders[name][p.Partition] = kafkaLeaderOfEpoch{p.Leader, p.LeaderEpoch}
	}
}
