package txn

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
)

func TestPauseTimesOutOnlyProducersOfOtherProcesses(t *testing.T) {
	for _, inProcess := range []bool{true, false} {
		d := newDesk(t, nil)
		granted := ask[Granted](d, func(token fsm.Token) {
			d.Init(d.now, token, Init{ID: "a", Timeout: 60_000, Producer: None, Epoch: None, Fresh: 1, InProcess: inProcess})
		})
		d.join(granted, false, Partition{Topic: "orders"})

		d.Paused(60_000)
		d.tick(checkPeriod)
		require.Equal(t, inProcess, d.state() == Ongoing)
	}
}
