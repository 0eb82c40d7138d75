package queuehost

import (
	"log/slog"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
)

// failingTargetsMax bounds the partitions that a mover remembers, since one of a deleted topic never succeeds.
const failingTargetsMax = 1 << 14

// failingTargets knows for how long each partition has refused delayed messages. Every change of its leader causes a
// brief failure, which is not logged. The zero value is ready, and safe for concurrent use.
type failingTargets struct {
	mu      sync.Mutex
	streaks map[delay.Target]retry.Lasting
}

func (f *failingTargets) succeeded(target delay.Target) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.streaks, target)
}

func (f *failingTargets) logIfPersistent(log *slog.Logger, target delay.Target, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.streaks == nil || len(f.streaks) >= failingTargetsMax {
		f.streaks = map[delay.Target]retry.Lasting{}
	}

	streak := f.streaks[target]
	lasted, report := streak.Failed(time.Now())
	f.streaks[target] = streak
	if report {
		log.Warn("delayed messages cannot be appended, and are tried again", "topic", target.Topic, "partition", target.Partition,
			"for", lasted, "err", err, "cure", "start the partition's brokers that are down, and check the topic's limits")
	}
}
