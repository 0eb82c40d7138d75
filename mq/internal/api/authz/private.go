package authz

import (
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A gateway, such as the one for AMQP, keeps the messages of all its users in a few topics and groups of its own. Their
// names are the gateway's name with fixed suffixes. A Kafka client that may read the topic "*" could read everybody's
// messages there, so wildcard ACLs must not apply to these private resources.
//
// A gateway named "amqp" closes all of them by setting acl.KeyPrivate on one topic, "amqp--relay". From then on, only
// these clients get in: brokers, those with an ACL for the resource's exact name, and the exempt principals that the
// setting's value lists, for whom wildcards still count.

// IsBarred reports whether a resource is private to gateways, and closed to the client whatever wildcards grant.
func (a *Access) IsBarred(op acl.Operation, t acl.Type, name string) bool {
	gateway, ok := acl.GatewayOf(t, share.BaseTopic(name)) // "t.priority1" is as private as its base topic "t"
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
	// With len(name), JudgeNamed ignores prefixed ACLs as well as the wildcard. ClusterAction identifies a broker.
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
