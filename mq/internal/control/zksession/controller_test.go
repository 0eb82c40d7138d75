//go:build integration

package zksession

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
)

func TestNotesOfTheControllerAreLogged(t *testing.T) {
	var log testlog.Buffer
	shell := &Controller{log: log.Logger()}
	shell.carryOut(&controller.Ready{Notes: []string{"/brokers/topics/orders: not JSON"}})
	require.Regexp(t, "WARN.*/brokers/topics/orders: not JSON", log.String())
}
