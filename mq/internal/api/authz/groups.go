package authz

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// The ACL rules for groups and their offsets. A rule runs before its request's handler, and returns whether the handler
// is to run. If not, the client gets the response denied, which the rule has filled in. Rules work in three ways:
//   - permits decides on a whole request, and stores the error code.
//   - removeDenied takes the denied items out of a request, and returns a refusal for each. mergeDenied has those added
//     to the handler's response, and returns false if all items were denied.
//   - amend registers a change to the handler's response, such as hiding topics.

func (a *Access) findCoordinator(req *kmsg.FindCoordinatorRequest, denied *kmsg.FindCoordinatorResponse) bool {
	check := func(key *string) kerr.Code {
		switch req.CoordinatorType {
		case apimsg.CoordinatorGroup:
			return a.Need(acl.Describe, acl.Group, *key)
		case apimsg.CoordinatorTransaction:
			return a.Need(acl.Describe, acl.Txn, *key)
		}
		return a.needCluster(acl.ClusterAction)
	}
	if req.Version < apimsg.FindManyVersion {
		denied.NodeID = -1
		denied.Port = -1
		return permits(&denied.ErrorCode, check(&req.CoordinatorKey))
	}
	req.CoordinatorKeys = apimsg.Distinct(req.CoordinatorKeys)
	denied.Coordinators = removeDenied(&req.CoordinatorKeys, check, func(key *string, code int16) kmsg.FindCoordinatorResponseCoordinator {
		return kmsg.FindCoordinatorResponseCoordinator{Key: *key, NodeID: -1, Port: -1, ErrorCode: code}
	})
	return mergeDenied(a, len(req.CoordinatorKeys), denied, func(r *kmsg.FindCoordinatorResponse) *[]kmsg.FindCoordinatorResponseCoordinator {
		return &r.Coordinators
	})
}

func (a *Access) joinGroup(req *kmsg.JoinGroupRequest, denied *kmsg.JoinGroupResponse) bool {
	return permits(&denied.ErrorCode, a.Need(acl.Read, acl.Group, req.Group))
}

func (a *Access) syncGroup(req *kmsg.SyncGroupRequest, denied *kmsg.SyncGroupResponse) bool {
	return permits(&denied.ErrorCode, a.Need(acl.Read, acl.Group, req.Group))
}

func (a *Access) heartbeat(req *kmsg.HeartbeatRequest, denied *kmsg.HeartbeatResponse) bool {
	return permits(&denied.ErrorCode, a.Need(acl.Read, acl.Group, req.Group))
}

func (a *Access) leaveGroup(req *kmsg.LeaveGroupRequest, denied *kmsg.LeaveGroupResponse) bool {
	return permits(&denied.ErrorCode, a.Need(acl.Read, acl.Group, req.Group))
}

// needSubscription checks that the client may be a member of a group with these topics.
func (a *Access) needSubscription(group string, topics []string) kerr.Code {
	if code := a.Need(acl.Read, acl.Group, group); code != kerr.None {
		return code
	}
	for _, topic := range topics {
		if code := a.Need(acl.Describe, acl.Topic, topic); code != kerr.None {
			return code
		}
	}
	return kerr.None
}

// consumerGroupHeartbeat also hides assigned topics that the member may not describe, which a regex can match.
func (a *Access) consumerGroupHeartbeat(req *kmsg.ConsumerGroupHeartbeatRequest, denied *kmsg.ConsumerGroupHeartbeatResponse) bool {
	amend(a, func(resp *kmsg.ConsumerGroupHeartbeatResponse) {
		if resp.Assignment == nil {
			return
		}
		img := a.cfg.Metadata.Image() // the assignment may be newer than the request
		resp.Assignment.Topics = slices.DeleteFunc(resp.Assignment.Topics, func(t kmsg.ConsumerGroupHeartbeatResponseAssignmentTopic) bool {
			return !a.canDescribe(apimsg.TopicName(img, t.TopicID))
		})
	})
	return permits(&denied.ErrorCode, a.needSubscription(req.Group, req.SubscribedTopicNames))
}

func (a *Access) needDescribeGroup(name *string) kerr.Code {
	return a.Need(acl.Describe, acl.Group, *name)
}

func (a *Access) consumerGroupDescribe(req *kmsg.ConsumerGroupDescribeRequest, denied *kmsg.ConsumerGroupDescribeResponse) bool {
	refusal := func(name *string, code int16) kmsg.ConsumerGroupDescribeResponseGroup {
		g := kmsg.NewConsumerGroupDescribeResponseGroup()
		g.Group = *name
		g.ErrorCode = code
		return g
	}
	req.Groups = apimsg.Distinct(req.Groups)
	denied.Groups = removeDenied(&req.Groups, a.needDescribeGroup, refusal)
	hidden := func(t kmsg.AssignmentTopicPartition) bool { return !a.canDescribe(t.Topic) }
	hasHiddenTopic := func(m kmsg.ConsumerGroupDescribeResponseGroupMember) bool {
		return slices.ContainsFunc(m.Assignment.TopicPartitions, hidden) || slices.ContainsFunc(m.TargetAssignment.TopicPartitions, hidden)
	}
	amend(a, func(resp *kmsg.ConsumerGroupDescribeResponse) {
		for i := range resp.Groups {
			g := &resp.Groups[i]
			a.Narrow(&g.AuthorizedOperations, acl.Group, g.Group) // leaves only the client's own operations
			if slices.ContainsFunc(g.Members, hasHiddenTopic) {
				*g = refusal(&g.Group, int16(kerr.TopicAuthorizationFailed))
			}
		}
	})
	return mergeDenied(a, len(req.Groups), denied, func(r *kmsg.ConsumerGroupDescribeResponse) *[]kmsg.ConsumerGroupDescribeResponseGroup {
		return &r.Groups
	})
}

func (a *Access) describeGroups(req *kmsg.DescribeGroupsRequest, denied *kmsg.DescribeGroupsResponse) bool {
	req.Groups = apimsg.Distinct(req.Groups)
	denied.Groups = removeDenied(&req.Groups, a.needDescribeGroup, func(name *string, code int16) kmsg.DescribeGroupsResponseGroup {
		g := kmsg.NewDescribeGroupsResponseGroup()
		g.Group = *name
		g.ErrorCode = code
		return g
	})
	amend(a, func(resp *kmsg.DescribeGroupsResponse) {
		for i := range resp.Groups {
			a.Narrow(&resp.Groups[i].AuthorizedOperations, acl.Group, resp.Groups[i].Group)
		}
	})
	return mergeDenied(a, len(req.Groups), denied, func(r *kmsg.DescribeGroupsResponse) *[]kmsg.DescribeGroupsResponseGroup { return &r.Groups })
}

func (a *Access) listGroups(_ *kmsg.ListGroupsRequest, _ *kmsg.ListGroupsResponse) bool {
	if !a.CanCluster(acl.Describe) {
		amend(a, func(resp *kmsg.ListGroupsResponse) {
			resp.Groups = slices.DeleteFunc(resp.Groups, func(g kmsg.ListGroupsResponseGroup) bool { return !a.Can(acl.Describe, acl.Group, g.Group) })
		})
	}
	return true
}

func (a *Access) deleteGroups(req *kmsg.DeleteGroupsRequest, denied *kmsg.DeleteGroupsResponse) bool {
	denied.Groups = removeDenied(&req.Groups, func(name *string) kerr.Code {
		return a.Need(acl.Delete, acl.Group, *name)
	}, func(name *string, code int16) kmsg.DeleteGroupsResponseGroup {
		return kmsg.DeleteGroupsResponseGroup{Group: *name, ErrorCode: code}
	})
	return mergeDenied(a, len(req.Groups), denied, func(r *kmsg.DeleteGroupsResponse) *[]kmsg.DeleteGroupsResponseGroup { return &r.Groups })
}

func (a *Access) offsetCommit(req *kmsg.OffsetCommitRequest, denied *kmsg.OffsetCommitResponse) bool {
	groupCode := a.Need(acl.Read, acl.Group, req.Group)
	denied.Topics = removeDenied(&req.Topics, func(t *kmsg.OffsetCommitRequestTopic) kerr.Code {
		return cmp.Or(groupCode, a.needTopic(acl.Read, t.Topic, t.TopicID, apimsg.OffsetIDsVersion))
	}, func(t *kmsg.OffsetCommitRequestTopic, code int16) kmsg.OffsetCommitResponseTopic {
		out := kmsg.OffsetCommitResponseTopic{Topic: t.Topic, TopicID: t.TopicID}
		for _, p := range t.Partitions {
			out.Partitions = append(out.Partitions, kmsg.OffsetCommitResponseTopicPartition{Partition: p.Partition, ErrorCode: code})
		}
		return out
	})
	return groupCode == kerr.None && mergeDenied(a, len(req.Topics), denied, func(r *kmsg.OffsetCommitResponse) *[]kmsg.OffsetCommitResponseTopic { return &r.Topics })
}

// offsetFetch checks groups before the handler, and topics after it. A denied topic gets an error if the request names
// it, and is omitted otherwise.
func (a *Access) offsetFetch(req *kmsg.OffsetFetchRequest, denied *kmsg.OffsetFetchResponse) bool {
	if req.Version >= apimsg.OffsetFetchGroupsVersion {
		return a.offsetFetchGroups(req, denied)
	}
	if !permits(&denied.ErrorCode, a.needDescribeGroup(&req.Group)) {
		if req.Version >= 2 {
			return false
		}
		for _, t := range req.Topics { // earlier versions have no top-level error code
			out := kmsg.OffsetFetchResponseTopic{Topic: t.Topic}
			for _, p := range t.Partitions {
				out.Partitions = append(out.Partitions, kmsg.OffsetFetchResponseTopicPartition(apimsg.NoOffset(p, kerr.GroupAuthorizationFailed)))
			}
			denied.Topics = append(denied.Topics, out)
		}
		return false
	}

	amend(a, func(resp *kmsg.OffsetFetchResponse) {
		asksForAll := req.Topics == nil
		resp.Topics = slices.DeleteFunc(resp.Topics, func(t kmsg.OffsetFetchResponseTopic) bool { return asksForAll && !a.canDescribe(t.Topic) })
		for _, t := range resp.Topics {
			code := a.Need(acl.Describe, acl.Topic, t.Topic)
			if code == kerr.None {
				continue
			}
			for i := range t.Partitions {
				t.Partitions[i] = kmsg.OffsetFetchResponseTopicPartition(apimsg.NoOffset(t.Partitions[i].Partition, code))
			}
		}
	})
	return true
}

func (a *Access) offsetFetchGroups(req *kmsg.OffsetFetchRequest, denied *kmsg.OffsetFetchResponse) bool {
	req.Groups = apimsg.DistinctBy(req.Groups, func(g *kmsg.OffsetFetchRequestGroup) string { return g.Group })
	denied.Groups = removeDenied(&req.Groups, func(g *kmsg.OffsetFetchRequestGroup) kerr.Code {
		return a.needDescribeGroup(&g.Group)
	}, func(g *kmsg.OffsetFetchRequestGroup, code int16) kmsg.OffsetFetchResponseGroup {
		return kmsg.OffsetFetchResponseGroup{Group: g.Group, ErrorCode: code}
	})
	amend(a, func(resp *kmsg.OffsetFetchResponse) {
		for i := range resp.Groups {
			g := &resp.Groups[i]
			asksForAll := req.Groups[i].Topics == nil // the response has the groups in the order of the request
			g.Topics = slices.DeleteFunc(g.Topics, func(t kmsg.OffsetFetchResponseGroupTopic) bool {
				return asksForAll && !a.canDescribe(cmp.Or(t.Topic, apimsg.TopicName(a.img, t.TopicID)))
			})
			for _, t := range g.Topics {
				code := a.needTopic(acl.Describe, t.Topic, t.TopicID, apimsg.OffsetIDsVersion)
				if code == kerr.None {
					continue
				}
				for j := range t.Partitions {
					t.Partitions[j] = apimsg.NoOffset(t.Partitions[j].Partition, code)
				}
			}
		}
	})
	return mergeDenied(a, len(req.Groups), denied, func(r *kmsg.OffsetFetchResponse) *[]kmsg.OffsetFetchResponseGroup { return &r.Groups })
}

func (a *Access) offsetDelete(req *kmsg.OffsetDeleteRequest, denied *kmsg.OffsetDeleteResponse) bool {
	if !permits(&denied.ErrorCode, a.Need(acl.Delete, acl.Group, req.Group)) {
		return false
	}
	refused := removeDenied(&req.Topics, func(t *kmsg.OffsetDeleteRequestTopic) kerr.Code {
		return a.Need(acl.Read, acl.Topic, t.Topic)
	}, func(t *kmsg.OffsetDeleteRequestTopic, code int16) kmsg.OffsetDeleteResponseTopic {
		out := kmsg.OffsetDeleteResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			out.Partitions = append(out.Partitions, kmsg.OffsetDeleteResponseTopicPartition{Partition: p.Partition, ErrorCode: code})
		}
		return out
	})
	amend(a, func(resp *kmsg.OffsetDeleteResponse) {
		if resp.ErrorCode == 0 {
			resp.Topics = append(resp.Topics, refused...)
		}
	})
	return true
}
