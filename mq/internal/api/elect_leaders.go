package api

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

const (
	// electionsMax is how many elections of a request run concurrently.
	electionsMax = 100
	// uncleanElection is the election type that accepts the loss of records; 0 is the preferred one.
	uncleanElection = 1
)

// electLeaders responds to ElectLeaders (KIP-183, KIP-460) after the elections. A null list of topics selects every
// partition that needs an election.
func (s *Server) electLeaders(cl *call, req *kmsg.ElectLeadersRequest) {
	cl.backgroundFor(adminTimeout(req.TimeoutMillis), func(ctx context.Context) {
		fail := func(code kerr.Code) {
			resp := response[*kmsg.ElectLeadersResponse](cl)
			resp.ErrorCode = int16(code)
			cl.reply(resp)
		}
		if req.ElectionType < 0 || req.ElectionType > uncleanElection {
			fail(kerr.InvalidRequest)
			return
		}
		if s.forward(ctx, cl, fail) { // another broker is the controller, and has got the request
			return
		}
		unclean := req.ElectionType == uncleanElection
		topics, all := req.Topics, req.Topics == nil
		if all {
			topics = s.electablePartitions(unclean)
		}
		resp := response[*kmsg.ElectLeadersResponse](cl)
		resp.Topics = s.elect(ctx, topics, unclean)
		if all { // omit the partitions that have got a leader meanwhile
			for i := range resp.Topics {
				t := &resp.Topics[i]
				t.Partitions = slices.DeleteFunc(t.Partitions, func(p kmsg.ElectLeadersResponseTopicPartition) bool {
					return p.ErrorCode == int16(kerr.ElectionNotNeeded)
				})
			}
		}
		s.replyToChange(cl, resp) // waits until the other brokers show the new leaders
	})
}

// electablePartitions returns the partitions whose leader an election could change.
func (s *Server) electablePartitions(unclean bool) []kmsg.ElectLeadersRequestTopic {
	var topics []kmsg.ElectLeadersRequestTopic
	img := s.backend.Metadata.Image()
	for _, name := range img.TopicNames() {
		t := kmsg.ElectLeadersRequestTopic{Topic: name}
		for i := range img.Topics.Get(name).Partitions {
			p := &img.Topics.Get(name).Partitions[i]
			leader := img.Leader(p)
			wantsPreferred := !unclean && len(p.Replicas) > 0 && leader != p.Replicas[0]
			if leader == zklayout.NoLeader || wantsPreferred {
				t.Partitions = append(t.Partitions, int32(i))
			}
		}
		if len(t.Partitions) > 0 {
			topics = append(topics, t)
		}
	}
	return topics
}

// elect runs the elections concurrently, and returns the result of each.
func (s *Server) elect(ctx context.Context, topics []kmsg.ElectLeadersRequestTopic, unclean bool) []kmsg.ElectLeadersResponseTopic {
	out := make([]kmsg.ElectLeadersResponseTopic, len(topics))
	var group errgroup.Group
	group.SetLimit(electionsMax)
	for i := range topics {
		t, rt := &topics[i], &out[i]
		*rt = kmsg.NewElectLeadersResponseTopic()
		rt.Topic = t.Topic
		rt.Partitions = make([]kmsg.ElectLeadersResponseTopicPartition, len(t.Partitions))
		for j, partition := range t.Partitions {
			group.Go(func() error {
				o := s.backend.Admin.ElectLeader(ctx, t.Topic, partition, unclean)
				rp := &rt.Partitions[j]
				*rp = kmsg.NewElectLeadersResponseTopicPartition()
				rp.Partition = partition
				rp.ErrorCode = int16(o.Code)
				rp.ErrorMessage = apimsg.Optional(o.Text)
				return nil
			})
		}
	}
	_ = group.Wait() // each result has its own error
	return out
}
