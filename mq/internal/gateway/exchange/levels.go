package exchange

import (
	"context"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// During a rolling upgrade, gateways of several releases share the znodes that define exchanges and queues. Each
// registers the highest format that it reads (Reads) in an ephemeral znode.

// oldestReads is the format that the gateways of release.Oldest read. No znode has a higher one so far.
const oldestReads = 2

// refuseOldGateways returns an error while a gateway is registered that would not honour this one's znodes. The
// supervisor keeps trying, so it waits out the session of a dead one.
func (p *peers) refuseOldGateways(ctx context.Context) error {
	ids, err := p.znodes.Children(ctx, topology.GatewaysDir)
	if err != nil {
		return err
	}
	for _, id := range ids {
		path := p.znodes.Path(topology.GatewaysDir, id)
		result, err := p.znodes.Do(ctx, zk.GetOp(path))
		if errors.Is(err, zk.ErrNoNode) {
			continue
		}
		if err != nil {
			return err
		}
		if z, err := topology.Decode(result.Data); err == nil && z.Reads < oldestReads {
			return fmt.Errorf("the gateway %s %w: %s", path, release.ErrTooOld, release.Cure)
		}
	}
	return nil
}

// chooseLevels sets def.Levels for a new queue that has more than 8 priorities. Each level of priority is a topic. The
// queue keeps the default of 8 on Apache Kafka, and unless the user may create the further topics.
func (c *Connection) chooseLevels(ctx context.Context, def *topology.Queue) error {
	b := c.b
	options, _ := def.Options(nil) // its declaration has checked them
	levels := options.NewLevels()
	if levels == nil {
		return nil
	}

	topic := b.queueTopic(def.VirtualHost, def.Name)
	// The lock limit itself is of no interest here. Only our brokers describe its wider setting. On others err is nil.
	limit, err := b.topics.describeLockLimit(ctx, topic)
	if !limit.canWiden {
		return err
	}

	// An operator may have granted the rights for just 8 topics by name, so check the highest level's topic.
	err = c.need(ctx, mq.ACLCreate, "queue", def.Name, topology.LevelTopic(topic, len(levels)-1))
	if err != nil && AsError(err).Code == AccessRefused {
		b.warn("gives a queue only 8 levels of priority", err)
		return nil
	}
	def.Levels = levels
	return err
}
