package authz

import (
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A gateway, such as the one for AMQP, keeps the messages of all its users in a few topics and groups of its own. A
// wildcard ACL must not open these private resources. The gateway closes them by the setting acl.KeyPrivate on its
// relay topic. A client then needs an ACL with the resource's literal name, unless the setting lists it as exempt.

// IsBarred reports whether a resource is private to gateways, and closed to the client whatever wildcards grant.
func (a *Access) IsBarred(op acl.Operation, t acl.Type, name string) bool {
	gateway, ok := acl.GatewayOf(t, share.BaseTopic(name)) // a receiver also reads the topics of further priorities
	if !ok {
		return false
	}
	relayTopic := a.img.Topics.Get(gateway + acl.RelaySuffix)
	if relayTopic == nil || relayTopic.Config[acl.KeyPrivate] == "" {
		return false
	}
	return !a.hasLiteralGrant(op, t, name) && !acl.Exempts(relayTopic.Config[acl.KeyPrivate], a.client.Principal)
}

// hasLiteralGrant reports whether an ACL with the resource's literal name allows an operation, or the client is a
// broker. Brokers append the dead letters and the delayed messages, and can act as any principal anyway.
func (a *Access) hasLiteralGrant(op acl.Operation, t acl.Type, name string) bool {
	return a.img.ACLs.JudgeNamed(a.client, op, t, name, len(name)) == acl.Allowed ||
		a.img.ACLs.Judge(a.client, acl.ClusterAction, acl.Cluster, acl.ClusterName) == acl.Allowed
}

// ReliesOnWildcards reports whether only a wildcard, or the lack of ACLs, gives the client one of its rights to a
// gateway's private resources. The client loses such a right when they are closed, unless it is exempt.
func (a *Access) ReliesOnWildcards(gateway string) bool {
	for _, r := range acl.Private(gateway) {
		for _, op := range []acl.Operation{acl.Read, acl.Write, acl.Create, acl.Delete, acl.DescribeConfigs, acl.AlterConfigs} {
			if a.grants(a.img.ACLs.Judge(a.client, op, r.Type, r.Name)) && !a.hasLiteralGrant(op, r.Type, r.Name) {
				return true
			}
		}
	}
	return false
}
