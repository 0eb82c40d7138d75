package authz

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// The rules for topics as a whole. A client that may not describe a topic does not learn whether it exists.

// needCreate checks that the client may create a topic. The right to create on the cluster covers every topic but the
// barred ones, which are private to gateways.
func (a *Access) needCreate(topic string) kerr.Code {
	if a.CanCluster(acl.Create) && !a.IsBarred(acl.Describe, acl.Topic, topic) {
		return kerr.None
	}
	return a.Need(acl.Create, acl.Topic, topic)
}

// CanAutoCreate reports whether the client's Metadata request may create a topic.
func (a *Access) CanAutoCreate(topic string) bool {
	return a.canDescribe(topic) && (a.CanCluster(acl.Create) || a.Can(acl.Create, acl.Topic, topic))
}

// metadata lets the handler describe everything, and then removes what the client may not see. See also CanAutoCreate.
func (a *Access) metadata(req *kmsg.MetadataRequest, _ *kmsg.MetadataResponse) bool {
	all := len(req.Topics) == 0
	creates := a.cfg.AutoCreates && (req.AllowAutoTopicCreation || req.Version < 4) // version 4 added the flag
	amend(a, func(resp *kmsg.MetadataResponse) {
		a.narrowCluster(&resp.AuthorizedOperations)
		if all {
			resp.Topics = slices.DeleteFunc(resp.Topics, func(t kmsg.MetadataResponseTopic) bool { return !a.canDescribe(apimsg.Text(t.Topic)) })
		}
		for i := range resp.Topics {
			t := &resp.Topics[i]
			if t.Topic == nil { // an unknown topic id, which has no name to check
				continue
			}
			code := a.Need(acl.Describe, acl.Topic, *t.Topic)
			if code == kerr.None && creates && t.ErrorCode == int16(kerr.UnknownTopicOrPartition) {
				code = a.needCreate(*t.Topic)
			}
			if code == kerr.None {
				a.Narrow(&t.AuthorizedOperations, acl.Topic, *t.Topic)
			} else { // the response is in the order of the request, so this reveals nothing new
				*t = apimsg.UnknownTopic(req.Topics[i].Topic, req.Topics[i].TopicID, code)
			}
		}
	})
	return true
}

// describeTopicPartitions rewrites a request for all topics to name the visible ones: a cursor would reveal others.
func (a *Access) describeTopicPartitions(req *kmsg.DescribeTopicPartitionsRequest, denied *kmsg.DescribeTopicPartitionsResponse) bool {
	if len(req.Topics) == 0 {
		a.nameVisibleTopics(req)
	} else if req.Cursor != nil && !namesCursorTopic(req) {
		req.Cursor.Partition = -1 // the request is invalid; this makes the handler refuse it even after the changes below
	}

	resumes := req.Cursor != nil && req.Cursor.Partition >= 0
	if resumes {
		onEarlierPage := func(t kmsg.DescribeTopicPartitionsRequestTopic) bool { return t.Topic < req.Cursor.Topic }
		req.Topics = slices.DeleteFunc(req.Topics, onEarlierPage)
	}
	denied.Topics = removeDenied(&req.Topics, func(t *kmsg.DescribeTopicPartitionsRequestTopic) kerr.Code {
		return a.Need(acl.Describe, acl.Topic, t.Topic)
	}, func(t *kmsg.DescribeTopicPartitionsRequestTopic, code int16) kmsg.DescribeTopicPartitionsResponseTopic {
		return apimsg.DescribedPage(new(apimsg.UnknownTopic(new(t.Topic), [16]byte{}, kerr.Code(code))))
	})
	if resumes && !namesCursorTopic(req) { // that topic is denied or gone, so the page begins with the next one
		req.Cursor = nil
	}

	amend(a, func(resp *kmsg.DescribeTopicPartitionsResponse) {
		for i := range resp.Topics {
			a.Narrow(&resp.Topics[i].AuthorizedOperations, acl.Topic, apimsg.Text(resp.Topics[i].Topic))
		}
		resp.Topics = append(resp.Topics, denied.Topics...)
	})
	return len(req.Topics) > 0
}

func (a *Access) nameVisibleTopics(req *kmsg.DescribeTopicPartitionsRequest) {
	for _, name := range a.img.TopicNames() {
		if a.canDescribe(name) {
			req.Topics = append(req.Topics, kmsg.DescribeTopicPartitionsRequestTopic{Topic: name})
		}
	}
}

func namesCursorTopic(req *kmsg.DescribeTopicPartitionsRequest) bool {
	return slices.ContainsFunc(req.Topics, func(t kmsg.DescribeTopicPartitionsRequestTopic) bool { return t.Topic == req.Cursor.Topic })
}

func (a *Access) createTopics(req *kmsg.CreateTopicsRequest, denied *kmsg.CreateTopicsResponse) bool {
	denied.Topics = removeDenied(&req.Topics, func(t *kmsg.CreateTopicsRequestTopic) kerr.Code {
		return a.needCreate(t.Topic)
	}, func(t *kmsg.CreateTopicsRequestTopic, code int16) kmsg.CreateTopicsResponseTopic {
		out := kmsg.NewCreateTopicsResponseTopic()
		out.Topic = t.Topic
		out.ErrorCode = code
		return out
	})
	asksForPolicy := wire.Tagged(&req.UnknownTags, wire.PolicyTag) != nil
	amend(a, func(resp *kmsg.CreateTopicsResponse) {
		for i := range resp.Topics {
			if t := &resp.Topics[i]; t.ErrorCode == 0 && !a.Can(acl.DescribeConfigs, acl.Topic, t.Topic) {
				t.ConfigErrorCode = int16(kerr.TopicAuthorizationFailed)
				t.Configs = visibleConfigs(t.Configs, asksForPolicy)
				t.NumPartitions = -1
				t.ReplicationFactor = -1
			}
		}
	})
	return mergeDenied(a, len(req.Topics), denied, func(r *kmsg.CreateTopicsResponse) *[]kmsg.CreateTopicsResponseTopic { return &r.Topics })
}

// visibleConfigs returns what the creator of a topic learns of its configuration without the right to describe that.
func visibleConfigs(all []kmsg.CreateTopicsResponseTopicConfig, asksForPolicy bool) []kmsg.CreateTopicsResponseTopicConfig {
	if !asksForPolicy {
		return nil
	}
	return slices.DeleteFunc(all, func(c kmsg.CreateTopicsResponseTopicConfig) bool { return c.Name != backend.CleanupPolicy })
}

func (a *Access) deleteTopics(req *kmsg.DeleteTopicsRequest, denied *kmsg.DeleteTopicsResponse) bool {
	// Version 6 replaces TopicNames by Topics, each of which has a name or an id.
	refusedNames := removeDenied(&req.TopicNames, func(name *string) kerr.Code {
		return a.needDelete(*name)
	}, func(name *string, code int16) kmsg.DeleteTopicsResponseTopic {
		return kmsg.DeleteTopicsResponseTopic{Topic: new(*name), ErrorCode: code}
	})
	refusedTopics := removeDenied(&req.Topics, func(t *kmsg.DeleteTopicsRequestTopic) kerr.Code {
		switch {
		case t.Topic == nil:
			return cmp.Or(a.NeedTopicID(acl.Describe, t.TopicID), a.NeedTopicID(acl.Delete, t.TopicID))
		case t.TopicID != [16]byte{}:
			return kerr.InvalidRequest // name and id might refer to two topics
		}
		return a.needDelete(*t.Topic)
	}, func(t *kmsg.DeleteTopicsRequestTopic, code int16) kmsg.DeleteTopicsResponseTopic {
		out := kmsg.DeleteTopicsResponseTopic{Topic: t.Topic, TopicID: t.TopicID, ErrorCode: code}
		if name := apimsg.TopicName(a.img, t.TopicID); t.Topic == nil && a.canDescribe(name) {
			out.Topic = apimsg.Optional(name)
		}
		return out
	})
	denied.Topics = append(refusedNames, refusedTopics...)
	return mergeDenied(a, len(req.Topics)+len(req.TopicNames), denied, func(r *kmsg.DeleteTopicsResponse) *[]kmsg.DeleteTopicsResponseTopic { return &r.Topics })
}

func (a *Access) needDelete(topic string) kerr.Code { return a.Need(acl.Delete, acl.Topic, topic) }

func (a *Access) createPartitions(req *kmsg.CreatePartitionsRequest, denied *kmsg.CreatePartitionsResponse) bool {
	denied.Topics = removeDenied(&req.Topics, func(t *kmsg.CreatePartitionsRequestTopic) kerr.Code {
		return a.Need(acl.Alter, acl.Topic, t.Topic)
	}, func(t *kmsg.CreatePartitionsRequestTopic, code int16) kmsg.CreatePartitionsResponseTopic {
		return kmsg.CreatePartitionsResponseTopic{Topic: t.Topic, ErrorCode: code}
	})
	return mergeDenied(a, len(req.Topics), denied, func(r *kmsg.CreatePartitionsResponse) *[]kmsg.CreatePartitionsResponseTopic { return &r.Topics })
}
