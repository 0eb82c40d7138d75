package replicastate

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// Offline returns the partition's state after the data directory of a broker's replica has failed, and whether that
// differs from s. The replica is added to the state's Offline list, so that it is not elected, and stops leading. It
// also leaves the ISR, unless it is the only member.
//
// untrusted says that the replica may have lost records, and matters for such an only member. If it is set, the replica
// can no longer be elected cleanly (Leave). Otherwise it can, since the directory may come back with all records.
func Offline(s zklayout.PartitionState, broker int32, untrusted bool) (zklayout.PartitionState, bool) {
	n := StepDown(s, broker)
	if untrusted {
		n, _ = Leave(n, broker)
	}
	if !slices.Contains(n.Offline, broker) {
		n.Offline = append(n.Offline, broker)
	}
	return n, !n.Equal(s)
}

// Online returns the state in which a broker's replica is no longer offline. It returns false if the state need not
// change.
func Online(s zklayout.PartitionState, broker int32) (zklayout.PartitionState, bool) {
	n := s.Clone()
	n.Offline = slices.DeleteFunc(n.Offline, func(b int32) bool { return b == broker })
	return n, !n.Equal(s)
}
