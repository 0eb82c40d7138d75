package kafkadiff

import (
	"reflect"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// to returns the broker that a step is sent to.
func (r *kafkaRun) to(st *kafkaStep) int32 {
	if len(r.side.Addrs) == 1 {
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
		id = r.side.Any()
	}
	if id == r.side.Down.Load() {
		id = id%int32(len(r.side.Addrs)) + 1
	}
	return id
}

// kafkaRoute is what the rules need to know about where and when a step was sent.
type kafkaRoute struct {
	pastLeader  bool // a Fetch to one of several brokers that is not known to lead its partition
	sinceOutage bool // a broker is down, or was at an earlier step
}

func (r *kafkaRun) noteRoute(i int, to int32) {
	if len(r.side.Addrs) == 1 {
		return
	}
	r.routes[i].sinceOutage = r.side.Down.Load() != 0 || slices.ContainsFunc(r.routes, func(e kafkaRoute) bool { return e.sinceOutage })
	if fetch, ok := r.steps[i].req.(*kmsg.FetchRequest); ok {
		topic, partition := kafkaPartitionIn(fetch)
		r.routes[i].pastLeader = to != r.leaders[strings.TrimPrefix(topic, "§")][partition].broker
	}
}

// coordinator asks who coordinates a group.
func (r *kafkaRun) coordinator(group string) int32 {
	find := kafkaVersion(kafkaFindCoordinator(group, 0), 2)
	if resp, ok := ask[*kmsg.FindCoordinatorResponse](r, r.side.Any(), find); ok {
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
