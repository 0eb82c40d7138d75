package wire

// This file lists tagged fields (KIP-482) that vivarium adds to Kafka's messages. Other brokers and clients ignore
// them.

// A shared connection carries many share sessions between our client and our broker. Each session behaves as if it had
// the connection to itself: its responses keep their order, and only its own next request ends its long poll. Responses
// of different sessions overtake each other.
const (
	// SharedTag is a tagged field of ApiVersions with one byte. The client sends SharedAsk or SharedBegin, and a broker
	// that can share connections repeats it.
	SharedTag = 10_120
	// WaitedTag is a tagged field of a ShareFetch response on a shared connection, or after a quota's pause: for how
	// many milliseconds the request had waited before it locked anything, as a uint32. It is left out below
	// WaitedMinMillis.
	WaitedTag = 10_121
	// DropTag marks a ShareAcknowledge request on a shared connection that ends its session as the end of the
	// connection would.
	DropTag = 10_121
)

// DigestTag is a tagged field of Metadata, with one byte in the request. The response has metadata.Image.Digest as a
// uint64, if the broker responds from that image. With the same digest, any broker would give the same response.
const DigestTag = 10_123

// PrincipalTag is a tagged field of Metadata. In the request it names the principal whose authorized operations on
// topics the client asks for. A broker that has heeded it repeats it in the response.
const PrincipalTag = 10_130

const (
	// GatewayTag is a tagged field of Metadata. In the request it has the name of a gateway. The response has the
	// client's principal, if the broker has an authorizer and every live broker knows acl.KeyPrivate.
	GatewayTag = 10_131
	// WildcardTag stands beside it in the response if that principal has rights to the gateway's private topics only by
	// a wildcard, a prefix or the lack of an ACL. It has one byte.
	WildcardTag = 10_132
	// BarredTag follows WildcardTag, with one byte, if the topics are closed to that principal.
	BarredTag = 10_133
)

// CatchUpTag is a tagged field of a broker's DescribeCluster request. The other broker responds once its metadata has
// every change from before the request.
const CatchUpTag = 10_190

// ClockTag is a tagged field of ApiVersions, with one byte in the request. The response has the broker's clock.Report.
// So has a response in a follower's fetch session about once a second, unasked.
const ClockTag = 10_140

// ClockVersion is the first version of ApiVersions with tagged fields.
const ClockVersion = 3

// ClockOffsetTag stands beside ClockTag in the response of a broker whose clock is outvoted. It holds by how many
// nanoseconds that clock is ahead, as a big-endian int64.
const ClockOffsetTag = 10_142

// The values of SharedTag.
const (
	SharedAsk   = 0 // whether the broker can share connections
	SharedBegin = 1 // this connection is shared from now on
)

const (
	// WaitedMinMillis is the shortest wait that WaitedTag reports.
	WaitedMinMillis = 50
	// PingMillis is how often a client sends something on a shared connection while a request waits there.
	PingMillis = 1000
	// PingLateMillis is the silence after which a broker locks nothing more for the waiting fetches of a shared
	// connection. Their process may be frozen, or its host gone.
	PingLateMillis = PingMillis * 3 / 2
)
