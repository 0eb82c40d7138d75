package broker

import (
	"context"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// IsDataDir reports whether a broker has used a directory of the operating system.
func IsDataDir(dir string) bool {
	used, _ := logdir.Used(vfs.OS, dir)
	return used
}

// StoredID returns the id of the broker that has used the configured directories, or brokercfg.AnyID. Start reports a
// directory that cannot be read.
func StoredID(cfg brokercfg.Config) int32 {
	if id, found, _ := logdir.BrokerID(cfg.LogDirs()); found {
		return id
	}
	return brokercfg.AnyID
}

// findID returns the id of a broker that was given none: the one in its directories, or node.id, or a new one.
func findID(ctx context.Context, cfg brokercfg.Config) (int32, error) {
	switch id, found, err := logdir.BrokerID(cfg.LogDirs()); {
	case found:
		return id, nil
	case cfg.NodeID != brokercfg.AnyID && (err == nil || errors.Is(err, logdir.ErrIdentityDamaged)):
		return cfg.NodeID, nil // the start checks a damaged identity against the cluster
	case errors.Is(err, logdir.ErrIdentityDamaged):
		return 0, fmt.Errorf("%w: set broker.id to the id that this broker had", err)
	case err != nil:
		return 0, err
	case !cfg.BrokerIDGenerationEnable:
		return 0, errors.New("broker.id is not set, and broker.id.generation.enable is false")
	}
	for {
		id, err := zksession.GenerateBrokerID(ctx, &cfg)
		if !lostEnsemble(err) || retry.Sleep(ctx, zksession.RetryPause) != nil {
			return id, err
		}
		cfg.ZookeeperConnectionTimeout = 0 // no limit from now on, since the ensemble has responded once
	}
}
