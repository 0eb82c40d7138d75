package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
)

// deleteTopics responds to DeleteTopics when clients no longer see the topics. Their data is deleted later.
func (s *Server) deleteTopics(cl *call, req *kmsg.DeleteTopicsRequest) {
	detachCondition(&req.UnknownTags)
	cl.backgroundFor(adminTimeout(req.TimeoutMillis), func(ctx context.Context) {
		topics := req.Topics
		if cl.version < 6 { // these versions list only names
			for _, name := range req.TopicNames {
				topics = append(topics, kmsg.DeleteTopicsRequestTopic{Topic: &name})
			}
		}
		resp := response[*kmsg.DeleteTopicsResponse](cl)
		addResult := func(t *kmsg.DeleteTopicsRequestTopic, out backend.Outcome) {
			r := kmsg.DeleteTopicsResponseTopic{Topic: t.Topic, TopicID: t.TopicID, ErrorCode: int16(out.Code), ErrorMessage: apimsg.Optional(out.Text)}
			resp.Topics = append(resp.Topics, r)
		}
		fail := func(code kerr.Code) {
			for i := range topics {
				addResult(&topics[i], backend.Outcome{Code: code})
			}
			cl.reply(resp)
		}
		condition, out := conditionOf(&req.UnknownTags)
		if out.Code != kerr.None {
			fail(out.Code)
			return
		}
		if s.forward(ctx, cl, fail) { // another broker is the controller, and the client has its response
			return
		}
		outcomes := make([]backend.Outcome, len(topics))
		var deleting bulkio.Group
		for i := range topics {
			deleting.Go(func() { outcomes[i] = s.deleteTopic(ctx, &topics[i], condition) })
		}
		deleting.Wait()
		for i := range topics {
			addResult(&topics[i], outcomes[i])
		}
		s.replyToChange(cl, resp) // waits until the other brokers show the deletion
	})
}

// deleteTopic deletes one topic by name or by id, and fills in the other of the two for the response.
func (s *Server) deleteTopic(ctx context.Context, t *kmsg.DeleteTopicsRequestTopic, condition *share.TopicCondition) backend.Outcome {
	img := s.backend.Metadata.Image()
	var id zklayout.ID // zero matches any topic of that name
	if t.Topic == nil {
		known := img.TopicByID(zklayout.ID(t.TopicID))
		if known == nil {
			return backend.Outcome{Code: kerr.UnknownTopicID}
		}
		t.Topic = &known.Name
		id = known.ID
	} else if known := img.Topics.Get(*t.Topic); known != nil {
		t.TopicID = known.ID
	}
	if out := s.checkTopicChange(*t.Topic, deleteWhole); out.Code != kerr.None {
		return out
	}
	out := s.deleteOnCondition(ctx, *t.Topic, id, condition)
	if out.Code == kerr.UnknownTopicOrPartition && !id.IsZero() {
		out.Code = kerr.UnknownTopicID
	}
	return out
}
