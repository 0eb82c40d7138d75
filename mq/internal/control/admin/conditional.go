package admin

import (
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/zk"
)

// This file changes a topic on a condition, which holds at the moment of the change.
//
// The condition of a deletion may concern any group's configuration. So each write of such a configuration also raises
// the version of their parent znode, and the controller checks that version in the multi that deletes the topic.

var outdated = backend.Outcome{Code: kerr.InvalidUpdateVersion, Text: "another client has begun to use the topic"}

// AlterTopicIf implements backend.ConditionalChanges.
func (a *Admin) AlterTopicIf(ctx context.Context, topic string, changes map[string]*string, holds func(own map[string]string) bool) backend.Outcome {
	node := configZnode{path: zklayout.TopicConfigPath(topic), topic: topic}
	const replace, validateOnly = false, false
	return a.alterZnode(ctx, node, validateOnly, func(current map[string]string) (map[string]string, backend.Outcome) {
		if !holds(current) {
			return nil, outdated
		}
		next := applyChanges(current, changes, replace)
		return next, a.constrainConfig(&node, current, next, changes)
	})
}

// DeleteTopicIf implements backend.ConditionalChanges.
func (a *Admin) DeleteTopicIf(ctx context.Context, topic string, holds func(*metadata.Image) bool) backend.Outcome {
	session := a.view.Session()
	if session == nil {
		return backend.Outcome{Code: kerr.NotController}
	}

	for {
		checks, err := readVersions(ctx, session.ZK, zklayout.GroupConfigsPath, zklayout.TopicConfigPath(topic))
		if err != nil && session.ZK.Err() != nil { // nothing is deleted, so the client may ask the next controller
			return backend.Outcome{Code: kerr.NotController}
		}
		if err != nil {
			return backend.Outcome{Code: kerr.RequestTimedOut, Text: err.Error()}
		}
		session.Flush(ctx) // the image is now at least as new as the versions
		if ctx.Err() != nil {
			return backend.Outcome{Code: kerr.RequestTimedOut}
		}
		img := a.Image()
		t := img.Topics.Get(topic)
		if t == nil {
			return backend.Outcome{Code: kerr.UnknownTopicOrPartition}
		}
		if !holds(img) {
			return outdated
		}

		// The id tells the topic from a successor, whose configuration may have the same version.
		out := a.deleteTopic(ctx, topic, t.ID, checks...)
		if out.Code != kerr.InvalidUpdateVersion {
			return out
		}
		_ = retry.Sleep(ctx, zksession.RetryPause) // the next read reports the end of ctx
	}
}

// readVersions returns the operations that fail if a znode has changed since. It leaves out a missing znode.
func readVersions(ctx context.Context, c *zk.Client, paths ...string) (checks []zklayout.Op, _ error) {
	for _, path := range paths {
		_, stat, err := c.Get(ctx, path)
		if errors.Is(err, zk.ErrNoNode) {
			continue
		}
		if err != nil {
			return nil, err
		}
		checks = append(checks, zklayout.Check(path, stat.Version))
	}
	return checks, nil
}
