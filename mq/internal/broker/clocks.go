package broker

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/internal/replication/peer"
)

// clockPeriod is the time between two comparisons of clocks.
const clockPeriod = 2 * time.Second

// clockWatch gets the reports for this broker's clock that its fetches do not bring, since it does not follow every
// other broker. A report is always part of a response, so only registered brokers have a vote.
type clockWatch struct {
	*parts
	stepped func()
	wake    chan struct{}
	// mute maps the brokers that give no independent clock report to their sessions. They run in this process, or
	// are of an earlier release.
	mute map[int32]int64
	// named has the brokers whose clocks the log has named as wrong.
	named map[int32]bool
}

// newClockWatch takes a function to call after each step of the clock.
func newClockWatch(b *parts, stepped func()) *clockWatch {
	return &clockWatch{parts: b, stepped: stepped, wake: make(chan struct{}, 1), mute: map[int32]int64{}, named: map[int32]bool{}}
}

// imageChanged triggers a comparison when the registered brokers have changed.
func (w *clockWatch) imageChanged(before, img *metadata.Image) {
	if before.BrokersMark() != img.BrokersMark() {
		wake.Up(w.wake)
	}
}

// run compares the clocks until the broker ends.
func (w *clockWatch) run() {
	sender := peer.NewSender(w.ctx, w.dialer, w.view.Image, peer.Pipeline)
	defer sender.Close()
	tick := memnet.Pace(w.cfg.Network).New(clockPeriod)
	defer tick.Stop()
	for {
		var ageMax time.Duration // after an event every broker is asked
		select {
		case <-tick.C:
			tick.Again()
			ageMax = clockPeriod * 3 / 4
		case <-w.wake:
		case <-w.cfg.Clock.Stepped():
			w.stepped()
		case <-w.ctx.Done():
			return
		}
		if img := w.view.Image(); len(img.Brokers) > 0 {
			w.compare(sender, img, ageMax)
			w.nameWrongClocks()
		}
	}
}

// clockResponse is the outcome of asking one registration of a broker.
type clockResponse struct {
	broker         int32
	session        int64
	heard, witness bool
}

// compare asks all witnesses at once, except those with a report that is younger than ageMax.
func (w *clockWatch) compare(sender *peer.Sender[*peer.Call], img *metadata.Image, ageMax time.Duration) {
	var asked []*clockResponse
	var wg sync.WaitGroup
	for id, b := range img.Brokers {
		if id != w.cfg.BrokerID && w.mute[id] != b.Owner && !w.cfg.Clock.HeardWithin(int64(id), ageMax) {
			r := &clockResponse{broker: id, session: b.Owner}
			asked = append(asked, r)
			wg.Go(func() { r.heard, r.witness = w.ask(sender, id) })
		}
	}
	wg.Wait()

	absent := 0
	for _, r := range asked {
		switch {
		case !r.heard:
			absent++
		case r.witness:
			delete(w.mute, r.broker)
		default:
			w.mute[r.broker] = r.session
		}
	}
	for id := range img.Features {
		if id != w.cfg.BrokerID && img.Brokers[id] == nil && w.mute[id] == 0 {
			absent++
		}
	}
	w.cfg.Clock.Asked(absent)
}

// ask passes a broker's report to the clock.
func (w *clockWatch) ask(sender *peer.Sender[*peer.Call], broker int32) (heard, witness bool) {
	ctx, cancel := context.WithTimeout(w.ctx, clock.ReportAgeMax)
	defer cancel()
	req := kmsg.NewPtrApiVersionsRequest()
	req.Version, req.ClientSoftwareName, req.ClientSoftwareVersion = wire.ClockVersion, "vivarium-clock", "1"
	req.UnknownTags.Set(wire.ClockTag, []byte{0})
	began := time.Now()
	resp, err := peer.Ask(ctx, sender, broker, req)
	if err != nil || time.Since(began) > clock.ReportAgeMax { // this process may have been paused with the response in hand
		return false, false
	}
	report, ok := clock.ParseReport(wire.Tagged(&resp.(*kmsg.ApiVersionsResponse).UnknownTags, wire.ClockTag))
	return true, ok && w.cfg.Clock.Hear(int64(broker), report)
}

// nameWrongClocks logs each broker once when its clock begins to differ from the time that this one goes by.
func (w *clockWatch) nameWrongClocks() {
	_, offsets := w.cfg.Clock.Offsets()
	maps.DeleteFunc(w.named, func(id int32, _ bool) bool { return offsets[int64(id)] == 0 })
	for id, ahead := range offsets {
		if !w.named[int32(id)] {
			w.named[int32(id)] = true
			w.alerts.Warn("the clock of another broker differs", "other broker", id, "ahead by", ahead)
		}
	}
}

// Clock returns the broker's source of time.
func (b *Broker) Clock() *clock.Clock { return b.cfg.Clock }

// ClockOffset is mq.BrokerStats.ClockOffset.
func (b *Broker) ClockOffset() time.Duration {
	own, _ := b.cfg.Clock.Offsets()
	return own
}

// describeClock puts a ClockOffset other than 0 into words.
func describeClock(ahead time.Duration) string {
	side := "ahead of"
	if ahead < 0 {
		side = "behind"
	}
	return fmt.Sprintf("its clock is %v %s most brokers', whose time it uses instead", ahead.Abs(), side)
}
