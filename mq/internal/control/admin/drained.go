package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/zk"
)

// A drained broker is about to stop, so it should get no new replicas. A persistent znode says so, which outlasts both
// the controller and the drained broker's session.

// MarkDrained implements backend.Placement.
func (a *Admin) MarkDrained(ctx context.Context, broker int32) backend.Outcome {
	session := a.view.Session()
	if session == nil {
		return backend.Outcome{Code: kerr.NotController}
	}
	session.CatchUp(ctx) // the broker may just have started
	img := a.Image()
	if _, known := img.Features[broker]; !known || img.Drained[broker] {
		return backend.Outcome{}
	}

	if err := zksession.EnsurePaths(ctx, a.cfg, session.ZK, zklayout.DrainedPath(broker)); err != nil {
		code := kerr.RequestTimedOut
		if zksession.OutcomeOf(err) == zklayout.Refused {
			code = kerr.UnknownServerError
		}
		return backend.Outcome{Code: code, Text: fmt.Sprintf("marking broker %d as drained: %v", broker, err)}
	}
	session.CatchUp(ctx)
	return backend.Outcome{}
}

// EndDrain lets this broker, which is starting, get replicas again.
func (a *Admin) EndDrain(ctx context.Context, s *zksession.Session) error {
	if !a.Image().Drained[a.cfg.BrokerID] {
		return nil
	}
	err := s.ZK.Delete(ctx, zklayout.DrainedPath(a.cfg.BrokerID), zk.AnyVersion)
	if errors.Is(err, zk.ErrNoNode) {
		return nil
	}
	return err
}

// undrained returns the registered brokers that are not drained, ascending.
func undrained(img *metadata.Image) []int32 {
	return slices.DeleteFunc(img.BrokerIDs(), func(id int32) bool { return img.Drained[id] })
}
