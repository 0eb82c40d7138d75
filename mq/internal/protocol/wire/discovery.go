package wire

// BrokerDiscoveryMillis is how often our client polls for more brokers while it knows only one. A cluster that grows
// from one node relies on that.
const BrokerDiscoveryMillis = 1000

// LifeTag is a tagged field of ApiVersions. In it our client sends a token for the owner that it cannot outlive: the
// cluster or node that created it, or else its process. A broker in the same process recognizes the token.
const LifeTag = 10_100

// RunningTag is a tagged field of an ApiVersions response, for a client in the broker's own process. It holds the name
// of the broker's pause.Clock, which the client then uses too.
const RunningTag = 10_160
