package admin

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/zk"
)

// consumersPath is where consumers before Kafka 0.9 keep their groups and offsets. Those consumers write there
// themselves, so as in Kafka the znodes below it are open to all, unless the broker runs its own ZooKeeper server.
const consumersPath = "/consumers"

// offsetPath names the znode that holds an offset, as a decimal number.
func offsetPath(name string, tp classicgroup.TopicPartition) string {
	return fmt.Sprintf("%s/%s/offsets/%s/%d", consumersPath, name, tp.Topic, tp.Partition)
}

// withOffsetZnodes calls do for the znodes of a group, and returns the error code for the client.
func (a *Admin) withOffsetZnodes(ctx context.Context, name string, do func(context.Context, *zk.Client) error) kerr.Code {
	if strings.Contains(name, "/") || zk.ValidatePath(consumersPath+"/"+name) != nil {
		return kerr.InvalidGroupID
	}
	session := a.view.Session()
	if session == nil {
		return kerr.CoordinatorNotAvailable
	}
	ctx, cancel := context.WithTimeout(ctx, zksession.CallTimeout)
	defer cancel()
	err := do(ctx, session.ZK)
	if err == nil {
		return kerr.None
	}
	a.cfg.Logger.Warn("a request for offsets in znodes failed", "group", name, "err", err)
	if _, garbled := errors.AsType[*strconv.NumError](err); garbled || zksession.OutcomeOf(err) == zklayout.Refused {
		return kerr.UnknownServerError
	}
	return kerr.RequestTimedOut
}

// CommitToZnodes implements backend.ZnodeOffsets.
func (a *Admin) CommitToZnodes(ctx context.Context, name string, offsets []classicgroup.OffsetCommit) kerr.Code {
	return a.withOffsetZnodes(ctx, name, func(ctx context.Context, c *zk.Client) error {
		for _, o := range offsets {
			if err := putZnode(ctx, a.cfg, c, offsetPath(name, o.TopicPartition), strconv.AppendInt(nil, o.Offset.Offset, 10)); err != nil {
				return err
			}
		}
		return nil
	})
}

// putZnode sets a znode, or creates it with its parents. The znode never exists without its data.
func putZnode(ctx context.Context, c *brokercfg.Config, client *zk.Client, at string, data []byte) error {
	for {
		if _, err := client.Set(ctx, at, data, zk.AnyVersion); !errors.Is(err, zk.ErrNoNode) {
			return err
		}
		if err := zksession.EnsurePaths(ctx, c, client, path.Dir(at)); err != nil {
			return err
		}
		if _, err := client.Create(ctx, at, data, zk.Persistent, c.Znodes.ACL(at)...); !errors.Is(err, zk.ErrNodeExists) {
			return err
		}
	}
}

// FetchFromZnodes implements backend.ZnodeOffsets.
func (a *Admin) FetchFromZnodes(ctx context.Context, name string, partitions []classicgroup.TopicPartition) ([]classicgroup.OffsetFetched, kerr.Code) {
	offsets := make([]classicgroup.OffsetFetched, len(partitions))
	return offsets, a.withOffsetZnodes(ctx, name, func(ctx context.Context, c *zk.Client) error {
		if err := c.Sync(ctx, consumersPath); err != nil { // the commit may have gone through another broker and server
			return err
		}
		for i, tp := range partitions {
			o := &offsets[i]
			at := offsetPath(name, tp)
			o.TopicPartition = tp
			if a.Image().Partition(tp.Topic, tp.Partition) == nil {
				continue
			}
			data, _, err := c.Get(ctx, at)
			if errors.Is(err, zk.ErrNoNode) {
				continue
			}
			if err != nil {
				return err
			}
			if o.Offset.Offset, err = strconv.ParseInt(strings.TrimSpace(string(data)), 10, 64); err != nil {
				return fmt.Errorf("%s: %w", at, err)
			}
			o.Known = true
		}
		return nil
	})
}
