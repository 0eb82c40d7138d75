package wire

// Kafka responds to the requests of a connection in order, so each long-polling ShareFetch needs a connection of its
// own. As an extension, our client and broker can multiplex many share sessions (KIP-932) over one "shared" connection.
// Each session behaves as if it had the connection to itself: its responses keep their order, and only its own next
// request ends its long poll. Responses of different sessions overtake each other.

// The values of SharedTag, the tagged field of ApiVersions that negotiates the extension.
const (
	SharedAsk   = 0 // whether the broker can share connections
	SharedBegin = 1 // this connection is shared from now on
)

const (
	// WaitedMinMillis is the shortest wait of a ShareFetch that the broker reports in the response's WaitedTag.
	WaitedMinMillis = 50
	// PingMillis is how often a client sends something on a shared connection while a request waits there.
	PingMillis = 1000
	// PingLateMillis is the silence after which a broker acquires no more records for the waiting fetches of a shared
	// connection, because the client's process may be frozen, or its host gone.
	PingLateMillis = PingMillis * 3 / 2
)
