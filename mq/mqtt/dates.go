package mqtt

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
	"github.com/vivarium-go/vivarium/zk"
)

const (
	// dateSlack is how many milliseconds two dates may differ and still be of the same clock.
	dateSlack = 2000
	// dateAgeMax is how many milliseconds a gateway relies on the date that the ensemble has told it.
	dateAgeMax = 30_000
)

// dates tells the ensemble's time. Any gateway may end any session and remove any retained message, so they all have
// to go by one clock, and the ensemble's is the one that most of its servers share. It is safe for concurrent use.
type dates struct {
	local *clock.Clock
	told  atomic.Pointer[toldDate]

	mu sync.Mutex
	// ahead has the sessions, by name, whose clients have left at a date that lay in the future when it was first seen.
	ahead map[string]sighting
}

// toldDate relates the ensemble's time to the local clock.
type toldDate struct {
	at    clock.Reading
	lead  int64 // the date minus the steady time
	agree bool  // the local date was right
}

// sighting is a session's State.Left, and the steady time at which it was first seen.
type sighting struct{ left, seen int64 }

// now returns the date in milliseconds. It ignores a step of the local clock until refresh has been called.
func (d *dates) now() int64 {
	now, told := d.local.Read(), d.told.Load()
	if told.holds(now) {
		return now.Now
	}
	return now.Steady + told.lead
}

// holds reports whether the local date can be used.
func (t *toldDate) holds(now clock.Reading) bool {
	return t == nil || (t.agree && t.at.Level == now.Level)
}

// timestamp returns the timestamp for a record, or the zero time if the producer's own will do.
func (d *dates) timestamp() time.Time {
	if d.told.Load().holds(d.local.Read()) {
		return time.Time{}
	}
	return time.UnixMilli(d.now())
}

// refresh learns the date from the mtime of a write, if the local clock has stepped or the last one is old.
func (d *dates) refresh(ctx context.Context, s *store) error {
	now, told := d.local.Read(), d.told.Load()
	if told != nil && told.at.Level == now.Level && now.Steady-told.at.Steady < dateAgeMax {
		return nil
	}
	return gateway.Again(ctx, func() error {
		before := d.local.Read()
		stat, err := s.Client.Set(ctx, s.Path(sessionsDir), nil, zk.AnyVersion)
		if err != nil {
			return err
		}
		after := d.local.Read()
		agree := before.Now-dateSlack <= stat.Mtime && stat.Mtime <= after.Now+dateSlack && before.Level == after.Level
		lead := stat.Mtime - after.Steady
		if agree {
			lead = after.Now - after.Steady
		}
		d.told.Store(&toldDate{at: after, lead: lead, agree: agree})
		return nil
	})
}

// nowFor returns the date by which a session's times pass. If its client left by a clock that was then set back, they
// count from when this gateway saw that. state is nil if the session has gone.
func (d *dates) nowFor(name string, state *session.State) int64 {
	now, steady := d.now(), d.local.Steady()
	d.mu.Lock()
	defer d.mu.Unlock()
	s, known := d.ahead[name]
	switch {
	case state != nil && known && s.left == state.Left:
		return max(now, s.left+steady-s.seen)
	case state != nil && state.Left > now+dateSlack:
		d.ahead[name] = sighting{state.Left, steady}
		return state.Left
	}
	delete(d.ahead, name)
	return now
}

// refreshDate calls refresh. After a failure, such as a full disk of the ensemble, the last date goes on counting.
func (b *backend) refreshDate(ctx context.Context) {
	if err := b.dates.refresh(ctx, &b.store); err != nil && b.ctx.Err() == nil {
		b.log.Debug("the MQTT gateway cannot learn the ensemble's time", "err", err)
	}
}

// recheckDate asks the ensemble again while the local date is not used, since the ensemble's clock may be the one that
// gets corrected. Reading the local clock also notices a step, and so wakes the sweeper.
func (b *backend) recheckDate(ctx context.Context) error {
	if !b.dates.told.Load().holds(b.dates.local.Read()) {
		b.refreshDate(ctx)
	}
	return nil
}
