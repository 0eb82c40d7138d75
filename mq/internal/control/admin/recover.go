package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/zk"
)

// This file writes the znodes of topics whose logs a sole broker still has, although the ensemble has lost them.

// RecoverTopic creates a topic with its former id. The topic's ACLs and settings are lost. To be safe, it gets an ACL
// that denies everything, if ACLs are checked, and unlimited retention.
func (a *Admin) RecoverTopic(ctx context.Context, s *zksession.Session, name string, id zklayout.ID, partitions int) error {
	if a.cfg.Authorizer != nil {
		resource := acl.Resource{Type: acl.Topic, Pattern: acl.Literal, Name: name}
		_, out := a.UpdateACLs(ctx, resource, acl.Change{Add: acl.Closed()})
		if out.Code != kerr.None {
			return fmt.Errorf("denying access to it: %v: %s", out.Code, out.Text)
		}
	}

	if err := s.ZK.Delete(ctx, zklayout.TopicConfigPath(name), zk.AnyVersion); err != nil && !errors.Is(err, zk.ErrNoNode) {
		return err
	}
	_, err := s.ZK.Multi(ctx, zksession.Ops(a.cfg, []zklayout.Op{
		zklayout.Create(zklayout.TopicConfigPath(name), zklayout.EncodeConfig(recoveredConfig(name))),
		zklayout.Create(zklayout.TopicPath(name), a.soleAssignment(id, partitions)),
		zklayout.Create(zklayout.TopicIDPath(name, id), nil),
	})...)
	return err
}

// RecoverPartitions adds the partitions that a known topic has lost. Its settings and ACLs stay.
func (a *Admin) RecoverPartitions(ctx context.Context, s *zksession.Session, t *metadata.Topic, partitions int) error {
	_, err := s.ZK.Set(ctx, zklayout.TopicPath(t.Name), a.soleAssignment(t.ID, partitions), t.Version)
	return err
}

// soleAssignment returns the assignment of a topic whose partitions are all on this broker.
func (a *Admin) soleAssignment(id zklayout.ID, partitions int) []byte {
	return zklayout.EncodeTopic(zklayout.Topic{ID: id, Replicas: slices.Repeat([][]int32{{a.cfg.BrokerID}}, partitions)})
}

// recoveredConfig returns settings under which a topic loses no record. An internal topic gets those that it must have.
func recoveredConfig(name string) map[string]string {
	config := map[string]string{"retention.ms": "-1", "retention.bytes": "-1"}
	backend.GuardConfig(name, config) // adds an internal topic's settings, and never refuses unlimited retention
	if !topicname.Internal(name) {
		config[backend.CleanupPolicy] = "delete"
	}
	return config
}
