package mqsim

import (
	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// In some seeds each start of a broker may be an upgrade or a downgrade. A broker of the release before eligible
// replicas runs today's state machines, but reads the partitions' states as that release does, and lists no replica.

// drawRelease returns the release with which a broker starts.
func (c *cluster) drawRelease() release.Number {
	if c.olderShare > 0 && sim.Chance(c.rng, c.olderShare) {
		return release.EligibleReplicas - 1
	}
	return release.Current
}

// asDecoded removes from the znodes what the connection's broker would ignore.
func (c *zkConn) asDecoded(nodes []nodeView) []nodeView {
	if c.release >= release.EligibleReplicas {
		return nodes
	}
	for i, n := range nodes {
		s, err := zklayout.DecodeState(n.data)
		if err != nil || len(s.Eligible) == 0 {
			continue
		}
		c.z.engine.Mark("older.reads.eligible")
		s.ISR = s.Complete()
		s.Eligible = nil
		nodes[i].data = zklayout.EncodeState(s)
	}
	return nodes
}

// allKnowEligible is replicastate.Config.AllKnowEligible, by this broker's image.
func (b *broker) allKnowEligible() bool {
	for _, other := range b.c.brokers {
		_, live := b.image[zklayout.BrokerPath(other.id)]
		registered, _ := zklayout.DecodeIncarnation(b.image[zklayout.IncarnationPath(other.id)].data)
		if live && registered.Release < release.EligibleReplicas {
			return false
		}
	}
	return b.runs >= release.EligibleReplicas
}
