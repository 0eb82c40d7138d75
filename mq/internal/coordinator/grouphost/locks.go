package grouphost

import (
	"context"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
)

// groupLocks serializes the requests that read, change and write back a group's configuration or offsets. Groups share
// the locks by the hash of their names. A lock is a channel, so that a request can give up waiting.
type groupLocks [64]chan struct{}

func newGroupLocks() (locks groupLocks) {
	for i := range locks {
		locks[i] = make(chan struct{}, 1)
	}
	return locks
}

// lock waits for a group's lock. It returns false, without the lock, if ctx ends first.
func (l *groupLocks) lock(ctx context.Context, group string) bool {
	select {
	case l.channel(group) <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (l *groupLocks) unlock(group string) { <-l.channel(group) }

func (l *groupLocks) channel(group string) chan struct{} {
	return l[classicgroup.PartitionFor(group, int32(len(l)))]
}
