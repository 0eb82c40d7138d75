package replicahost

import (
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// hearClock takes the report of the leader's clock, if the response to a fetch that began at the given time has one.
func (f *fetchLoop) hearClock(resp *kmsg.FetchResponse, began time.Time) {
	if resp.UnknownTags.Len() == 0 || time.Since(began) > clock.ReportAgeMax {
		return
	}
	if report, ok := clock.ParseReport(wire.Tagged(&resp.UnknownTags, wire.ClockTag)); ok {
		f.cfg.Clock.Hear(int64(f.leader), report)
	}
}
