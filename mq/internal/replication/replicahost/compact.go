package replicahost

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// CompactPeriod is how often the logs of compacted topics are checked.
const CompactPeriod = 5 * time.Second

// CompactionStats is mq.CompactionStats.
type CompactionStats struct {
	Topic                     string
	Partition                 int32
	DirtyBytes                int64
	Runs, Failures            int64
	BytesRead, RecordsRemoved int64
	Time                      time.Duration
}

// compactionProgress publishes the statistics of the compacting goroutine.
type compactionProgress struct {
	mu    sync.Mutex
	stats CompactionStats
}

func (c *compactionProgress) with(fn func(*CompactionStats)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	fn(&c.stats)
}

// compact compacts one log after the other.
func (h *Host) compact() {
	tick := time.NewTimer(CompactPeriod)
	defer tick.Stop()
	for woken(h, tick.C) {
		h.pace.Reset(tick, CompactPeriod)
		all, dirty := h.toCompact(), int64(0)
		for _, p := range all {
			dirty += p.log.DirtyBytes()
		}
		h.compaction.with(func(s *CompactionStats) { s.DirtyBytes = dirty })
		for _, p := range all {
			// A compaction dates its tombstones too, so it cannot go by a time that lags.
			if now := h.cfg.Clock.Read(); now.Safe == now.Now {
				p.compact(now.Now)
			}
		}
	}
}

// compactLater makes Host.compact visit the replica, if its topic is compacted.
func (p *Replica) compactLater(s *brokercfg.TopicSettings) {
	if s.Log.Compacts {
		p.host.compacted.add(p)
	}
}

// toCompact returns the open replicas of compacted topics, and drops all others from the set.
func (h *Host) toCompact() (all []*Replica) {
	for p := range h.compacted.take() {
		p.mu.Lock()
		if !p.mu.closed && p.mu.settings.Log.Compacts {
			h.compacted.add(p)
			all = append(all, p)
		}
		p.mu.Unlock()
	}
	return all
}

// compact removes the records that newer ones supersede.
func (p *Replica) compact(nowMillis int64) {
	if !p.sparse(p.host.view.Image()) {
		return
	}
	before, began := p.log.Size(), time.Now()
	pace := pacer{ctx: p.host.ctx, since: began}
	removed, err := p.log.Compact(nowMillis, p.highWatermark(), func(bytes int) error {
		p.host.compaction.with(func(s *CompactionStats) {
			s.Topic, s.Partition, s.BytesRead = p.topic, p.key.Index, s.BytesRead+int64(bytes)
		})
		return pace.read(bytes)
	})
	failed := err != nil && !errors.Is(err, partition.ErrClosed) && p.host.ctx.Err() == nil
	p.host.compaction.with(func(s *CompactionStats) {
		if failed {
			s.Failures++
		} else {
			s.RecordsRemoved += int64(removed)
		}
		if failed || s.Topic != "" {
			s.Topic, s.Partition, s.Runs, s.Time = "", 0, s.Runs+1, s.Time+time.Since(began)
		}
	})
	switch {
	case p.reportDamage(err):
	case failed:
		p.host.log.Warn("compaction failed", "topic", p.topic, "partition", p.key.Index, "err", err)
	case removed > 0:
		p.host.log.Info("compacted", "topic", p.topic, "partition", p.key.Index, "records removed", removed,
			"bytes before", before, "bytes after", p.log.Size(), "took", time.Since(began).Round(time.Millisecond))
	}
}

// sparse reports whether every replica, even one whose broker is down, can follow a log with gaps in its offsets. The
// release before compaction refuses such logs.
func (p *Replica) sparse(img *metadata.Image) bool {
	t := img.Topics.Get(p.topic)
	if t == nil || t.ID != p.key.Topic || int(p.key.Index) >= len(t.Partitions) {
		return false
	}
	return !slices.ContainsFunc(t.Partitions[p.key.Index].Replicas, func(b int32) bool { return !img.Features[b].Sparse })
}

// paceBytes is how much a compaction reads between two pauses.
const paceBytes = 1 << 20

// pacer leaves half of the disk's and a processor's time to others: each piece of work is followed by an equally long
// pause.
type pacer struct {
	ctx   context.Context
	since time.Time
	bytes int
}

func (p *pacer) read(bytes int) error {
	p.bytes += bytes
	if p.bytes < paceBytes {
		return nil
	}
	err := retry.Sleep(p.ctx, time.Since(p.since))
	p.since, p.bytes = time.Now(), 0
	return err
}
