package console

import (
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// readClocks sets broker.Clock for each broker whose clock differs from the majority's. Brokers compare their clocks
// among themselves, and report the offset in a tagged field of ApiVersions.
func (s *sample) readClocks(ctx context.Context, client *mq.Client) {
	inParallel(ctx, s.responsiveBrokers(), func(ctx context.Context, _ int, b *broker) {
		req := kmsg.NewPtrApiVersionsRequest()
		req.Version = wire.ClockVersion
		req.ClientSoftwareName = "vivarium-console"
		req.ClientSoftwareVersion = "1"
		req.UnknownTags.Set(wire.ClockTag, []byte{0})
		resp, err := requestOnce[*kmsg.ApiVersionsResponse](ctx, client, b.ID, req)
		if err != nil {
			return
		}
		if offset := wire.Tagged(&resp.UnknownTags, wire.ClockOffsetTag); len(offset) == 8 {
			ahead := time.Duration(binary.BigEndian.Uint64(offset))
			side := "ahead"
			if ahead < 0 {
				side = "behind"
			}
			b.Clock = fmt.Sprintf("its clock is %v %s", ahead.Abs(), side)
		}
	})
}
