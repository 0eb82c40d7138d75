package api

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

func (a *access) shareGroupHeartbeat(req *kmsg.ShareGroupHeartbeatRequest, no *kmsg.ShareGroupHeartbeatResponse) bool {
	return passes(&no.ErrorCode, a.needSubscription(req.GroupID, req.SubscribedTopicNames))
}

func (a *access) shareGroupDescribe(req *kmsg.ShareGroupDescribeRequest, no *kmsg.ShareGroupDescribeResponse) bool {
	refusal := func(name *string, code int16) kmsg.ShareGroupDescribeResponseGroup {
		g := kmsg.NewShareGroupDescribeResponseGroup()
		g.GroupID, g.ErrorCode = *name, code
		return g
	}
	req.GroupIDs = distinct(req.GroupIDs)
	no.Groups = sift(&req.GroupIDs, a.needDescribeGroup, refusal)
	hidden := func(m kmsg.ShareGroupDescribeResponseGroupMember) bool {
		return slices.ContainsFunc(m.SubscribedTopicNames, func(topic string) bool { return !a.sees(topic) })
	}
	amend(a, func(resp *kmsg.ShareGroupDescribeResponse) {
		for i := range resp.Groups {
			g := &resp.Groups[i]
			if a.narrow(&g.AuthorizedOperations, acl.Group, g.GroupID); slices.ContainsFunc(g.Members, hidden) {
				*g = refusal(&g.GroupID, int16(kerr.TopicAuthorizationFailed))
			}
		}
	})
	return beside(a, len(req.GroupIDs), no, func(r *kmsg.ShareGroupDescribeResponse) *[]kmsg.ShareGroupDescribeResponseGroup { return &r.Groups })
}

// shareFetch and shareAcknowledge leave the topics to the queues, which get the call as backend.Rights.
func (a *access) shareFetch(req *kmsg.ShareFetchRequest, no *kmsg.ShareFetchResponse) bool {
	return passes(&no.ErrorCode, a.need(acl.Read, acl.Group, text(req.GroupID)))
}

func (a *access) shareAcknowledge(req *kmsg.ShareAcknowledgeRequest, no *kmsg.ShareAcknowledgeResponse) bool {
	return passes(&no.ErrorCode, a.need(acl.Read, acl.Group, text(req.GroupID)))
}

// NeedRead implements backend.Rights.
func (cl *call) NeedRead(topic layout.ID) kerr.Code {
	if cl.access == nil {
		return kerr.None
	}
	cl.access.renew()
	return cl.access.needTopic(acl.Read, "", topic, 0)
}

// CanWrite implements backend.Rights.
func (cl *call) CanWrite(topic string) bool { return cl.access.can(acl.Write, acl.Topic, topic) }

// NeedWrite implements backend.Rights.
func (cl *call) NeedWrite(topic string) kerr.Code {
	if backend.InternalTopic(topic) {
		return kerr.InvalidTopicException
	}
	return cl.access.need(acl.Write, acl.Topic, topic)
}

func (a *access) writeShareGroupState(_ *kmsg.WriteShareGroupStateRequest, no *kmsg.WriteShareGroupStateResponse) bool {
	refusal := share.Response{Code: a.needCluster(acl.ClusterAction)}
	no.UnknownTags.Set(share.CallTag, refusal.Encode())
	return refusal.Code == kerr.None
}

// describeShareGroupOffsets refuses a hidden topic that the request names, and leaves out one that it does not.
func (a *access) describeShareGroupOffsets(req *kmsg.DescribeShareGroupOffsetsRequest, no *kmsg.DescribeShareGroupOffsetsResponse) bool {
	type (
		asked    = kmsg.DescribeShareGroupOffsetsRequestGroup
		answered = kmsg.DescribeShareGroupOffsetsResponseGroup
		topic    = kmsg.DescribeShareGroupOffsetsResponseGroupTopic
	)
	req.Groups = once(req.Groups, func(g *asked) string { return g.GroupID })
	no.Groups = sift(&req.Groups, func(g *asked) kerr.Code { return a.needDescribeGroup(&g.GroupID) },
		func(g *asked, code int16) answered { return answered{GroupID: g.GroupID, ErrorCode: code} })
	refused := map[string][]topic{}
	for i, g := range req.Groups {
		refused[g.GroupID] = sift(&req.Groups[i].Topics, func(t *kmsg.DescribeShareGroupOffsetsRequestGroupTopic) kerr.Code {
			return a.need(acl.Describe, acl.Topic, t.Topic)
		}, func(t *kmsg.DescribeShareGroupOffsetsRequestGroupTopic, code int16) topic {
			out := topic{Topic: t.Topic}
			for _, index := range t.Partitions {
				out.Partitions = append(out.Partitions, kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition{Partition: index, StartOffset: -1, Lag: -1, ErrorCode: code})
			}
			return out
		})
	}
	amend(a, func(resp *kmsg.DescribeShareGroupOffsetsResponse) {
		for i, g := range resp.Groups {
			resp.Groups[i].Topics = append(slices.DeleteFunc(g.Topics, func(t topic) bool { return !a.sees(t.Topic) }), refused[g.GroupID]...)
		}
	})
	return beside(a, len(req.Groups), no, func(r *kmsg.DescribeShareGroupOffsetsResponse) *[]answered { return &r.Groups })
}

func (a *access) alterShareGroupOffsets(req *kmsg.AlterShareGroupOffsetsRequest, no *kmsg.AlterShareGroupOffsetsResponse) bool {
	if !passes(&no.ErrorCode, a.need(acl.Read, acl.Group, req.GroupID)) {
		return false
	}
	no.Topics = sift(&req.Topics, func(t *kmsg.AlterShareGroupOffsetsRequestTopic) kerr.Code {
		return a.need(acl.Read, acl.Topic, t.Topic)
	}, func(t *kmsg.AlterShareGroupOffsetsRequestTopic, code int16) kmsg.AlterShareGroupOffsetsResponseTopic {
		out := kmsg.AlterShareGroupOffsetsResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			out.Partitions = append(out.Partitions, kmsg.AlterShareGroupOffsetsResponseTopicPartition{Partition: p.Partition, ErrorCode: code})
		}
		return out
	})
	return beside(a, len(req.Topics), no, func(r *kmsg.AlterShareGroupOffsetsResponse) *[]kmsg.AlterShareGroupOffsetsResponseTopic {
		return &r.Topics
	})
}

func (a *access) deleteShareGroupOffsets(req *kmsg.DeleteShareGroupOffsetsRequest, no *kmsg.DeleteShareGroupOffsetsResponse) bool {
	if !passes(&no.ErrorCode, a.need(acl.Delete, acl.Group, req.GroupID)) {
		return false
	}
	no.Topics = sift(&req.Topics, func(t *kmsg.DeleteShareGroupOffsetsRequestTopic) kerr.Code {
		return a.need(acl.Read, acl.Topic, t.Topic)
	}, func(t *kmsg.DeleteShareGroupOffsetsRequestTopic, code int16) kmsg.DeleteShareGroupOffsetsResponseTopic {
		return kmsg.DeleteShareGroupOffsetsResponseTopic{Topic: t.Topic, ErrorCode: code}
	})
	return beside(a, len(req.Topics), no, func(r *kmsg.DeleteShareGroupOffsetsResponse) *[]kmsg.DeleteShareGroupOffsetsResponseTopic {
		return &r.Topics
	})
}
