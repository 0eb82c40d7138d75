package jute

// Leases extend the protocol between our client and our servers (R26). A lease is a time on the client's clock, in
// nanoseconds since the client asked for leases. It says that a leader with a quorum has restarted the session's timer
// at that time or later.
//
//   - The client asks for leases by a checkWatches of LeasePath. Other servers respond with CodeNoWatcher. Ours respond
//     with CodeOK and the first lease.
//   - From then on the body of a ping is the client's time at which the ping left.
//   - The server sends each new lease as the body of a ping's response, also if the client has sent no ping.
const (
	LeasePath  = "/zookeeper/vivarium-lease"
	LeaseBytes = 8
)

// LeaseTime is a time on the client's clock: a lease, or the body of a ping.
type LeaseTime struct{ Nanos int64 }

// Append implements Record.
func (t *LeaseTime) Append(dst []byte) []byte { return AppendInt64(dst, t.Nanos) }

// Decode implements Record.
func (t *LeaseTime) Decode(r *Reader) { t.Nanos = r.Int64() }
