package acl

import (
	"net/url"
	"slices"
	"strings"
)

// A gateway serves MQTT, AMQP or STOMP on top of topics. Gateways with the name N keep a few private topics and groups,
// which carry the messages of all their users, so a wildcard or prefixed ACL must not open them. Once the gateways have
// set KeyPrivate on the topic N--relay, only an ACL with the literal name grants access. An application's topic that
// merely has such a name is not affected.
const (
	// RelaySuffix ends the name of the topic that has KeyPrivate.
	RelaySuffix = "--relay"
	// KeyPrivate is the topic configuration whose value PrivateValue returns.
	KeyPrivate = "gateway.private"
	// KeyQueue is the topic configuration that holds the id of the gateways' queue to which the topic belongs.
	KeyQueue = "gateway.queue"
)

// privateSuffixes are the private resources of a gateway, without the gateway's name at the beginning.
var privateSuffixes = []Resource{
	{Topic, Literal, RelaySuffix},
	{Topic, Literal, RelaySuffix + ".replies"},
	{Topic, Literal, "--letters"},
	{Group, Literal, "--letters"},
	{Topic, Literal, "--delayed"},
	{Group, Literal, "--delayed"},
}

// Private returns the private resources of the gateways with a name.
func Private(gateway string) []Resource {
	all := slices.Clone(privateSuffixes)
	for i := range all {
		all[i].Name = gateway + all[i].Name
	}
	return all
}

// GatewayOf returns the name of the gateways to which a resource would be private.
func GatewayOf(t Type, name string) (gateway string, ok bool) {
	for _, suffix := range privateSuffixes {
		if gateway, ok := strings.CutSuffix(name, suffix.Name); ok && t == suffix.Type {
			return gateway, true
		}
	}
	return "", false
}

// PrivateValue returns a value of KeyPrivate: the word "on" and the exempt principals, separated by spaces. The exempt
// principals are the gateways' own, query-escaped. Wildcard and prefixed ACLs still apply to them.
func PrivateValue(exempt []string) string {
	return strings.Join(append([]string{"on"}, exempt...), " ")
}

// Exempts reports whether a value of KeyPrivate lists a principal.
func Exempts(value, principal string) bool {
	return slices.Contains(strings.Fields(value), url.QueryEscape(principal))
}
