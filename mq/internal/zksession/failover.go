package zksession

import (
	"context"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/controller"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/peer"
)

const (
	// redialPause is the first pause before a watched broker is dialed again. It doubles up to RedialPauseMax, until a connection lasts that long.
	redialPause    = time.Millisecond
	RedialPauseMax = time.Second
	// RefuteAfter is how long a suspected broker waits before it says that it is alive. Its port does refuse, so its partitions should move first.
	RefuteAfter = time.Second
	// doubtMax is how long after a broker has hung up answers wait for its successors.
	doubtMax = 250 * time.Millisecond
	// dyingMax is how long a killed process may still accept connections: the kernel closes its sockets one by one.
	dyingMax = 30 * time.Millisecond
	// noticeLag is how much later than a client a broker may notice that another has hung up.
	noticeLag = 4 * time.Millisecond
)

// doubt says that a broker has hung up and may be dead. Its context ends when a new connection has lasted dyingMax, or after doubtMax.
type doubt struct {
	ctx    context.Context
	broker int32
}

// raiseDoubt returns the function that ends the doubt.
func (r *Controller) raiseDoubt(ctx context.Context, broker int32) context.CancelFunc {
	ctx, cancel := context.WithTimeout(ctx, doubtMax)
	r.doubt.Store(&doubt{ctx, broker})
	return cancel
}

// AwaitFailover holds up an answer that would name a broker which has just died. Clients ask the moment their connection breaks, and Java's waits
// 0.1 to 1 s before it asks again. A working client asks rarely for any other reason, so its question also waits for this broker to notice.
func (v *View) AwaitFailover(working bool) {
	session := v.Session()
	if session == nil {
		return
	}
	if working && len(v.Image().Brokers) > 1 && v.cfg.Broker.FastFailoverEnable {
		_ = retry.Sleep(v.ctx, noticeLag)
	}
	if d := session.Controller.doubt.Load(); d != nil && d.ctx.Err() == nil {
		_ = v.Await(d.ctx, func(img *meta.Image) bool { return !img.Replaceable(d.broker) })
	}
}

// watchPeers runs watchPeer for each broker that the core names, and refutes suspicions of this broker, until the session ends.
func (r *Controller) watchPeers() {
	watching := map[controller.Peer]context.CancelFunc{}
	var refute <-chan time.Time
	for {
		select {
		case <-r.ctx.Done():
			return
		case <-r.rewatch:
		case <-refute:
			refute = nil
			r.step((*controller.Controller).Refute)
		}
		r.mu.Lock()
		peers, suspected := r.mu.core.Watched(), r.mu.core.Suspected()
		r.mu.Unlock()
		if !suspected {
			refute = nil
		} else if refute == nil {
			r.log.Info("this broker is taken for dead: its address has refused another broker", "listener", r.cfg.InterBrokerListenerName)
			refute = time.After(RefuteAfter)
		}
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
}

// watchPeer keeps a silent connection to a broker, and reports every dial to the core. The other kernel closes the connection when the process dies.
func (r *Controller) watchPeer(ctx context.Context, p controller.Peer) {
	r.mu.Lock()
	endpoints := r.mu.core.Endpoints(p)
	r.mu.Unlock()
	i := slices.IndexFunc(endpoints, func(e layout.Endpoint) bool { return e.Listener == r.cfg.InterBrokerListenerName })
	if i < 0 {
		return
	}
	endDoubt := func() {}
	backoff := retry.Backoff{First: redialPause, Max: RedialPauseMax}
	for failures := 1; ctx.Err() == nil; failures++ {
		conn, err := r.dialer.Dial(ctx, peer.HostPort(endpoints[i].Host, endpoints[i].Port), "vivarium-watch", peer.ResponseBytesMax)
		report := func(c *controller.Controller) { c.Dialed(p, dialOutcome(err)) }
		r.step(report)
		if err == nil {
			since, lasted := time.Now(), time.AfterFunc(dyingMax, endDoubt)
			conn.AwaitClose(ctx)
			lasted.Stop()
			if time.Since(since) >= RedialPauseMax {
				failures = 1
			}
			if backoff.Delay(failures) < dyingMax { // else it hangs up on every connection, or has only just become reachable
				endDoubt = r.raiseDoubt(ctx, p.Broker)
			}
			r.step(report)
		}
		_ = retry.Sleep(ctx, backoff.Delay(failures))
	}
}

// dialOutcome classifies the error of dialPeer.
func dialOutcome(err error) controller.Dial {
	switch {
	case err == nil:
		return controller.DialAccepted
	case peer.PortRefused(err):
		return controller.DialRefused
	}
	return controller.DialFailed
}
