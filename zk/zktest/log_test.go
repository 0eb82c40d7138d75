package zktest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

func TestClientsLogWithTheirEnsemble(t *testing.T) {
	defaultLog := testlog.Default(t)
	synctest.Test(t, func(t *testing.T) {
		var log testlog.Buffer
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1, Logger: log.Logger()})
		e.Connect()
		e.Put("/fixture", "")
		e.Kill(1)

		testwait.Sleep(8 * time.Second)
		require.Empty(t, defaultLog.String())
		require.Equal(t, 1, log.Count("waiting for a server"), log.String())
	})
}
