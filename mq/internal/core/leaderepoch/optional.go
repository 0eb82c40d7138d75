package leaderepoch

// Optional is a leader epoch that may be unknown. Its number is the epoch plus 1, so a field that an earlier release
// leaves out is Unknown, and not epoch 0. That number is stored and sent.
type Optional uint32

// Unknown is less than every known epoch.
const Unknown Optional = 0

// Of converts an epoch of the Kafka protocol, where a negative one is unknown.
func Of(epoch int32) Optional { return Optional(max(epoch, -1)) + 1 }

// Epoch is the reverse of Of. It returns -1 for Unknown.
func (o Optional) Epoch() int32 { return int32(o - 1) }

// Precedes reports whether o is known, and older than a record's epoch. A position that was read in o then does not
// cover that record, whatever its offset (R36).
func (o Optional) Precedes(epoch int32) bool { return o != Unknown && o < Of(epoch) }
