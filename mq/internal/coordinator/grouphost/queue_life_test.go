//go:build integration

package grouphost

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// queueStores stands in for the stores of a queue's configuration and of its progress.
type queueStores struct {
	Configs
	Queues
	progressCode  kerr.Code
	configDeleted bool
}

func (s *queueStores) AlterConfig(_ context.Context, _ backend.Resource, _ map[string]*string, replace, _ bool) backend.Outcome {
	s.configDeleted = s.configDeleted || replace
	return backend.Outcome{}
}

func (s *queueStores) Call(context.Context, *share.Call) share.Response {
	return share.Response{Code: s.progressCode}
}

func TestQueueThatSurvivesItsDeletionKeepsItsConfiguration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, _ := startHost(t, brokercfg.Config{})
		stores := &queueStores{progressCode: kerr.CoordinatorNotAvailable}
		g.cfg.Configs, g.cfg.Queues = stores, stores
		require.NotNil(t, g.deleteQueue(t.Context(), "q"))
		require.False(t, stores.configDeleted)

		stores.progressCode = kerr.None
		require.Nil(t, g.deleteQueue(t.Context(), "q"))
		require.True(t, stores.configDeleted)
	})
}
