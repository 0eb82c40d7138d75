package queuehost

import (
	"context"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// After an unclean election or a repair, a log may be shorter, and new records take the offsets of the lost ones. Say
// that a queue has finished the offsets below 110 in epoch 4, and epoch 5 begins at offset 10. The stored progress then
// seems to cover 100 new records. So a leader cuts all stored progress at the end of the epoch in which it was saved
// (R36). Without a loss the cut changes nothing, since a queue reads only committed records.

// coveredEnd returns the offset at which progress from the epoch savedIn must be cut, or share.Never. It fails unless
// the broker leads in epoch, and the caller must then not use the progress.
func coveredEnd(log backend.Partition, epoch int32, savedIn wire.OptionalEpoch) (int64, kerr.Code) {
	if savedIn == wire.UnknownEpoch || savedIn.Epoch() == epoch {
		return share.Never, kerr.None
	}
	code, _, end := log.EpochEnd(epoch, savedIn.Epoch())
	if code == kerr.None && end < 0 { // the progress is from a later leader
		code = kerr.FencedLeaderEpoch
	}
	return end, code
}

// storedProgress is a group's stored state, as it applies to a leader's log.
type storedProgress struct {
	share.Response
	end int64 // the result of coveredEnd
	cut bool  // the store has progress beyond end, which State leaves out
}

// readStored reads a group's state for the leader of its log. The code is UnknownTopicOrPartition if there is none.
func (s *Service) readStored(ctx context.Context, key partitionKey, log backend.Partition, epoch int32) storedProgress {
	stored := storedProgress{
		end:      share.Never,
		Response: s.callStoreOnce(ctx, &share.Call{Op: share.Read, Group: key.group, Part: key.Part}),
	}
	if stored.Code != kerr.None {
		return stored
	}

	stored.end, stored.Code = coveredEnd(log, epoch, stored.SavedIn())
	stored.cut = stored.Code == kerr.None && stored.end < stored.State.Next
	if stored.cut {
		stored.State = stored.State.Truncated(stored.end)
	}
	return stored
}

// readBeforeClaim is readStored for a partition. In the first epoch there is nothing to cut, so it spares the request.
func (p *partition) readBeforeClaim() storedProgress {
	if p.epoch == 0 {
		return storedProgress{end: share.Never}
	}
	return p.s.readStored(p.s.ctx, p.partitionKey, p.log, p.epoch)
}

func (p *partition) logCut(end int64) {
	p.s.cfg.Logger.Warn("a queue's topic has lost its last records, so the queue continues where the loss begins",
		"queue", p.group, "topic", p.topicName(), "partition", p.Index, "offset", end,
		"cure", "send the lost messages again, unless they were handled; a replica may have set them aside")
}
