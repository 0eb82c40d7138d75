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

// readClocks notes the brokers whose clocks the others have outvoted.
func (s *sample) readClocks(ctx context.Context, client *mq.Client) {
	inParallel(ctx, s.answering(), func(ctx context.Context, _ int, b *broker) {
		req := kmsg.NewPtrApiVersionsRequest()
		req.Version, req.ClientSoftwareName, req.ClientSoftwareVersion = wire.ClockVersion, "vivarium-console", "1"
		req.UnknownTags.Set(wire.ClockTag, []byte{0})
		resp, err := ask[*kmsg.ApiVersionsResponse](ctx, client, b.ID, req)
		if err != nil {
			return
		}
		if offset := wire.Tagged(&resp.UnknownTags, wire.ClockOffsetTag); len(offset) == 8 {
			ahead, side := time.Duration(binary.BigEndian.Uint64(offset)), "ahead"
			if ahead < 0 {
				side = "behind"
			}
			b.Clock = fmt.Sprintf("its clock is %v %s", ahead.Abs(), side)
		}
	})
}
