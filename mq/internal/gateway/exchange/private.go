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

// protectTopics closes the gateways' private topics, and keeps them closed in the background. A gateway that cannot
// close them warns and serves, unless they are closed to itself and it needs them to reach other gateways.
func (b *backend) protectTopics() error {
	private := &gateway.PrivateTopics{
		Name: b.cfg.Name, Protocol: b.cfg.protocol, ID: b.id, GatewaysDir: topology.GatewaysDir,
		Kafka: b.own.kafka, Znodes: &b.znodes, Log: b.log,
	}
	failing := false
	protect := func() error {
		ctx, cancel := context.WithTimeout(b.ctx, stepTimeout)
		defer cancel()
		err := private.Protect(ctx)
		if !failing {
			b.warnOfCluster("cannot check that its private topics are closed to wildcards, and keeps trying", err)
		}
		failing = err != nil
		return err
	}

	err := protect()
	if errors.Is(err, gateway.ErrBarred) {
		if others, _ := b.znodes.Count(b.ctx, topology.GatewaysDir); others > 0 {
			return err
		}
	}
	if err != nil || private.HasAuthorizer() {
		for _, topic := range []string{b.lettersTopic(), b.delayedTopic()} {
			b.warnOfCluster("cannot discard the records from before its first start", b.discardForeignRecords(topic), "topic", topic)
		}
	}
	b.wg.Go(func() {
		for retry.Sleep(b.ctx, checkPeriod) == nil {
			_ = protect() // it has warned
		}
	})
	return nil
}

// discardForeignRecords empties a private topic if no queue has ever been declared. Any records then come from a client
// that created the topic before the first gateway could close it.
func (b *backend) discardForeignRecords(topic string) error {
	ctx, cancel := context.WithTimeout(b.ctx, stepTimeout)
	defer cancel()
	if used, err := b.wasUsed(ctx); used || err != nil {
		return err
	}
	if exists, err := b.topicExists(ctx, topic); !exists {
		return err
	}
	ends, err := b.own.kafka.ListOffsets(ctx, topic, mq.OffsetLatest)
	if err != nil {
		return err
	}
	if used, err := b.wasUsed(ctx); used || err != nil { // another gateway may serve by now
		return err
	}

	before := map[int32]int64{}
	for partition, end := range ends {
		before[partition] = end.Offset
	}
	_, err = b.own.kafka.DeleteRecords(ctx, topic, before)
	return err
}

// wasUsed reports whether a queue has ever been declared.
func (b *backend) wasUsed(ctx context.Context) (bool, error) {
	if _, err := b.znodes.Do(ctx, zk.SyncOp(b.znodes.Root)); err != nil {
		return false, err
	}
	result, err := b.znodes.Do(ctx, zk.ExistsOp(b.znodes.Path(topology.QueuesDir)))
	return result.Stat.Cversion != 0 || result.Stat.NumChildren > 0, err
}
