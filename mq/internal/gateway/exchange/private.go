package exchange

import (
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// topicGuard keeps Kafka clients out of the gateways' private topics, which carry dead letters, delayed messages and
// what gateways relay to each other. A client that could write them could publish with any user's rights. To close a
// topic is to give it a setting under which wildcard ACLs do not apply to it.
type topicGuard struct {
	*session
	kafka  *mq.Client
	znodes *gateway.Znodes
	topics *topicAdmin
}

// start closes the gateways' private topics, and keeps them closed in the background. A gateway that cannot
// close them warns and serves, unless they are closed to itself and it needs them to reach other gateways.
//
// letterTopics are the topics of dead letters and delayed messages. Before their first use, start empties them.
func (g *topicGuard) start(letterTopics ...string) error {
	private := &gateway.PrivateTopics{
		Name: g.name, Protocol: g.protocol, ID: g.id, GatewaysDir: topology.GatewaysDir,
		Kafka: g.kafka, Znodes: g.znodes, Log: g.log,
	}
	failing := false
	protect := func() error {
		ctx, cancel := context.WithTimeout(g.ctx, stepTimeout)
		defer cancel()
		err := private.Protect(ctx)
		if !failing { // warn once for a run of failures; warnOfCluster ignores a nil error
			g.warnOfCluster("cannot check that its private topics are excluded from wildcard ACLs, and keeps trying", err)
		}
		failing = err != nil
		return err
	}

	err := protect()
	if errors.Is(err, gateway.ErrBarred) { // the topics are closed to this gateway's own login
		if others, _ := g.znodes.Count(g.ctx, topology.GatewaysDir); others > 0 { // this one registers later
			return err
		}
	}
	if err != nil || private.HasAuthorizer() { // the brokers have ACLs, or may have
		for _, topic := range letterTopics {
			g.warnOfCluster("cannot discard the records from before its first start", g.discardForeignRecords(topic), "topic", topic)
		}
	}
	g.wg.Go(func() {
		for retry.Sleep(g.ctx, checkPeriod) == nil {
			_ = protect() // it has warned
		}
	})
	return nil
}

// discardForeignRecords empties a private topic if no queue has ever been declared. Any records then come from a client
// that created the topic before the first gateway could close it.
func (g *topicGuard) discardForeignRecords(topic string) error {
	ctx, cancel := context.WithTimeout(g.ctx, stepTimeout)
	defer cancel()
	if used, err := g.wasUsed(ctx); used || err != nil {
		return err
	}
	if exists, err := g.topics.exists(ctx, topic); !exists {
		return err
	}
	ends, err := g.kafka.ListOffsets(ctx, topic, mq.OffsetLatest)
	if err != nil {
		return err
	}
	if used, err := g.wasUsed(ctx); used || err != nil { // another gateway may serve by now
		return err
	}

	before := map[int32]int64{}
	for partition, end := range ends {
		before[partition] = end.Offset
	}
	_, err = g.kafka.DeleteRecords(ctx, topic, before)
	return err
}

// wasUsed reports whether a queue has ever been declared.
func (g *topicGuard) wasUsed(ctx context.Context) (bool, error) {
	if _, err := g.znodes.Do(ctx, zk.SyncOp(g.znodes.Root)); err != nil {
		return false, err
	}
	result, err := g.znodes.Do(ctx, zk.ExistsOp(g.znodes.Path(topology.QueuesDir)))
	// Cversion counts the changes of children, so it also shows the queues that were deleted since.
	return result.Stat.Cversion != 0 || result.Stat.NumChildren > 0, err
}
