package replicastate

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// Offline returns the state in which a broker's replica is listed as offline, does not lead, and has left the ISR. The
// last member of the ISR stays. It is listed as untrusted only if the caller says so, since its directory may come back
// with all records. Offline returns false if the state need not change.
func Offline(s zklayout.PartitionState, broker int32, untrusted bool) (zklayout.PartitionState, bool) {
	n, _ := Leave(s.Clone(), broker)
	if !untrusted && len(s.ISR) < 2 {
		n.Untrusted = slices.Clone(s.Untrusted)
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
