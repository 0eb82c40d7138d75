package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/layout"
)

func TestBestLog(t *testing.T) {
	for name, c := range map[string]struct {
		state layout.PartitionState
		logs  []Position // of brokers 0, 1, …
		best  []int32
	}{
		"the greatest end":          {logs: []Position{{1, 5}, {1, 9}, {1, 9}}, best: []int32{1, 2}},
		"the epoch before the end":  {logs: []Position{{1, 9}, {2, 5}}, best: []int32{1}},
		"any record before none":    {logs: []Position{{-1, 0}, {0, 1}}, best: []int32{1}},
		"all are empty":             {logs: []Position{{-1, 0}, {-1, 0}}, best: []int32{0, 1}},
		"emptied by retention":      {logs: []Position{{3, 50}, {-1, 100}}, best: []int32{1}},
		"emptied where others end":  {logs: []Position{{-1, 100}, {3, 100}}, best: []int32{0, 1}},
		"emptied, then written to":  {logs: []Position{{-1, 100}, {3, 101}}, best: []int32{1}},
		"emptied before a loss":     {state: layout.PartitionState{Overruled: []int32{1}}, logs: []Position{{3, 50}, {-1, 100}}, best: []int32{0}},
		"never committed":           {state: inherited, logs: []Position{{1, 6}, {2, 8}}, best: []int32{0}},
		"never committed, but more": {state: inherited, logs: []Position{{1, 2}, {2, 8}}, best: []int32{1}},
		"after the inherited tail":  {state: inherited, logs: []Position{{1, 6}, {3, 7}}, best: []int32{1}},
	} {
		r := Replica{state: c.state}
		var all []candidate
		for broker, log := range c.logs {
			all = append(all, candidate{broker: int32(broker), log: r.rank(int32(broker), log)})
		}
		var best []int32
		for _, c := range bestOf(all) {
			best = append(best, c.broker)
		}
		require.Equal(t, c.best, best, name)
	}
}

var inherited = layout.PartitionState{Inherited: layout.Tail{LeaderEpoch: 3, LastEpoch: 1, End: 6}}
