package mqtt

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
	"github.com/vivarium-go/vivarium/zk"
)

const (
	// dateSlack is how many milliseconds two dates may differ and still be of the same clock.
	dateSlack = session.SlackMillis
	// dateAgeMax is how many milliseconds a gateway relies on the date that the ensemble has told it.
	dateAgeMax = 30_000
)

// dates compares the local clock with the ensemble's. Either may be the wrong one: the time of Apache ZooKeeper, or of
// an earlier release, is its leader's alone. So spans begin by the later clock and end by the earlier one. It is safe
// for concurrent use.
type dates struct {
	local *clock.Clock
	told  atomic.Pointer[toldDate]

	mu sync.Mutex
	// ahead has the sessions, by name, whose disconnection time was in the future when this gateway first saw it.
	ahead map[string]sighting
}

// toldDate relates the ensemble's time to the local clock.
type toldDate struct {
	at    clock.Reading
	lead  int64 // the date minus the steady time
	agree bool  // the two dates were the same
}

// sighting is a session's State.Left, and the steady time at which it was first seen.
type sighting struct{ left, seen int64 }

// now returns the time by all clocks. The ensemble's date ignores a step of the local clock until refresh is called.
func (d *dates) now() session.Time {
	now, told := d.local.Read(), d.told.Load()
	if told.holds(now) {
		return session.Time{Local: now.Now, Ensemble: now.Now, Steady: now.Steady}
	}
	return session.Time{Local: now.Now, Ensemble: now.Steady + told.lead, Steady: now.Steady}
}

// earlier returns the earlier of the local date and the ensemble's. Sessions expire by this date.
func (d *dates) earlier() int64 {
	now := d.now()
	return min(now.Local, now.Ensemble)
}

// later returns the later of the local date and the ensemble's. Disconnections are recorded with this date.
func (d *dates) later() int64 {
	now := d.now()
	return max(now.Local, now.Ensemble)
}

// holds reports whether the local date stands for the ensemble's too.
func (t *toldDate) holds(now clock.Reading) bool {
	return t == nil || (t.agree && t.at.Level == now.Level)
}

// refresh learns the ensemble's date from the mtime of a write. It does so only if the local clock has stepped, or if
// the last date is older than dateAgeMax.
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

// nowFor returns the current date for judging a session's deadlines. If the session's disconnection time was in the
// future, the deadlines count from when this gateway first saw that time. state is nil if the session has gone.
func (d *dates) nowFor(name string, state *session.State) int64 {
	now, steady := d.earlier(), d.local.Steady()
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

// recheckDate asks the ensemble again while the two clocks disagree, since the ensemble's clock may be the one that
// gets corrected. Reading the local clock also notices a step, and so wakes the sweeper.
func (b *backend) recheckDate(ctx context.Context) error {
	if !b.dates.told.Load().holds(b.dates.local.Read()) {
		b.refreshDate(ctx)
	}
	return nil
}
