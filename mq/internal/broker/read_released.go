package broker

import "github.com/vivarium-go/vivarium/mq/internal/backend"

// withholds reports whether a follower must not copy the log because its release knows no transactions. Such a broker may have been down when the
// others began to use them. As a leader it would show aborted records to readers of committed ones, and a controller of its release would elect it,
// so the leader keeps it out of the ISR.
func (p *localReplica) withholds(follower int32) bool {
	return !p.host.image().Abilities[follower].Transactions && (p.topic == backend.TxnTopic || p.log.HasTransactions())
}
