package zksession

import (
	"context"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
)

// A killed broker's session lasts for seconds more, but its kernel closes its connections at once. This file does the
// I/O by which the controller core notices such a death early. It only reports dials, and the core draws the
// conclusions.
//  1. watchPeer keeps an idle connection to each other broker, and dials again when that connection closes.
//  2. The core suspects a broker whose port refuses, and moves its partitions.
//  3. Meanwhile AwaitFailover delays the responses that would send clients to that broker.
//  4. If this broker is wrongly suspected, watchPeers refutes that after RefuteAfter.

const (
	// A watched broker is dialed again after a pause that doubles from redialPause to RedialPauseMax. A connection that
	// lasts RedialPauseMax resets the pause.
	redialPause, RedialPauseMax = time.Millisecond, time.Second
	// RefuteAfter is how long a suspected broker waits before it declares that it is alive.
	RefuteAfter = controller.RefuteMillis * time.Millisecond
	// failoverWaitMax is how long responses wait for the successors of a broker that has hung up.
	failoverWaitMax = 250 * time.Millisecond
	// socketCloseMax is how long a killed process may still accept connections: the kernel closes its sockets one by
	// one.
	socketCloseMax = 30 * time.Millisecond
	// noticeLag is how much later than a client a broker may notice that another has hung up.
	noticeLag = 4 * time.Millisecond
)

// hangUp records that a broker has closed its connection and may be dead. Its context ends when a new connection
// has lasted socketCloseMax, or after failoverWaitMax.
type hangUp struct {
	ctx    context.Context
	broker int32
}

// noteHangUp records a hang-up, which makes clients wait in AwaitFailover until release is called, at the latest.
func (r *Controller) noteHangUp(ctx context.Context, broker int32) (release context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, failoverWaitMax)
	r.lastHangUp.Store(&hangUp{ctx, broker})
	return cancel
}

// AwaitFailover delays a response that would name a broker which has just died. Clients request metadata the moment
// their connection breaks, and Java's client then waits 0.1 to 1 s before it asks again. hasMovedRecords says that the
// client has produced or fetched on this connection. Such a client usually asks because a broker has died, so
// AwaitFailover first gives this broker time to notice that too.
func (v *View) AwaitFailover(hasMovedRecords bool) {
	session := v.Session()
	if session == nil {
		return
	}
	if hasMovedRecords && len(v.Image().Brokers) > 1 && v.cfg.Broker.FastFailoverEnable {
		_ = retry.Sleep(v.ctx, noticeLag)
	}
	if last := session.Controller.lastHangUp.Load(); last != nil && last.ctx.Err() == nil {
		// Wait until that broker is neither the controller nor the leader of a partition that another replica could
		// lead.
		_ = v.Await(last.ctx, func(img *metadata.Image) bool { return !img.Replaceable(last.broker) })
	}
}

// watchPeers runs watchPeer for each broker that the core names, and refutes suspicions of this broker, until the
// session ends.
func (r *Controller) watchPeers() {
	watching := map[controller.Peer]context.CancelFunc{}
	var refuteTimer <-chan time.Time
	for {
		select {
		case <-r.ctx.Done():
			return
		case <-r.peersChanged:
		case <-refuteTimer:
			refuteTimer = nil
			r.step((*controller.Controller).Refute)
		}
		r.mu.Lock()
		peers := r.mu.core.Watched()
		suspected := r.mu.core.Suspected()
		r.mu.Unlock()
		if !suspected {
			refuteTimer = nil
		} else if refuteTimer == nil {
			r.log.Info("this broker is considered dead: its address has refused another broker's connection", "listener", r.cfg.InterBrokerListenerName)
			refuteTimer = time.After(RefuteAfter)
		}
		r.updateWatchers(watching, peers)
	}
}

// updateWatchers stops and starts goroutines of watchPeer, so that watching has one for each of peers.
func (r *Controller) updateWatchers(watching map[controller.Peer]context.CancelFunc, peers []controller.Peer) {
	for p, cancel := range watching {
		if !slices.Contains(peers, p) {
			cancel()
			delete(watching, p)
		}
	}
	for _, p := range peers {
		if watching[p] == nil {
			ctx, cancel := context.WithCancel(r.ctx)
			watching[p] = cancel
			r.wg.Go(func() { r.watchPeer(ctx, p) })
		}
	}
}

// watchPeer keeps an idle connection to a broker, and reports every dial to the core. When that broker's process dies,
// its kernel closes the connection.
func (r *Controller) watchPeer(ctx context.Context, p controller.Peer) {
	r.mu.Lock()
	endpoints := r.mu.core.Endpoints(p)
	r.mu.Unlock()
	i := slices.IndexFunc(endpoints, func(e zklayout.Endpoint) bool { return e.Listener == r.cfg.InterBrokerListenerName })
	if i < 0 {
		return
	}

	addr := peer.HostPort(endpoints[i].Host, endpoints[i].Port)
	report := func(outcome controller.Dial) {
		r.step(func(c *controller.Controller) { c.Dialed(p, outcome, time.Since(r.began).Milliseconds()) })
	}
	releaseClients := func() {} // ends the wait that the last hang-up has caused
	redial := retry.Backoff{First: redialPause, Max: RedialPauseMax}
	for attempt := 1; ctx.Err() == nil; attempt++ {
		// The pass gets this connection one of the slots that the other broker withholds from clients.
		conn, err := r.dialer.Dial(ctx, addr, "vivarium-watch", r.image().Pass(p.Broker), peer.ResponseBytesMax)
		report(dialOutcome(err))
		if err != nil {
			_ = retry.Sleep(ctx, redial.Delay(attempt))
			continue
		}

		// A connection that lasts socketCloseMax proves that the broker has survived its last hang-up.
		connectedAt := time.Now()
		survived := time.AfterFunc(socketCloseMax, releaseClients)
		conn.AwaitClose(ctx)
		survived.Stop()
		if time.Since(connectedAt) >= RedialPauseMax {
			attempt = 1
		}

		// After many attempts in a row the pause is long. A hang-up is then no sign of a sudden death, and must not
		// delay clients: the broker closes every connection, or has only just become reachable.
		if sudden := redial.Delay(attempt) < socketCloseMax; sudden {
			releaseClients = r.noteHangUp(ctx, p.Broker)
		}
		report(controller.DialAccepted) // again, to tell the core that the broker was reachable until now
		_ = retry.Sleep(ctx, redial.Delay(attempt))
	}
}

// dialOutcome classifies the error of a dial.
func dialOutcome(err error) controller.Dial {
	switch {
	case err == nil:
		return controller.DialAccepted
	case peer.PortRefused(err):
		return controller.DialRefused
	}
	return controller.DialFailed
}
