package server

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/backlog"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// After an unclean election or a repair, new records may take the offsets of lost ones. So a session's offsets are
// stored with leader epochs, and cover no record of a later epoch (R36).
//
// Invariant: no record below the tail has a later epoch than the tail. A tail that finds a loss below itself ends the
// backend (tail.go). So any offset up to the tail's can be saved with the tail's epoch.
//
// A resumed session's offset is "cut" where its own epoch ends, in one of three ways:
//
//   - The tail has not left that epoch. It cuts the offset when it does (enterEpochLocked).
//   - The tail has left it, and the leader has said where it ends. The offset is cut when the client joins the feed.
//   - The leader has not said so yet. The offset is "held": the client gets nothing from that partition, and its saves
//     keep the offset and epoch, until releaseHeld has found the end.

// tailEpoch is the tail's epoch in one partition.
type tailEpoch struct {
	epoch wire.OptionalEpoch
	ends  map[wire.OptionalEpoch]int64 // of the earlier epochs that sessions have needed
}

// partitionEpoch names a leader epoch of a partition.
type partitionEpoch struct {
	backlog.Partition
	epoch wire.OptionalEpoch
}

// enterEpochLocked notes that the tail has reached an epoch at an offset, unless it had reached that epoch before.
func (f *feed) enterEpochLocked(p backlog.Partition, epoch int32, offset int64) {
	if wire.EpochOf(epoch) <= f.mu.epochs[p].epoch {
		return
	}
	f.mu.epochs[p] = tailEpoch{wire.EpochOf(epoch), map[wire.OptionalEpoch]int64{}}
	for c := range f.mu.clients {
		at := partitionEpoch{p, c.position.readIn.At(p.Log, p.Number)}
		if _, held := c.position.held[at]; !held && at.epoch.Precedes(epoch) {
			f.cutLocked(c, p, offset)
		}
	}
}

func (f *feed) cutLocked(c *conn, p backlog.Partition, end int64) {
	if c.position.floor.At(p.Log, p.Number) <= end {
		return
	}
	c.position.floor[p.Log][p.Number] = end
	f.cutWarning.Do(func() {
		f.b.log.Warn("a topic has lost its last records, so MQTT sessions continue where the loss begins",
			"topic", topicOf(p.Log), "partition", p.Number, "offset", end,
			"cure", "publish the lost messages again if clients need them; a replica may have set them aside")
	})
}

// endedLocked returns the epochs of a session's offsets that the tail has left.
func (f *feed) endedLocked(offsets session.Offsets, readIn session.OffsetEpochs) (ended []partitionEpoch) {
	for p, tail := range f.mu.epochs {
		epoch := readIn.At(p.Log, p.Number)
		if epoch.Precedes(tail.epoch.Epoch()) && offsets.At(p.Log, p.Number) > 0 {
			ended = append(ended, partitionEpoch{p, epoch})
		}
	}
	return ended
}

// prepareCuts tries to learn the ends of a session's epochs before its client joins the feed, since retained messages
// do not wait for the backlog of a held partition. It skips the partitions whose leaders have not reported logEnds.
func (f *feed) prepareCuts(ctx context.Context, state *session.State, logEnds session.Offsets) {
	f.mu.Lock()
	ended := f.endedLocked(state.Next, state.NextEpochs)
	f.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, endsTimeout)
	defer cancel()
	for _, at := range ended {
		if endIn(logEnds, at.Log, at.Number) != unknownEnd {
			f.learnEnd(ctx, at)
		}
	}
}

// cutOrHoldLocked adapts the floor of a client that joins the feed.
func (f *feed) cutOrHoldLocked(c *conn) {
	for _, at := range f.endedLocked(c.position.floor, c.position.readIn) {
		if end, known := f.mu.epochs[at.Partition].ends[at.epoch]; known {
			f.cutLocked(c, at.Partition, end)
			continue
		}
		if c.position.held == nil {
			c.position.held = map[partitionEpoch]int64{}
		}
		c.position.held[at] = c.position.floor[at.Log][at.Number]
		c.position.floor[at.Log][at.Number] = unknownEnd // covers every record
	}

	if len(c.position.held) > 0 && !f.mu.releasing {
		f.mu.releasing = true
		f.b.wg.Go(f.releaseHeld)
	}
}

// releaseHeld asks for the ends of epochs until no offset is held.
func (f *feed) releaseHeld() {
	for attempts := 1; retry.Sleep(f.b.ctx, gateway.Backoff.Delay(attempts)) == nil; attempts++ {
		for at := range f.heldEpochs() {
			f.learnEnd(f.b.ctx, at)
		}
		if someHeld := f.releaseKnown(); !someHeld {
			return
		}
	}
}

func (f *feed) heldEpochs() map[partitionEpoch]bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	all := map[partitionEpoch]bool{}
	for c := range f.mu.clients {
		for at := range c.position.held {
			all[at] = true
		}
	}
	return all
}

// releaseKnown resumes the held offsets whose epochs' ends are known, and reports whether others remain.
func (f *feed) releaseKnown() (someHeld bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for c := range f.mu.clients {
		for at, offset := range c.position.held {
			end, known := f.mu.epochs[at.Partition].ends[at.epoch]
			if !known {
				someHeld = true
				continue
			}

			hadReader := c.position.reader != nil // otherwise the client will catch up anyway
			f.leaveReaderLocked(c)
			delete(c.position.held, at)
			c.position.floor[at.Log][at.Number] = offset
			f.cutLocked(c, at.Partition, end)
			if hadReader {
				f.catchUpLocked(c)
			}
		}
	}
	f.mu.releasing = someHeld
	return someHeld
}

// progressLocked returns the offsets to save for a client, with their epochs.
func (f *feed) progressLocked(c *conn) (session.Offsets, session.OffsetEpochs) {
	offsets := f.offeredLocked(c)
	epochs := c.position.readIn
	if _, joined := f.mu.clients[c]; joined { // the tail no longer cuts the offsets of a client that has left
		epochs = f.epochsOfLocked(offsets, epochs)
	}
	for at, offset := range c.position.held {
		offsets[at.Log][at.Number] = offset
	}
	return offsets, epochs
}

// epochsOfLocked gives the tail's epochs to the offsets that the tail has reached. The others keep those in readIn.
func (f *feed) epochsOfLocked(offsets session.Offsets, readIn session.OffsetEpochs) session.OffsetEpochs {
	epochs := make(session.OffsetEpochs, len(offsets))
	for log, list := range offsets {
		epochs[log] = make([]wire.OptionalEpoch, len(list))
		for p := range int32(len(list)) {
			epochs[log][p] = readIn.At(log, p)
			if list[p] <= f.mu.tail.next.At(log, p) {
				epochs[log][p] = f.mu.epochs[backlog.Partition{Log: log, Number: p}].epoch
			}
		}
	}
	return epochs
}

// learnEnd makes one attempt to add the end of an epoch that the tail has left to tailEpoch.ends. Concurrent callers
// share the request.
func (f *feed) learnEnd(ctx context.Context, at partitionEpoch) {
	_, _, _ = f.endRequests.Do(fmt.Sprint(at), func() (any, error) { // watchTopics reports a leader that fails
		f.mu.Lock()
		tail := f.mu.epochs[at.Partition]
		_, known := tail.ends[at.epoch]
		f.mu.Unlock()
		if known {
			return nil, nil
		}

		end, err := f.b.epochEnd(ctx, at, tail.epoch.Epoch())
		if err != nil {
			return nil, err
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		tail.ends[at.epoch] = end // has no effect if the tail has entered another epoch meanwhile
		return nil, nil
	})
}

// epochEnd asks a leader whose own epoch is at least least where an earlier epoch ends. It returns unknownEnd if the
// broker keeps no epochs.
func (b *backend) epochEnd(ctx context.Context, at partitionEpoch, least int32) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, endsTimeout)
	defer cancel()
	info, err := b.kafka.DescribeTopic(ctx, topicOf(at.Log))
	if err != nil {
		return 0, err
	}
	i := slices.IndexFunc(info.Partitions, func(p mq.PartitionInfo) bool { return p.Partition == at.Number })
	if i < 0 || info.Partitions[i].Leader < 0 {
		return 0, mq.ErrLeaderNotAvailable
	}

	p := info.Partitions[i]
	resp, err := b.kafka.RoundTrip(ctx, p.Leader, wire.EpochEndRequest(info.Name, at.Number, max(p.LeaderEpoch, least), at.epoch.Epoch()))
	if errors.Is(err, mq.ErrVersion) {
		return unknownEnd, nil
	}
	if err != nil {
		return 0, err
	}
	end, code := wire.EpochEndIn(resp)
	if code != 0 {
		return 0, mq.Error(code)
	}
	if end < 0 {
		return unknownEnd, nil
	}
	return end, nil
}
