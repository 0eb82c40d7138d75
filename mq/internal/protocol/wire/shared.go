package wire

// A shared connection carries many share sessions between our client and our broker. Each session behaves as if it had
// the connection to itself: its responses keep their order, and only its own next request ends its long poll. Responses
// of different sessions overtake each other.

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
