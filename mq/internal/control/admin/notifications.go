package admin

import (
	"context"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/zk"
)

// Apache Kafka announces a change of a configuration or of ACLs by a sequential znode, the change notification. Our
// brokers write those only for other programs that watch them, and delete them here when they are old.

// notificationAge is how long a change notification is kept, as in Apache Kafka.
const notificationAge = 15 * time.Minute

// expireNotifications removes old change notifications, the oldest first. It lists them again only when all of the last
// list are gone. A failed deletion is retried after the next listing.
func (a *Admin) expireNotifications(ctx context.Context, c *zk.Client, parent string) {
	a.mu.Lock()
	names := a.notifications[parent]
	a.mu.Unlock()

	names = a.deleteExpired(ctx, c, parent, names)
	if len(names) == 0 {
		names, _, _ = c.Children(ctx, parent)
		slices.Sort(names)
		names = a.deleteExpired(ctx, c, parent, names)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.notifications[parent] = names
}

// deleteExpired deletes the expired notifications among the first ReadChunk names, and returns the remaining names.
func (a *Admin) deleteExpired(ctx context.Context, c *zk.Client, parent string, names []string) []string {
	ops := make([]zk.Op, 0, zksession.ReadChunk)
	for _, name := range names[:min(len(names), zksession.ReadChunk)] {
		ops = append(ops, zk.GetOp(zk.JoinPath(parent, name)))
	}
	if len(ops) == 0 {
		return nil
	}
	found, err := c.MultiRead(ctx, ops...)
	if err != nil {
		return names
	}
	for i := range found {
		if r := &found[i]; r.Err == nil {
			if a.cfg.Clock.Read().Safe-r.Stat.Ctime <= notificationAge.Milliseconds() {
				break
			}
			_ = c.Delete(ctx, r.Path, zk.AnyVersion)
		}
		names = names[1:]
	}
	return names
}
