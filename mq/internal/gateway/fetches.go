package gateway

import (
	"context"

	"github.com/vivarium-go/vivarium/mq/internal/client/fetchlimit"
)

// fetchedBytesMax bounds what all Kafka clients of a gateway have fetched from queues and not yet handed out.
const fetchedBytesMax = 4 * fetchlimit.ClientBytesMax

// Fetches bounds the memory of the messages that a gateway's Kafka clients have fetched, however many users it has.
// This bound is separate from the Budget. Otherwise prefetched messages could use up the budget that the first message
// of their queue needs for its delivery.
type Fetches struct {
	limits *LimitLog
	all    fetchlimit.Limit
}

// NewFetches returns the bound for one gateway.
func NewFetches(limits *LimitLog) *Fetches {
	f := &Fetches{limits: limits}
	f.all.BytesMax = fetchedBytesMax
	f.all.OnFull = func() { limits.Reached("fetched bytes of all users", fetchedBytesMax, "") }
	return f
}

// ForUser returns the context for the Cluster.ConnectKafka of a user, whose name is empty for the gateway itself.
func (f *Fetches) ForUser(ctx context.Context, user string) context.Context {
	return fetchlimit.NewContext(ctx, &fetchlimit.Limit{
		BytesMax: fetchlimit.ClientBytesMax,
		Parent:   &f.all,
		OnFull:   func() { f.limits.Reached("fetched bytes of a user", fetchlimit.ClientBytesMax, user) },
	})
}
