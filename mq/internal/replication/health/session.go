package health

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/zk"
)

// A broker that cannot reach the ensemble is not told when its session expires and other brokers take over. The
// watchdog has to infer that on each tick. The session has "lapsed" while one of these holds:
//
//   - It has been unconfirmed for longer than the session timeout.
//   - It has been unconfirmed for stuckTicks (a second), and another broker's metadata no longer lists this broker.
//   - The client has been disconnected for stuckTicks, a disk hangs, and another broker is healthy (isolatedByStall).
//
// The session normally counts as confirmed whenever the ZooKeeper client says that it is connected. But the client says
// so for two thirds of the timeout after the ensemble has fallen silent. So when a disk or a link is in trouble, the
// watchdog sends a read (confirm), and counts the session as unconfirmed until that read returns.

// sessionStatus is how sure the broker is of its session.
type sessionStatus struct {
	unconfirmed  int  // ticks since the ensemble may last have heard of the session
	disconnected int  // ticks since the broker was last registered and connected
	lapsed       bool // other brokers may have taken over
}

// sessionWatch keeps the sessionStatus up to date.
type sessionWatch struct {
	sessionStatus
	timeout    time.Duration // of the last session
	confirming atomic.Bool   // confirm waits for a response
}

// tickConnected counts a tick in which the client is connected, and reports whether the session counts as confirmed.
func (s *sessionWatch) tickConnected() (confirmed bool) {
	s.disconnected = 0
	if s.confirming.Load() {
		// The read may only be queued behind slow writes, which must not make the session time out. A client that is
		// still connected has heard from the ensemble within two thirds of the timeout, so the count stops there.
		s.unconfirmed = min(s.unconfirmed+1, Ticks(s.timeout*2/3))
		return false
	}
	s.unconfirmed = 0
	return true
}

func (s *sessionWatch) tickDisconnected() {
	s.unconfirmed++
	s.disconnected++
}

// update decides whether the session has lapsed, and reports whether that has changed. unlisted says that another
// broker's metadata lacks this broker, and isolated that a stalled disk has cut the broker off from ZooKeeper.
func (s *sessionWatch) update(unlisted, isolated bool) (changed bool) {
	timedOut := s.unconfirmed > Ticks(s.timeout)
	replaced := unlisted && s.unconfirmed >= stuckTicks // a second sign of trouble shortens the wait to stuckTicks
	lapsed := timedOut || replaced || isolated
	changed = lapsed != s.lapsed
	s.lapsed = lapsed
	return changed
}

// confirm waits until the ensemble has responded in a session, or the session has ended. It asks with a read:
// some servers respond to no ping while a Sync waits for a slow write, and the client would give up the connection.
func (s *sessionWatch) confirm(session *zksession.Session) {
	defer s.confirming.Store(false)
	ctx, cancel := context.WithCancel(session.Context())
	defer cancel()
	_, _ = session.ZK.Exists(ctx, "/") // the next tick reads the outcome from the client's state
}

// tickSession counts one tick, and has the session confirmed if a disk or a link is in trouble. session is nil unless
// the broker is registered.
func (w *Watchdog) tickSession(session *zksession.Session, linkTrouble bool) {
	s := &w.session
	if session == nil || session.ZK.State() != zk.StateConnected {
		everRegistered := w.reportSession != nil // a broker that is still starting leads nothing
		if everRegistered {
			s.tickDisconnected()
		}
		return
	}

	confirmed := s.tickConnected()
	if !confirmed { // the last read is still under way
		return
	}
	s.timeout = session.ZK.SessionTimeout()
	if linkTrouble || w.disks.stalled() {
		s.confirming.Store(true)
		w.cfg.Go(func() { s.confirm(session) })
	}
}

// checkLapse updates sessionStatus.lapsed. It logs and reports a change in either direction.
func (w *Watchdog) checkLapse(img *metadata.Image) (changed bool) {
	s := &w.session
	unlisted, _ := w.links.isolation()
	changed = s.update(unlisted, w.isolatedByStall(img))
	if changed && s.lapsed {
		w.logAsync(w.cfg.Broker.Logger.Warn, "the ensemble does not respond: this broker leads only where all in-sync replicas keep fetching",
			"cure", "check that a majority of the ZooKeeper servers runs, and that this broker reaches them")
	} else if changed {
		w.logAsync(w.cfg.Broker.Logger.Info, "the ensemble responds again")
	}
	return changed
}

// isolatedByStall reports whether a disk stalls, the broker is disconnected from ZooKeeper, and another broker is
// healthy.
//
// If one process runs both a broker and a ZooKeeper server, the disk blocks both, so the broker cannot learn that other
// brokers take over. The blocked server disconnects its clients if the other servers go on without it. A server that is
// only slow proves nothing: all disks may be slow, with the other brokers' reports still on their way.
func (w *Watchdog) isolatedByStall(img *metadata.Image) bool {
	return w.session.disconnected >= stuckTicks && w.disks.stalled() &&
		slices.ContainsFunc(img.BrokerIDs(), func(id int32) bool { return id != w.self && !img.Diagnosis.Sick(id) })
}
