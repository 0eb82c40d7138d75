package kafkadiff

import (
	"errors"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// kafkaBarrier names a topic whose configuration tells how far a broker has followed the cluster's changes.
func kafkaBarrier(worker int) string { return "barrier" + strconv.Itoa(worker) }

var kafkaTopics = []string{"a", "b", "c"}

// settle waits until a change that was answered shows: brokers learn of it after the controller has answered.
func (r *kafkaRun) settle(req kmsg.Request, resp kmsg.Response) {
	switch x := req.(type) {
	case *kmsg.CreateTopicsRequest, *kmsg.DeleteTopicsRequest, *kmsg.CreatePartitionsRequest,
		*kmsg.AlterConfigsRequest, *kmsg.IncrementalAlterConfigsRequest:
		if resp != nil && r.refused(resp) {
			return
		}
	case *kmsg.ConsumerGroupHeartbeatRequest:
		<-time.After(5 * time.Millisecond) // a group of ours with N members computes targets every N ms at most
		return
	case *kmsg.EndTxnRequest:
		r.awaitMarkers(x.TransactionalID)
		return
	case *kmsg.InitProducerIDRequest:
		if x.TransactionalID != nil {
			r.awaitMarkers(*x.TransactionalID)
		}
		return
	case *kmsg.ElectLeadersRequest:
		if len(r.side.Addrs) == 1 {
			return
		}
	case *kmsg.ProduceRequest:
		if len(r.side.Addrs) > 1 && x.Acks != -1 {
			r.awaitReplicas()
		}
		return
	default:
		return
	}
	r.follow()
	if del, ok := resp.(*kmsg.DeleteTopicsResponse); ok {
		r.awaitGone(*del.Topics[0].Topic)
		r.awaitForgotten(*del.Topics[0].Topic)
	}
}

// attempts yields until the time is over, with growing pauses that leave the processor to the brokers.
func attempts(within time.Duration) func(func() bool) {
	return func(yield func() bool) {
		deadline := time.Now().Add(within)
		for pause := time.Millisecond; yield() && time.Now().Before(deadline); pause = min(2*pause, 50*time.Millisecond) {
			<-time.After(pause)
		}
	}
}

// refused says whether all that a request was to change has an error in the answer.
func (r *kafkaRun) refused(resp kmsg.Response) bool {
	f := kafkaFields{}
	r.flatten(f, "", "", reflect.ValueOf(resp))
	for path, value := range f {
		if strings.HasSuffix(path, "].ErrorCode") && value == "0" {
			return false
		}
	}
	return true
}

// awaitMarkers waits until the transaction that was ended last has its markers.
func (r *kafkaRun) awaitMarkers(id string) {
	for range attempts(kafkaPatience) {
		resp, ok := ask[*kmsg.DescribeTransactionsResponse](r, r.side.Any(), kafkaDescribeTxn(id))
		if !ok || !strings.HasPrefix(resp.TransactionStates[0].State, "Prepare") {
			return
		}
	}
}

// follow waits until all brokers know what has been changed so far, and learns who leads.
func (r *kafkaRun) follow() {
	for range 2 { // the first is seen a moment before what depends on it has been told
		r.passBarrier()
	}
	meta := kmsg.NewPtrMetadataRequest()
	meta.SetVersion(11)
	for _, name := range kafkaTopics {
		t := kmsg.NewMetadataRequestTopic()
		t.Topic = new(r.prefix + name)
		meta.Topics = append(meta.Topics, t)
	}
	ask[*kmsg.MetadataResponse](r, r.side.Any(), meta)
	if len(r.side.Addrs) > 1 {
		r.awaitReplicas()
	} else {
		r.awaitLeading()
	}
}

// awaitLeading waits until the only broker has opened the partitions that it lists.
func (r *kafkaRun) awaitLeading() {
	req := &kmsg.ListOffsetsRequest{Version: 1, ReplicaID: -1}
	for topic, partitions := range r.leaders {
		for partition := range partitions {
			req.Topics = append(req.Topics, kafkaListOffsets(r.prefix+topic, partition, -1, -1).(*kmsg.ListOffsetsRequest).Topics...)
		}
	}
	opening := func(t kmsg.ListOffsetsResponseTopic) bool {
		return slices.ContainsFunc(t.Partitions, func(p kmsg.ListOffsetsResponseTopicPartition) bool { return p.ErrorCode == 6 })
	}
	for range attempts(kafkaPatience) {
		if resp, ok := ask[*kmsg.ListOffsetsResponse](r, 1, req); !ok || !slices.ContainsFunc(resp.Topics, opening) {
			return
		}
	}
}

// awaitForgotten waits until the groups of the run have no offsets of a deleted topic.
func (r *kafkaRun) awaitForgotten(topic string) {
	for _, name := range []string{"g", "h", "k", "u"} {
		coordinator := max(r.coordinator(r.prefix+name), 1)
		for range attempts(kafkaPatience) {
			resp, ok := ask[*kmsg.OffsetFetchResponse](r, coordinator, kafkaVersion(kafkaOffsets(r.prefix+name, false), 5))
			if !ok || !slices.ContainsFunc(resp.Topics, func(t kmsg.OffsetFetchResponseTopic) bool { return t.Topic == topic }) {
				break
			}
		}
	}
}

// awaitReplicas waits until every leader knows that the replicas in sync have all that it has.
func (r *kafkaRun) awaitReplicas() {
	deadline := time.Now().Add(3 * time.Second) // where too few are in sync, Apache's leaders never say so
	for topic, partitions := range r.leaders {
		for partition, leader := range partitions {
			if leader.broker <= 0 || leader.broker == r.side.Down.Load() {
				continue
			}
			for range attempts(time.Until(deadline)) {
				end, ok := ask[*kmsg.OffsetForLeaderEpochResponse](r, leader.broker, kafkaVersion(kafkaLeaderEpoch(r.prefix+topic, partition, -1, leader.epoch), 3))
				high, ok2 := ask[*kmsg.ListOffsetsResponse](r, leader.broker, kafkaVersion(kafkaListOffsets(r.prefix+topic, partition, -1, -1), 5))
				if !ok || !ok2 {
					break
				}
				e, h := end.Topics[0].Partitions[0], high.Topics[0].Partitions[0]
				if e.ErrorCode == 3 || h.ErrorCode == 3 || e.ErrorCode == 0 && h.ErrorCode == 0 && e.EndOffset == h.Offset {
					break
				}
			}
		}
	}
}

// awaitGone waits until a broker has dropped the partitions of a topic that it does not list any more, which takes ours a moment.
func (r *kafkaRun) awaitGone(topic string) {
	for range attempts(kafkaPatience) {
		if m, ok := ask[*kmsg.MetadataResponse](r, r.side.Any(), kafkaVersion(kafkaMetadata(topic), 5)); !ok || m.Topics[0].ErrorCode != 3 {
			return // it was not deleted, or never could be
		}
		gone := true
		for _, broker := range r.side.Up() {
			for partition := range int32(4) {
				l, ok := ask[*kmsg.ListOffsetsResponse](r, broker, kafkaVersion(kafkaListOffsets(topic, partition, -1, -1), 5))
				gone = gone && ok && l.Topics[0].Partitions[0].ErrorCode == 3
			}
		}
		if gone {
			return
		}
	}
}

func kafkaVersion(req kmsg.Request, version int16) kmsg.Request {
	req.SetVersion(version)
	return req
}

func (r *kafkaRun) passBarrier() {
	value := strconv.FormatInt(time.Now().UnixNano(), 10)
	alter := kmsg.NewPtrIncrementalAlterConfigsRequest()
	alter.SetVersion(1)
	res := kmsg.NewIncrementalAlterConfigsRequestResource()
	res.ResourceType, res.ResourceName = kmsg.ConfigResourceTypeTopic, r.barrier
	conf := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
	conf.Name, conf.Value = "retention.ms", &value
	res.Configs = append(res.Configs, conf)
	alter.Resources = append(alter.Resources, res)
	for range attempts(kafkaPatience) {
		if resp, ok := ask[*kmsg.IncrementalAlterConfigsResponse](r, r.side.Any(), alter); ok && resp.Resources[0].ErrorCode == 0 {
			break
		}
	}
	for _, broker := range r.side.Up() {
		for range attempts(kafkaPatience) {
			if r.passed(broker) == value {
				break
			}
		}
	}
}

// passed is what a broker takes the barrier's configuration to be.
func (r *kafkaRun) passed(broker int32) string {
	describe := kmsg.NewPtrDescribeConfigsRequest()
	describe.SetVersion(4)
	res := kmsg.NewDescribeConfigsRequestResource()
	res.ResourceType, res.ResourceName, res.ConfigNames = kmsg.ConfigResourceTypeTopic, r.barrier, []string{"retention.ms"}
	describe.Resources = append(describe.Resources, res)
	resp, ok := ask[*kmsg.DescribeConfigsResponse](r, broker, describe)
	if !ok || len(resp.Resources[0].Configs) == 0 || resp.Resources[0].Configs[0].Value == nil {
		return ""
	}
	return *resp.Resources[0].Configs[0].Value
}

// awaitRebalance waits until a group waits for its members, because of the join that was sent last, or that join has an answer.
func (r *kafkaRun) awaitRebalance(s *kafkaSlot, group string) {
	describe := kmsg.NewPtrDescribeGroupsRequest()
	describe.Groups = []string{group}
	coordinator := int32(1 + slices.Index(r.side.Addrs, s.addr))
	for range attempts(kafkaPatience) {
		s.nc.SetReadDeadline(time.Now().Add(5 * time.Millisecond))
		if _, err := s.in.Peek(1); !errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
		if resp, ok := ask[*kmsg.DescribeGroupsResponse](r, coordinator, describe); ok && resp.Groups[0].State == "PreparingRebalance" {
			break
		}
	}
	s.nc.SetReadDeadline(time.Now().Add(kafkaPatience))
}

// prepareKafka creates the barriers, and waits until groups can be used.
func prepareKafka(side *harness.KafkaSide) {
	r := newKafkaRun(side, kafkaBarrier(0), "", nil)
	defer r.end()
	create := kafkaCreate(kafkaBarrier(0), 1, 1)
	for worker := 1; worker < kafkaDiffWorkers; worker++ {
		create.Topics = append(create.Topics, kafkaCreate(kafkaBarrier(worker), 1, 1).Topics...)
	}
	ask[*kmsg.CreateTopicsResponse](r, side.Any(), kafkaVersion(create, 5))
	r.passBarrier()
	r.awaitGroups()
	if m, ok := ask[*kmsg.MetadataResponse](r, side.Any(), kafkaVersion(kafkaMetadata(), 5)); ok {
		side.Cluster = *m.ClusterID
	}
	if len(side.Addrs) == 1 {
		r.awaitTransactions()
	}
}

// awaitTransactions waits until the only broker coordinates transactions, in every partition of their topic.
func (r *kafkaRun) awaitTransactions() {
	for id := range 8 {
		for range attempts(kafkaPatience) {
			ask[*kmsg.FindCoordinatorResponse](r, 1, kafkaVersion(kafkaFindCoordinator(strconv.Itoa(id), 1), 2))
			if p, ok := ask[*kmsg.InitProducerIDResponse](r, 1, kafkaInitTxns(strconv.Itoa(id))); ok && p.ErrorCode == 0 {
				break
			}
		}
	}
}

// awaitGroups waits until groups can be used, and every broker has producer ids to give.
func (r *kafkaRun) awaitGroups() {
	for range attempts(kafkaPatience) {
		ready := true
		for _, broker := range r.side.Up() {
			p, ok := ask[*kmsg.InitProducerIDResponse](r, broker, kafkaVersion(kafkaInitProducer(-1, -1), 1))
			ready = ready && ok && p.ErrorCode == 0
		}
		for _, group := range []string{"any", "other", "third", "fourth", "fifth", "sixth", "seventh", "eighth"} { // of all partitions
			coordinator := r.coordinator(group)
			if coordinator <= 0 {
				ready = false
				break
			}
			resp, ok := ask[*kmsg.OffsetFetchResponse](r, coordinator, kafkaVersion(kafkaOffsets(group, false), 5))
			ready = ready && ok && resp.ErrorCode == 0
		}
		if ready {
			return
		}
	}
}

// changesBrokers says whether a request may change the configuration of brokers.
func changesBrokers(req kmsg.Request) bool {
	switch x := req.(type) {
	case *kmsg.AlterConfigsRequest:
		return x.Resources[0].ResourceType == kmsg.ConfigResourceTypeBroker
	case *kmsg.IncrementalAlterConfigsRequest:
		return x.Resources[0].ResourceType == kmsg.ConfigResourceTypeBroker
	}
	return false
}

// clean deletes the topics of a run, so that brokers stay small, and what it has told brokers.
func (r *kafkaRun) clean() {
	if slices.ContainsFunc(r.steps, func(st kafkaStep) bool { return st.req != nil && changesBrokers(st.req) }) {
		for _, name := range []string{"1", ""} {
			ask[*kmsg.AlterConfigsResponse](r, r.side.Any(), kafkaVersion(kafkaAlterConfigs(kmsg.ConfigResourceTypeBroker, name, false), 1))
		}
		r.passBarrier()
		r.passBarrier()
	}
	del := kmsg.NewPtrDeleteTopicsRequest()
	del.SetVersion(5)
	for _, name := range kafkaTopics {
		if _, ok := r.topics[name]; ok {
			del.TopicNames = append(del.TopicNames, r.prefix+name)
		}
	}
	if del.TimeoutMillis = 10_000; len(del.TopicNames) > 0 {
		ask[*kmsg.DeleteTopicsResponse](r, r.side.Any(), del)
	}
}
