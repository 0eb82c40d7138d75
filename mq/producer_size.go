package mq

import (
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// exceedsLimit reports whether a record of some size is too large for a batch. The headers that a queue's sender adds
// by itself do not count, so that a message's limit does not depend on its queue. A topic's default limit has space
// for them.
func exceedsLimit(size, limit int, headers []Header) bool {
	if size <= limit {
		return false
	}
	const addedBytesMax = 32 << 10
	added := 0
	for i, h := range headers {
		if h.Key == share.HeaderAsks || h.Key == delay.HeaderEnds {
			added += sizeBound(nil, nil, headers[i:i+1]) - sizeBound(nil, nil, nil)
		}
	}
	return size-min(added, addedBytesMax) > limit
}
