package exchange

import (
	"context"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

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
	// The lock limit itself is of no interest here. Only vivarium's brokers describe its wider setting.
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
