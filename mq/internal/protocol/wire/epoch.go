package wire

// OptionalEpoch is a leader epoch that may be unknown. Its number is the epoch plus 1, so a field that an earlier
// release leaves out is UnknownEpoch, and not epoch 0. That number is stored and sent.
type OptionalEpoch uint32

// UnknownEpoch is less than every known epoch.
const UnknownEpoch OptionalEpoch = 0

// EpochOf converts an epoch of the Kafka protocol, where a negative one is unknown.
func EpochOf(epoch int32) OptionalEpoch { return OptionalEpoch(max(epoch, -1)) + 1 }

// Epoch is the reverse of EpochOf. It returns -1 for UnknownEpoch.
func (o OptionalEpoch) Epoch() int32 { return int32(o - 1) }

// Precedes reports whether o is known, and older than a record's epoch. A position that was read in o then does not
// cover that record, whatever its offset (R36).
func (o OptionalEpoch) Precedes(epoch int32) bool { return o != UnknownEpoch && o < EpochOf(epoch) }
