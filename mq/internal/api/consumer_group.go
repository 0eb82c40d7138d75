package api

import (
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// consumerGroupHeartbeat handles ConsumerGroupHeartbeat (KIP-848). This module's client may ask for a session timeout
// in a tagged field, and the response then has the timeout that applies.
func (s *Server) consumerGroupHeartbeat(cl *call, req *kmsg.ConsumerGroupHeartbeatRequest) {
	sessionMillis, tagged := wire.SessionTimeout(&req.UnknownTags)
	reply := func(r consumergroup.HeartbeatReply) {
		resp := response[*kmsg.ConsumerGroupHeartbeatResponse](cl)
		resp.ErrorCode = int16(r.Code)
		resp.ErrorMessage = apimsg.Optional(r.Message)
		resp.MemberID = apimsg.Optional(r.MemberID)
		resp.MemberEpoch = r.Epoch
		resp.HeartbeatIntervalMillis = int32(r.Interval)
		if tagged {
			wire.SetSessionTimeout(&resp.UnknownTags, int32(r.SessionTimeout))
		}
		if r.Assignment != nil {
			a := kmsg.NewConsumerGroupHeartbeatResponseAssignment()
			for topic, indexes := range byTopic(r.Assignment) {
				a.Topics = append(a.Topics, kmsg.ConsumerGroupHeartbeatResponseAssignmentTopic{TopicID: topic, Partitions: indexes})
			}
			resp.Assignment = &a
		}
		cl.reply(resp)
	}
	refuse := func(code kerr.Code, message string) {
		reply(consumergroup.HeartbeatReply{Code: code, Message: message})
	}

	switch {
	case req.Group == "":
		refuse(kerr.InvalidRequest, "GroupId can't be empty.")
		return
	case req.InstanceID != nil && *req.InstanceID == "":
		refuse(kerr.InvalidRequest, "InstanceId can't be empty.")
		return
	case req.RackID != nil && *req.RackID == "":
		refuse(kerr.InvalidRequest, "RackId can't be empty.")
		return
	case req.MemberEpoch == consumergroup.JoinEpoch && !s.backend.Metadata.Image().ConsumerGroups():
		refuse(kerr.UnsupportedVersion, "Some brokers do not offer the consumer group protocol.")
		return
	}

	hb := consumergroup.Heartbeat{
		MemberID: req.MemberID, Epoch: req.MemberEpoch, InstanceID: apimsg.Text(req.InstanceID), ClientID: cl.clientID, ClientHost: cl.conn.memberHost(),
		RebalanceTimeout: int64(req.RebalanceTimeoutMillis), Rack: req.RackID, Topics: req.SubscribedTopicNames,
		Regex: req.SubscribedTopicRegex, Assignor: req.ServerAssignor, SessionTimeout: int64(sessionMillis),
	}
	if req.Topics != nil { // null means unchanged, and an empty list that the member owns nothing
		hb.Owned = []consumergroup.Partition{}
	}
	for i := range req.Topics {
		for _, index := range req.Topics[i].Partitions {
			hb.Owned = append(hb.Owned, consumergroup.Partition{Topic: req.Topics[i].TopicID, Index: index})
		}
	}
	if cl.version == 0 && hb.MemberID == "" { // later clients choose their ids
		hb.NewMemberID = s.backend.Members.NewMemberID(cl.clientID)
	}
	cl.inline = false // another goroutine may call reply, and must not block on the socket
	s.backend.Consumers.ConsumerHeartbeat(req.Group, hb, reply)
}

// byTopic iterates over the partitions of each topic, in a list that is sorted by topic.
func byTopic(list []consumergroup.Partition) func(yield func(zklayout.ID, []int32) bool) {
	return func(yield func(zklayout.ID, []int32) bool) {
		for len(list) > 0 {
			n := slices.IndexFunc(list, func(p consumergroup.Partition) bool { return p.Topic != list[0].Topic })
			if n < 0 {
				n = len(list)
			}
			indexes := make([]int32, n)
			for i, p := range list[:n] {
				indexes[i] = p.Index
			}
			if !yield(list[0].Topic, indexes) {
				return
			}
			list = list[n:]
		}
	}
}

// The member types of ConsumerGroupDescribe, which say what protocol a member uses.
const (
	memberTypeClassic  = 0
	memberTypeConsumer = 1
)

func (s *Server) consumerGroupDescribe(cl *call, req *kmsg.ConsumerGroupDescribeRequest) {
	resp := response[*kmsg.ConsumerGroupDescribeResponse](cl)
	// This module's client sends the tag as a probe. The echo tells it that heartbeats may ask for a session timeout.
	if millis, tagged := wire.SessionTimeout(&req.UnknownTags); tagged {
		wire.SetSessionTimeout(&resp.UnknownTags, millis)
	}

	for _, name := range apimsg.Distinct(req.Groups) {
		g := kmsg.NewConsumerGroupDescribeResponseGroup()
		g.Group = name
		d, code := s.backend.Consumers.DescribeConsumer(name)
		if name == "" {
			code = kerr.InvalidGroupID
		}
		g.ErrorCode = int16(code)
		if code == kerr.GroupIDNotFound {
			g.ErrorMessage = apimsg.Optional(fmt.Sprintf("Group %.1024s is not a consumer group.", name))
			if classic, _ := s.backend.Groups.Describe(name); classic.State == classicgroup.Dead { // Kafka's tool prints these words
				g.ErrorMessage = apimsg.Optional(fmt.Sprintf("Group %.1024s not found.", name))
			}
		}
		if code == kerr.None {
			g.State = d.State
			g.Epoch = d.Epoch
			g.AssignmentEpoch = d.AssignmentEpoch
			g.AssignorName = d.Assignor
			if req.IncludeAuthorizedOperations {
				g.AuthorizedOperations = groupOperations
			}
		}
		for i := range d.Members {
			m := &d.Members[i]
			r := kmsg.NewConsumerGroupDescribeResponseGroupMember()
			r.MemberID = m.MemberID
			r.InstanceID = apimsg.Optional(m.InstanceID)
			r.RackID = apimsg.Optional(m.Rack)
			r.MemberEpoch = m.Epoch
			r.ClientID = m.ClientID
			r.ClientHost = shownHost(m.ClientHost)
			r.SubscribedTopics = m.Topics
			r.SubscribedTopicRegex = &m.Regex
			r.Assignment.TopicPartitions = s.withTopicNames(m.Assigned)
			r.TargetAssignment.TopicPartitions = s.withTopicNames(m.Target)
			r.MemberType = memberTypeConsumer
			if m.Classic {
				r.MemberType = memberTypeClassic
			}
			g.Members = append(g.Members, r)
		}
		resp.Groups = append(resp.Groups, g)
	}
	cl.reply(resp)
}

// withTopicNames adds topic names to a list of partitions, and omits those of deleted topics.
func (s *Server) withTopicNames(list []consumergroup.Partition) (out []kmsg.AssignmentTopicPartition) {
	img := s.backend.Metadata.Image()
	for id, indexes := range byTopic(list) {
		if t := img.TopicByID(id); t != nil {
			out = append(out, kmsg.AssignmentTopicPartition{TopicID: id, Topic: t.Name, Partitions: indexes})
		}
	}
	return out
}
