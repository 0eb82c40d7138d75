package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/zk"
)

// recoverTopics creates the znodes of forgotten topics, if a repair has asked for that. It runs before the replicas are
// opened, which gives the partitions their states. After a crash the next start goes on.
//
// One broker of several must not do it: the others would delete their copies, as replicas that are not assigned.
func (b *Broker) recoverTopics(ctx context.Context, s *zksession.Session) error {
	if !b.dirs.RecoversTopics() || !b.host.IsOnlyBroker() {
		return nil
	}
	for _, f := range b.host.FindForgotten() {
		var err error
		if t := b.view.Image().TopicByID(f.ID); t != nil {
			err = b.recoverPartitions(ctx, s, t, f.Partitions)
		} else {
			err = b.recoverTopic(ctx, s, f)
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
		b.alerts.Warn("a forgotten topic is recovered", "topic", b.view.Image().TopicByID(f.ID).Name, "partitions", f.Partitions)
	}
	return nil
}

// soleAssignment returns the assignment of a topic whose partitions are all on this broker.
func (b *Broker) soleAssignment(id zklayout.ID, partitions int) []byte {
	return zklayout.EncodeTopic(zklayout.Topic{ID: id, Replicas: slices.Repeat([][]int32{{b.cfg.BrokerID}}, partitions)})
}

// recoverPartitions adds the partitions that a known topic has lost. Its settings and ACLs stay.
func (b *Broker) recoverPartitions(ctx context.Context, s *zksession.Session, t *metadata.Topic, partitions int) error {
	_, err := s.ZK.Set(ctx, zklayout.TopicPath(t.Name), b.soleAssignment(t.ID, partitions), t.Version)
	return err
}

// recoverTopic creates a topic with its former id. The denial and the settings come first, so that the topic is at no
// time open, or subject to retention.
func (b *Broker) recoverTopic(ctx context.Context, s *zksession.Session, f logdir.Forgotten) error {
	img := b.view.Image()
	name := f.RecoveredName(func(name string) bool { return img.Topics.Get(name) != nil || img.Deleting[name] })
	if b.cfg.Authorizer != nil {
		resource := acl.Resource{Type: acl.Topic, Pattern: acl.Literal, Name: name}
		_, out := b.admin.UpdateACLs(ctx, resource, acl.Change{Add: acl.Closed()})
		if out.Code != kerr.None {
			return fmt.Errorf("denying access to it: %v: %s", out.Code, out.Text)
		}
	}

	if err := s.ZK.Delete(ctx, zklayout.TopicConfigPath(name), zk.AnyVersion); err != nil && !errors.Is(err, zk.ErrNoNode) {
		return err
	}
	_, err := s.ZK.Multi(ctx, zksession.Ops(&b.cfg, []zklayout.Op{
		zklayout.Create(zklayout.TopicConfigPath(name), zklayout.EncodeConfig(recoveredConfig(name))),
		zklayout.Create(zklayout.TopicPath(name), b.soleAssignment(f.ID, f.Partitions)),
		zklayout.Create(zklayout.TopicMarkPath(name, f.ID), nil),
	})...)
	return err
}

// recoveredConfig returns settings under which a topic loses no record. An internal topic gets those that it must have.
func recoveredConfig(name string) map[string]string {
	config := map[string]string{"retention.ms": "-1", "retention.bytes": "-1"}
	backend.GuardConfig(name, config) // it refuses neither of the two
	if !backend.InternalTopic(name) {
		config[backend.CleanupPolicy] = "delete"
	}
	return config
}

// reportForgotten logs each forgotten topic, also if the program has set no logger.
func (b *Broker) reportForgotten() {
	for topics := range slices.Chunk(b.host.Forgotten(), 1) {
		b.alerts.Error(b.host.DescribeForgotten(topics))
	}
}

// forgottenFault describes the forgotten topics if they fail Health, and otherwise returns "". With several brokers or
// directories, files may also be left of a topic that was deleted while their directory was away.
func (b *Broker) forgottenFault() string {
	if b.dirs.Several() || !b.host.IsOnlyBroker() {
		return ""
	}
	return b.host.DescribeForgotten(b.host.Forgotten())
}
