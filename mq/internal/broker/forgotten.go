package broker

import (
	"context"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
)

// A topic is forgotten if a broker has its logs, but the ensemble has neither its znodes nor a tombstone. That happens
// when the ensemble has lost data. Only a tombstone, the znode that records a deletion, lets a broker delete a topic's
// data. So the broker keeps such logs, reports them, and recovers the topic on request.

// recoverTopics creates the znodes of forgotten topics, if a repair has asked for that. It runs before the replicas are
// opened, which gives the partitions their states. After a crash the next start goes on.
//
// Only a cluster's sole broker recovers topics. Other brokers would find their copies unassigned, and delete them.
func (b *Broker) recoverTopics(ctx context.Context, s *zksession.Session) error {
	if !b.dirs.RecoversTopics() || !b.replicas.IsOnlyBroker() {
		return nil
	}
	for _, f := range b.replicas.FindForgotten() {
		var err error
		if t := b.view.Image().TopicByID(f.ID); t != nil {
			err = b.admin.RecoverPartitions(ctx, s, t, f.Partitions)
		} else {
			img := b.view.Image()
			name := f.RecoveredName(func(name string) bool { return img.Topics.Get(name) != nil || img.Deleting[name] })
			err = b.admin.RecoverTopic(ctx, s, name, f.ID, f.Partitions)
		}
		if err != nil {
			return fmt.Errorf("recovering %v: %w", f, err)
		}

		err = b.view.Await(ctx, func(img *metadata.Image) bool {
			t := img.TopicByID(f.ID)
			return t != nil && len(t.Partitions) >= f.Partitions
		})
		if err != nil {
			return err
		}
		b.cfg.Logger.Warn("a forgotten topic is recovered", "topic", b.view.Image().TopicByID(f.ID).Name, "partitions", f.Partitions)
	}
	return nil
}

// reportForgotten logs each forgotten topic, also if the program has set no logger.
func (b *Broker) reportForgotten() {
	for topics := range slices.Chunk(b.replicas.Forgotten(), 1) {
		b.cfg.Logger.Error(b.replicas.DescribeForgotten(topics))
	}
}

// forgottenFault describes the forgotten topics if they fail Health, and otherwise returns "". With several brokers or
// directories, files may also be left of a topic that was deleted while their directory was away.
func (b *Broker) forgottenFault() string {
	if b.dirs.Several() || !b.replicas.IsOnlyBroker() {
		return ""
	}
	return b.replicas.DescribeForgotten(b.replicas.Forgotten())
}
