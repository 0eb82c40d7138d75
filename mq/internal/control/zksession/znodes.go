package zksession

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/zk"
)

// ExplainNoAuth adds the remedy to the error of a broker that lacks the rights to the cluster's znodes.
func ExplainNoAuth(err error) error {
	if !errors.Is(err, zk.ErrNoAuth) {
		return err
	}
	return fmt.Errorf("the cluster's znodes are secured, and this broker has no access: it needs ZookeeperSetACL (zookeeper.set.acl) and the login of the others: %w", err)
}

// CreateOp returns the operation that creates a znode with the configured ACL.
func CreateOp(c *brokercfg.Config, path string, data []byte, mode zk.CreateMode) zk.Op {
	return zk.CreateOp(path, data, mode, c.Znodes.ACL(path)...)
}

// EnsurePaths creates znodes without values, and their parents, where they are missing.
func EnsurePaths(ctx context.Context, c *brokercfg.Config, client *zk.Client, paths ...string) error {
	for _, p := range paths {
		if err := client.EnsurePath(ctx, p, c.Znodes.ACL(p)...); err != nil {
			return err
		}
	}
	return nil
}

// Ops converts the operations that a state machine has planned to those of the ZooKeeper client.
func Ops(c *brokercfg.Config, ops []zklayout.Op) []zk.Op {
	out := make([]zk.Op, len(ops))
	for i, op := range ops {
		switch op.Type {
		case zklayout.OpCheck:
			out[i] = zk.CheckOp(op.Path, op.Version)
		case zklayout.OpCreate:
			mode := zk.Persistent
			if op.Ephemeral {
				mode = zk.Ephemeral
			}
			out[i] = CreateOp(c, op.Path, op.Data, mode)
		case zklayout.OpSet:
			out[i] = zk.SetOp(op.Path, op.Data, op.Version)
		case zklayout.OpDelete:
			out[i] = zk.DeleteOp(op.Path, op.Version)
		}
	}
	return out
}

// OutcomeOf classifies the error of a write. Only a response of the ensemble makes it Refused.
func OutcomeOf(err error) zklayout.Outcome {
	var code zk.Error
	switch {
	case err == nil:
		return zklayout.Committed
	case errors.Is(err, zk.ErrConnectionLoss), errors.Is(err, zk.ErrSessionExpired), errors.Is(err, zk.ErrSessionMoved),
		errors.Is(err, zk.ErrOperationTimeout), errors.Is(err, zk.ErrRequestTimeout):
		return zklayout.Unknown
	case errors.As(err, &code), errors.Is(err, zk.ErrTooLarge):
		return zklayout.Refused
	}
	return zklayout.Unknown
}

// prepareEnsemble creates the znodes that every cluster needs, and returns the cluster's id, which the first broker
// chooses.
func prepareEnsemble(ctx context.Context, c *zk.Client, cfg *brokercfg.Config, newID func() zklayout.ID) (string, error) {
	if err := c.EnsurePath(ctx, "/", cfg.Znodes.ACL("/")...); err != nil { // creates the chroot, if there is one
		return "", err
	}

	if err := ensureRoots(ctx, c, cfg); err != nil {
		return "", err
	}
	if cfg.Authorizer != nil {
		if err := EnsurePaths(ctx, cfg, c, acl.Parents()...); err != nil {
			return "", err
		}
	}
	return ensureClusterID(ctx, c, cfg, newID)
}

// ensureRoots creates those of zklayout.RootPaths that are missing.
func ensureRoots(ctx context.Context, c *zk.Client, cfg *brokercfg.Config) error {
	roots := zklayout.RootPaths()
	creates := make([]zk.Op, len(roots))
	for i, p := range roots {
		creates[i] = CreateOp(cfg, p, nil, zk.Persistent)
	}
	// A new cluster, as in every unit test, needs only this one write. An error that matters recurs below.
	if _, err := c.Multi(ctx, creates...); err == nil {
		return nil
	}

	results := make(chan error, len(creates))
	for _, create := range creates {
		c.Go(ctx, create, func(r zk.OpResult) { results <- r.Err })
	}
	overQuota := false
	for range creates {
		if err := <-results; errors.Is(err, zk.ErrQuotaExceeded) {
			overQuota = true
		} else if err != nil && !errors.Is(err, zk.ErrNodeExists) {
			return err
		}
	}
	if overQuota { // such an ensemble may refuse a create even if the znode exists
		return EnsurePaths(ctx, cfg, c, roots...)
	}
	return nil
}

// ensureClusterID returns the value of /cluster/id, which it creates if no other broker has.
func ensureClusterID(ctx context.Context, c *zk.Client, cfg *brokercfg.Config, newID func() zklayout.ID) (string, error) {
	for {
		data, _, err := c.Get(ctx, zklayout.ClusterIDPath)
		if err == nil {
			return zklayout.DecodeClusterID(data)
		}
		if !errors.Is(err, zk.ErrNoNode) {
			return "", err
		}
		id := newID().String()
		_, err = c.Create(ctx, zklayout.ClusterIDPath, zklayout.EncodeClusterID(id), zk.Persistent, cfg.Znodes.ACL(zklayout.ClusterIDPath)...)
		if err == nil {
			return id, nil
		}
		if !errors.Is(err, zk.ErrNodeExists) && !errors.Is(err, zk.ErrConnectionLoss) {
			return "", err
		}
		if ctx.Err() != nil {
			return "", ctx.Err()
		}
	}
}

// CallTimeout bounds a background call of the ensemble. A call without a response is given up and retried.
const CallTimeout = 30 * time.Second

// ErrConnectTimeout is wrapped by the error of a Connect that has taken too long.
var ErrConnectTimeout = errors.New("does not respond within zookeeper.connection.timeout.ms")

// Connect begins a session with the ensemble, within zookeeper.connection.timeout.ms if that is set.
func Connect(ctx context.Context, c *brokercfg.Config) (*zk.Client, error) {
	cfg := c.Zookeeper
	cfg.SessionTimeout = c.ZookeeperSessionTimeout
	cfg.OnState = nil
	cfg.ReadOnly = false
	cfg.Reserved = true // our servers keep connections for brokers beyond their limits
	if cfg.Logger == nil {
		cfg.Logger = c.Logger // it already names the broker
	} else {
		cfg.Logger = cfg.Logger.With("broker", c.BrokerID)
	}

	bounded, timeout := ctx, c.ZookeeperConnectionTimeout
	if timeout > 0 {
		var cancel context.CancelFunc
		bounded, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	explain := func(err error) error {
		if timedOut := bounded.Err() != nil && ctx.Err() == nil; timedOut {
			// err is not wrapped: a starting broker would take it for a lost connection, and retry.
			return fmt.Errorf("ensemble %v %w, %v: %v", cfg.Servers, ErrConnectTimeout, timeout, err)
		}
		return fmt.Errorf("ensemble %v: %w", cfg.Servers, err)
	}

	client, err := zk.Connect(bounded, cfg)
	if err != nil {
		return nil, explain(err)
	}
	// The ACL of new znodes depends on whether the cluster's znodes are closed to others, so each session finds out.
	if err := c.Znodes.Probe(bounded, client); err != nil {
		_ = client.Close()
		return nil, explain(err)
	}
	return client, nil
}
