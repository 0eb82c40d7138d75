package broker

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
)

// Every settlePeriod the broker settles up to settleMax logs that have taken settleBytes since their last time, at five syncs each.
const (
	settlePeriod = time.Minute
	settleMax    = 500
	settleBytes  = 256 << 10
)

// settleLogs bounds what a start after a kill reads, which would else be the last segment of every log. The logs with the most go first.
func (h *localReplicas) settleLogs() {
	for retry.Sleep(h.ctx, settlePeriod) == nil {
		due := map[*localReplica]int64{}
		for _, p := range h.partitions() {
			if n, d := p.log.Unsettled(), p.disk.Load(); n >= settleBytes && !d.Full() && !d.InMemory() {
				due[p] = n
			}
		}
		for i, p := range slices.SortedFunc(maps.Keys(due), func(a, b *localReplica) int { return cmp.Compare(due[b], due[a]) }) {
			if i == settleMax || h.ctx.Err() != nil {
				break
			}
			if err := p.log.Settle(); err != nil && !errors.Is(err, partition.ErrClosed) && p.log.Err() == nil {
				h.log.Warn("a checkpoint failed", "topic", p.topic, "partition", p.key.Index, "err", err)
			}
		}
	}
}
