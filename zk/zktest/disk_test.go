package zktest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// Whatever a test does next to a server whose disk hangs or is full, virtual time goes on and the test ends.
func TestSickDisk(t *testing.T) {
	faults := map[string]func(*zktest.Ensemble, int64){"hang": (*zktest.Ensemble).HangDisk, "full": (*zktest.Ensemble).FillDisk}
	for fault, inject := range faults {
		for _, restart := range []bool{false, true} {
			t.Run(fault, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
					c := e.Connect()
					inject(e, 1)
					ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
					defer cancel()
					var err error
					for i := 0; i < 100 && err == nil; i++ { // a server may hold space in reserve
						_, err = c.Create(ctx, "/n-", make([]byte, 500_000), zk.PersistentSequential)
					}
					require.Error(t, err)
					if restart {
						e.Kill(1)
						e.Restart(1)
						e.HealDisk(1)
						_, err = e.Connect().Create(minute(t), "/after", nil, zk.Persistent)
						require.NoError(t, err)
					}
				})
			})
		}
	}
}
