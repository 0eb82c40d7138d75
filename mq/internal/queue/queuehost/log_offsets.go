package queuehost

import (
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// The isolation levels, for the parameters named committed. With readCommitted a log ends at its last stable offset,
// and aborted records are left out.
const readCommitted, readUncommitted = true, false

// The roles in which a log is watched or asked for offsets. Only a follower sees beyond the high watermark.
const asFollower, asConsumer = true, false

// anyEpoch as a leader epoch only requires that the broker leads.
const anyEpoch = -1

// logEnd returns the log end offset and the leader epoch. It fails unless the broker leads in epoch.
func logEnd(log backend.Partition, epoch int32) backend.ListedOffset {
	return log.ListOffset(epoch, int64(share.Latest), asFollower, readUncommitted)
}

// logStart is like logEnd, for the log start offset.
func logStart(log backend.Partition, epoch int32) backend.ListedOffset {
	return log.ListOffset(epoch, int64(share.Earliest), asConsumer, readUncommitted)
}

// readableEnd is like logEnd, for the high watermark, or with committed for the last stable offset.
func readableEnd(log backend.Partition, epoch int32, committed bool) backend.ListedOffset {
	return log.ListOffset(epoch, int64(share.Latest), asConsumer, committed)
}
