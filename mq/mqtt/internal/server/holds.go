package server

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// A queue that reads a routed topic may delete the records that it has finished, but not those that a consumer group
// has yet to read (R38). So the gateways commit, as the group NAME.sessions, the first offsets that a stored session
// needs. They do so on every topic, since a queue may be declared at any time.
//
// Invariant: each commit is a lower bound for all sessions, so gateways need not agree.
//  1. A round finds the ends of the logs. A subscription that is saved later is owed no record below them.
//  2. It reads every session from ZooKeeper, because a gateway does not see the saves of another gateway's clients.
//  3. It commits the lowest offsets. The needs of a session only rise, so a slow round merely holds more.

const (
	// holdReadsPerSecond bounds the reads of step 2.
	holdReadsPerSecond = 200
	// holdRenewal is the time after which unchanged offsets are committed again, so that the group is never away.
	holdRenewal = time.Hour
	// holdBeyondRetention is the age up to which a session holds a record that has expired, as an absent group does.
	holdBeyondRetention = 7 * 24 * time.Hour
)

// holds keeps the offsets of the group. Only its goroutine uses it.
type holds struct {
	b           *backend
	group       string
	committed   map[mq.TopicPartition]mq.CommittedOffset
	committedAt time.Time
}

// startHolds makes the group hold the routed topics before the first client comes. If the group's coordinator does not
// respond, the gateway serves all the same, and the first round that succeeds begins the hold.
func startHolds(b *backend) {
	h := &holds{b: b, group: b.cfg.Name + ".sessions"}
	ctx, cancel := context.WithTimeout(b.ctx, endsTimeout)
	defer cancel()
	_ = h.holdNewTopics(ctx) // run reports a failure that lasts
	b.wg.Go(h.run)
}

// holdNewTopics holds all records of the topics in which the group has no offset.
func (h *holds) holdNewTopics(ctx context.Context) error {
	stored, err := h.b.kafka.CommittedOffsets(ctx, h.group)
	if err != nil {
		return err
	}
	missing := map[mq.TopicPartition]mq.CommittedOffset{}
	for topic := range h.b.feed.logs {
		first := mq.TopicPartition{Topic: topic}
		if _, isHeld := stored[first]; !isHeld {
			missing[first] = mq.CommittedOffset{Metadata: wire.WholeTopicMetadata}
		}
	}
	if len(missing) == 0 {
		return nil
	}
	return h.b.kafka.CommitOffsets(ctx, h.group, missing)
}

func (h *holds) run() {
	ctx := h.b.ctx
	backoff := retry.Backoff{First: checkPeriod, Max: maintenancePeriod}
	failures := 0
	for round := 1; retry.Sleep(ctx, backoff.Delay(round)) == nil; round++ {
		err := h.advance(ctx)
		if err == nil {
			failures = 0
			continue
		}
		failures++
		if failures == 2 && ctx.Err() == nil { // one failure is usually an election
			h.b.log.Warn("the MQTT gateway cannot commit its sessions' offsets, so a queue on a routed topic may delete their messages",
				"group", h.group, "err", err, "cure", gateway.Cure(err))
		}
	}
}

// advance runs one round.
func (h *holds) advance(ctx context.Context) error {
	ends := h.findEnds(ctx)
	needed, err := h.neededBySessions(ctx, ends)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	offsets := map[mq.TopicPartition]mq.CommittedOffset{}
	for topic, log := range h.b.feed.logs {
		if err := h.releaseExpired(ctx, topic, needed[log], ends[log]); err != nil {
			return err
		}
		for p, offset := range needed[log] {
			if offset >= 0 {
				offsets[mq.TopicPartition{Topic: topic, Partition: int32(p)}] = mq.CommittedOffset{Offset: offset, Metadata: wire.WholeTopicMetadata}
			}
		}
	}

	if maps.Equal(offsets, h.committed) && time.Since(h.committedAt) < holdRenewal {
		return nil
	}
	if err := h.b.kafka.CommitOffsets(ctx, h.group, offsets); err != nil {
		return err
	}
	h.committed = offsets
	h.committedAt = time.Now()
	return nil
}

// findEnds returns where the committed records of the logs end. The end of a partition without a leader is missing or
// negative.
func (h *holds) findEnds(ctx context.Context) session.Offsets {
	ends := session.Offsets{}
	for topic, log := range h.b.feed.logs {
		attempt, cancel := context.WithTimeout(ctx, endsTimeout)
		listed, _ := h.b.kafka.ListStableOffsets(attempt, topic, mq.OffsetLatest) // watchTopics reports a failure
		cancel()
		ends[log] = offsetList(listed)
	}
	return ends
}

// neededBySessions returns the first offsets that a stored session needs, or else the ends.
func (h *holds) neededBySessions(ctx context.Context, ends session.Offsets) (session.Offsets, error) {
	store := &h.b.store
	names, err := store.Children(ctx, sessionsDir)
	if err != nil {
		return nil, err
	}

	needed := ends.Clone()
	for i, name := range names {
		if i > 0 && i%holdReadsPerSecond == 0 {
			_ = retry.Sleep(ctx, time.Second) // the read fails if ctx has ended
		}
		state, _, err := store.readSession(ctx, name)
		if err != nil && !errors.Is(err, errUnreadable) { // the sweeper reports an unreadable session
			return nil, err
		}
		if state != nil && state.IsOwedMessages(isShared) {
			h.lower(needed, state.Needed())
		}
	}
	return needed, nil
}

// lower lowers offsets to those of a session.
func (h *holds) lower(offsets, ofSession session.Offsets) {
	for log, list := range offsets {
		from := ofSession
		if _, known := from[log]; !known { // the topic or its route is new
			from = h.b.feed.routeStarts
		}
		for p := range list {
			list[p] = min(list[p], from.At(log, int32(p)))
		}
	}
}

// releaseExpired raises the needed offsets of a topic past the records that are older than its retention and than
// holdBeyondRetention. Otherwise one absent client would keep them beyond a limit that a law may demand.
func (h *holds) releaseExpired(ctx context.Context, topic string, needed, ends []int64) error {
	if slices.Equal(needed, ends) {
		return nil
	}
	_, configs, err := h.b.describeTopic(ctx, topic)
	retention := retentionMillis(configs)
	cutoff := h.b.dates.earlier() - max(retention, holdBeyondRetention.Milliseconds())
	if err != nil || retention < 0 || cutoff < 0 {
		return err
	}

	attempt, cancel := context.WithTimeout(ctx, endsTimeout)
	defer cancel()
	younger, _ := h.b.kafka.ListStableOffsets(attempt, topic, cutoff) // a partition that does not respond stays held
	for p, first := range younger {
		if int(p) >= len(needed) {
			continue
		}
		if first.Offset < 0 { // all records are older
			needed[p] = ends[p]
		} else {
			needed[p] = max(needed[p], min(first.Offset, ends[p]))
		}
	}
	return nil
}

// retentionMillis returns a topic's retention.ms, or -1 if that is unknown.
func retentionMillis(configs []mq.ConfigEntry) int64 {
	for _, c := range configs {
		if ms, err := strconv.ParseInt(c.Value, 10, 64); c.Name == "retention.ms" && err == nil {
			return ms
		}
	}
	return -1
}
