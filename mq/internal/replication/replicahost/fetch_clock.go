package replicahost

import (
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// hearClock passes the leader's time, if a fetch response carries it, to the broker's clock for comparison. began is
// when the fetch was sent. After a long fetch the leader's time may be stale, and is ignored.
func (f *fetchLoop) hearClock(resp *kmsg.FetchResponse, began time.Time) {
	if resp.UnknownTags.Len() == 0 || time.Since(began) > clock.ReportAgeMax {
		return
	}
	if report, ok := clock.ParseReport(wire.Tagged(&resp.UnknownTags, wire.ClockTag)); ok {
		f.cfg.Clock.Hear(int64(f.leader), report)
	}
}
