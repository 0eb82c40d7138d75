package authz

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backupwire"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// The rules for configurations and for the cluster itself.

// narrowCluster reduces the cluster's authorized operations in a response (KIP-430) to the client's. A client that may
// not describe the cluster gets none. A negative value stays: the client has not asked for the operations.
func (a *Access) narrowCluster(operations *int32) {
	if *operations > 0 && !a.CanCluster(acl.Describe) {
		*operations = 0
	}
	a.Narrow(operations, acl.Cluster, acl.ClusterName)
}

func (a *Access) describeCluster(_ *kmsg.DescribeClusterRequest, _ *kmsg.DescribeClusterResponse) bool {
	amend(a, func(resp *kmsg.DescribeClusterResponse) { a.narrowCluster(&resp.ClusterAuthorizedOperations) })
	return true
}

func (a *Access) needConfigs(op acl.Operation, kind kmsg.ConfigResourceType, name string) kerr.Code {
	switch kind {
	case kmsg.ConfigResourceTypeTopic:
		return a.Need(op, acl.Topic, name)
	case kmsg.ConfigResourceTypeGroupConfig:
		return a.Need(op, acl.Group, name)
	}
	return a.needCluster(op)
}

func (a *Access) describeConfigs(req *kmsg.DescribeConfigsRequest, denied *kmsg.DescribeConfigsResponse) bool {
	denied.Resources = removeDenied(&req.Resources, func(r *kmsg.DescribeConfigsRequestResource) kerr.Code {
		return a.needConfigs(acl.DescribeConfigs, r.ResourceType, r.ResourceName)
	}, func(r *kmsg.DescribeConfigsRequestResource, code int16) kmsg.DescribeConfigsResponseResource {
		return kmsg.DescribeConfigsResponseResource{ResourceType: r.ResourceType, ResourceName: r.ResourceName, ErrorCode: code}
	})
	return mergeDenied(a, len(req.Resources), denied, func(r *kmsg.DescribeConfigsResponse) *[]kmsg.DescribeConfigsResponseResource { return &r.Resources })
}

func (a *Access) alterConfigs(req *kmsg.AlterConfigsRequest, denied *kmsg.AlterConfigsResponse) bool {
	denied.Resources = removeDenied(&req.Resources, func(r *kmsg.AlterConfigsRequestResource) kerr.Code {
		changes := map[string]*string{}
		for _, c := range r.Configs {
			changes[c.Name] = new(apimsg.Text(c.Value))
		}
		return a.needAlterConfigs(backend.Resource{Type: r.ResourceType, Name: r.ResourceName}, changes)
	}, func(r *kmsg.AlterConfigsRequestResource, code int16) kmsg.AlterConfigsResponseResource {
		return kmsg.AlterConfigsResponseResource{ResourceType: r.ResourceType, ResourceName: r.ResourceName, ErrorCode: code}
	})
	return mergeDenied(a, len(req.Resources), denied, func(r *kmsg.AlterConfigsResponse) *[]kmsg.AlterConfigsResponseResource { return &r.Resources })
}

func (a *Access) incrementalAlterConfigs(req *kmsg.IncrementalAlterConfigsRequest, denied *kmsg.IncrementalAlterConfigsResponse) bool {
	denied.Resources = removeDenied(&req.Resources, func(r *kmsg.IncrementalAlterConfigsRequestResource) kerr.Code {
		changes := map[string]*string{} // the handler refuses a key that is named twice
		for _, c := range r.Configs {
			changes[c.Name] = nil // nil deletes the key
			if c.Op != kmsg.IncrementalAlterConfigOpDelete {
				changes[c.Name] = new(apimsg.Text(c.Value))
			}
		}
		return a.needAlterConfigs(backend.Resource{Type: r.ResourceType, Name: r.ResourceName}, changes)
	}, func(r *kmsg.IncrementalAlterConfigsRequestResource, code int16) kmsg.IncrementalAlterConfigsResponseResource {
		return kmsg.IncrementalAlterConfigsResponseResource{ResourceType: r.ResourceType, ResourceName: r.ResourceName, ErrorCode: code}
	})
	return mergeDenied(a, len(req.Resources), denied, func(r *kmsg.IncrementalAlterConfigsResponse) *[]kmsg.IncrementalAlterConfigsResponseResource {
		return &r.Resources
	})
}

func (a *Access) electLeaders(req *kmsg.ElectLeadersRequest, denied *kmsg.ElectLeadersResponse) bool {
	if permits(&denied.ErrorCode, a.needCluster(acl.Alter)) {
		return true
	}
	for _, t := range req.Topics {
		out := kmsg.ElectLeadersResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			out.Partitions = append(out.Partitions, kmsg.ElectLeadersResponseTopicPartition{Partition: p, ErrorCode: denied.ErrorCode})
		}
		denied.Topics = append(denied.Topics, out)
	}
	return false
}

func (a *Access) controlledShutdown(_ *kmsg.ControlledShutdownRequest, denied *kmsg.ControlledShutdownResponse) bool {
	return permits(&denied.ErrorCode, a.needCluster(acl.ClusterAction))
}

func (a *Access) envelope(_ *kmsg.EnvelopeRequest, denied *kmsg.EnvelopeResponse) bool {
	return permits(&denied.ErrorCode, a.needCluster(acl.ClusterAction))
}

func (a *Access) describeACLs(_ *kmsg.DescribeACLsRequest, denied *kmsg.DescribeACLsResponse) bool {
	return permits(&denied.ErrorCode, a.needCluster(acl.Describe))
}

func (a *Access) createACLs(req *kmsg.CreateACLsRequest, denied *kmsg.CreateACLsResponse) bool {
	code := a.needCluster(acl.Alter)
	denied.Results = slices.Repeat([]kmsg.CreateACLsResponseResult{{ErrorCode: int16(code)}}, len(req.Creations))
	return code == kerr.None
}

func (a *Access) deleteACLs(req *kmsg.DeleteACLsRequest, denied *kmsg.DeleteACLsResponse) bool {
	code := a.needCluster(acl.Alter)
	denied.Results = slices.Repeat([]kmsg.DeleteACLsResponseResult{{ErrorCode: int16(code)}}, len(req.Filters))
	return code == kerr.None
}

func (a *Access) describeClientQuotas(_ *kmsg.DescribeClientQuotasRequest, denied *kmsg.DescribeClientQuotasResponse) bool {
	return permits(&denied.ErrorCode, a.needCluster(acl.DescribeConfigs))
}

func (a *Access) alterClientQuotas(req *kmsg.AlterClientQuotasRequest, denied *kmsg.AlterClientQuotasResponse) bool {
	code := a.needCluster(acl.AlterConfigs)
	for i := range req.Entries {
		denied.Entries = append(denied.Entries, apimsg.AlteredQuota(&req.Entries[i], backend.Outcome{Code: code}))
	}
	return code == kerr.None
}

func (a *Access) describeUserSCRAMCredentials(req *kmsg.DescribeUserSCRAMCredentialsRequest, denied *kmsg.DescribeUserSCRAMCredentialsResponse) bool {
	code := a.needCluster(acl.Describe)
	for _, u := range req.Users {
		denied.Results = append(denied.Results, kmsg.DescribeUserSCRAMCredentialsResponseResult{User: u.Name, ErrorCode: int16(code)})
	}
	return permits(&denied.ErrorCode, code)
}

func (a *Access) alterUserSCRAMCredentials(req *kmsg.AlterUserSCRAMCredentialsRequest, denied *kmsg.AlterUserSCRAMCredentialsResponse) bool {
	code := a.needCluster(acl.Alter)
	for _, user := range apimsg.AlteredUsers(req) {
		denied.Results = append(denied.Results, kmsg.AlterUserSCRAMCredentialsResponseResult{User: user, ErrorCode: int16(code)})
	}
	return code == kerr.None
}

func (a *Access) alterReassignments(_ *kmsg.AlterPartitionAssignmentsRequest, denied *kmsg.AlterPartitionAssignmentsResponse) bool {
	return permits(&denied.ErrorCode, a.needCluster(acl.Alter))
}

func (a *Access) listReassignments(_ *kmsg.ListPartitionReassignmentsRequest, denied *kmsg.ListPartitionReassignmentsResponse) bool {
	return permits(&denied.ErrorCode, a.needCluster(acl.Describe))
}

func (a *Access) removeNode(_ *kmsg.RemoveRaftVoterRequest, denied *kmsg.RemoveRaftVoterResponse) bool {
	return permits(&denied.ErrorCode, a.needCluster(acl.Alter))
}

func (a *Access) describeLogDirs(_ *kmsg.DescribeLogDirsRequest, denied *kmsg.DescribeLogDirsResponse) bool {
	return permits(&denied.ErrorCode, a.needCluster(acl.Describe))
}

func (a *Access) alterReplicaLogDirs(req *kmsg.AlterReplicaLogDirsRequest, denied *kmsg.AlterReplicaLogDirsResponse) bool {
	code := a.needCluster(acl.Alter)
	if code != kerr.None {
		apimsg.RespondMoves(req, denied, func(string, int32, string) kerr.Code { return code })
	}
	return code == kerr.None
}

func (a *Access) listConfigResources(_ *kmsg.ListConfigResourcesRequest, denied *kmsg.ListConfigResourcesResponse) bool {
	return permits(&denied.ErrorCode, a.needCluster(acl.DescribeConfigs))
}

// backup denies every client but a super user, for whom no rule runs. No ACL grants access to passwords and znodes.
func (a *Access) backup(_ *backupwire.Request, denied *backupwire.Response) bool {
	denied.Code = kerr.ClusterAuthorizationFailed
	denied.Body = []byte("a backup needs a super user, and " + a.client.Principal + " is not one")
	return false
}
