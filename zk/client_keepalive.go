package zk

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/redial"
)

// Each connection has a goroutine, keepAlive, that notices when the connection is dead. Whenever its timer fires, it
// checks the timeouts, probes the network if a response is overdue, and pings if that is due.
//
// A response does not prove that the session lives, since its server may have lost the leader. So our servers also tell
// when the session was last renewed, which is its "lease". An old lease counts like silence. leaseAge(now, floor) is
// the time since that renewal, or since floor if that is later. With other servers it is 0.

const (
	checkPeriod = 5 * time.Second // the longest time between two checks of a connection
	probeAfter  = 3 * time.Second // how long a response may be overdue before the client probes the network
)

// liveness is the state of keepAlive. Its points in time are nanoseconds since the connection was opened.
type liveness struct {
	cn         *clientConn
	pingPeriod time.Duration
	silenceMax time.Duration
	probe      redial.Probe

	pingedAt    int64 // the last ping
	readAtProbe int64 // the last read before the probe began
	resumedAt   int64 // silence before this time does not count; only tests advance it
}

// keepAlive runs until the connection ends. It pings an idle connection at least every third of the session timeout.
// It fails a silent connection after two thirds, which leaves one third to resume the session on another server.
func (cn *clientConn) keepAlive(ctx context.Context) {
	l := liveness{cn: cn, pingPeriod: min(cn.timeout/3, 10*time.Second), silenceMax: cn.silenceMax()}
	timer := time.NewTimer(min(l.pingPeriod-cn.leaseAge(cn.age(), 0), checkPeriod))
	defer timer.Stop()
	defer l.probe.Stop()

	// A test's network may stretch the timers of idle parties (pace), or suspend timeouts (grace). The servers do not
	// count such a period as silence, so the client must not either. On other networks both have no effect.
	pace := memnet.Pace(cn.c.cfg.Network)
	pace.Enlist(cn.c.SessionID())
	grace := memnet.GraceOf(cn.c.cfg.Network)
	grace.Connected(cn.c.SessionID())
	defer grace.Disconnected(cn.c.SessionID())
	stretched := false

	for {
		select {
		case <-cn.stop:
			return
		case <-ctx.Done():
			cn.fail(ErrClosed)
			return
		case <-timer.C:
		}
		now := cn.age()
		if stretched || pace.Idle() || grace.Holds() { // a server's timers may be stretched although this one is not
			l.resumedAt = now
		}

		untilTimeout, alive := l.checkTimeouts(now)
		if !alive {
			return
		}
		l.probeIfOverdue(ctx, now)
		untilPing := l.pingIfDue(now)
		untilCheck := beat.Within(min(untilPing, checkPeriod)) // aligned, so that the process's timers fire together
		stretched = pace.Reset(timer, min(untilCheck, untilTimeout))
	}
}

// silence returns the time since the last read.
func (l *liveness) silence(now int64) time.Duration {
	return time.Duration(now - max(l.cn.lastRead.Load(), l.resumedAt))
}

// checkTimeouts fails the connection if, for silenceMax, nothing was read, a write has blocked, or the server has not
// confirmed the session (client_lease.go). Otherwise it returns the time until the silence or the lease times out.
func (l *liveness) checkTimeouts(now int64) (left time.Duration, alive bool) {
	cn := l.cn
	silence := l.silence(now)
	if silence >= l.silenceMax {
		cn.fail(fmt.Errorf("nothing heard for %v", silence))
		return 0, false
	}

	sinceWrite := time.Duration(now - cn.lastWrite.Load())
	writeIsOld := min(sinceWrite, time.Duration(now-l.resumedAt)) >= l.silenceMax
	if writeIsOld && cn.writing.Load() { // cheaper than a deadline for each write
		cn.fail(fmt.Errorf("a write is stuck for %v", sinceWrite))
		return 0, false
	}

	leaseAge := cn.leaseAge(now, l.resumedAt)
	if leaseAge >= l.silenceMax {
		ended := cn.endLease() // false while a response is partly read: the connection ends after it
		return l.silenceMax - silence, !ended
	}
	return l.silenceMax - max(silence, leaseAge), true
}

// probeIfOverdue probes the network while a response is overdue. If the network returns from an outage and the
// connection stays silent, the probe fails the connection: a new one recovers sooner than TCP retransmits.
func (l *liveness) probeIfOverdue(ctx context.Context, now int64) {
	cn := l.cn
	lastRead := cn.lastRead.Load()
	if lastRead != l.readAtProbe { // the server has been heard since, so a running probe is needless
		l.probe.Stop()
	}
	awaitsPing := l.pingedAt > lastRead
	overdue := l.silence(now) >= probeAfter && (awaitsPing || cn.awaitsResponse())
	if !overdue {
		return
	}

	l.readAtProbe = lastRead
	l.probe.Start(ctx, cn.c.cfg.Network.DialContext, cn.server, func() {
		if cn.lastRead.Load() == lastRead {
			cn.fail(errors.New("nothing heard since the network has returned"))
		}
	})
}

// pingIfDue pings if the last write or the lease is about pingPeriod old, and returns the time until the next ping.
func (l *liveness) pingIfDue(now int64) time.Duration {
	cn := l.cn
	sinceWrite := time.Duration(now - cn.lastWrite.Load())
	// The lease's age counts from the last ping at the earliest, so a lease that stays old causes one ping per period.
	untilPing := l.pingPeriod - max(sinceWrite, cn.leaseAge(now, l.pingedAt))
	if untilPing >= beat.Slack(l.pingPeriod) { // an aligned timer may fire this much too early
		return untilPing
	}

	l.pingedAt = now
	cn.pingDue.Store(true)
	cn.wakeIdle() // the writer goroutine sends the ping
	return l.pingPeriod
}

// awaitsResponse reports whether a request has been sent and has no response yet.
func (cn *clientConn) awaitsResponse() bool {
	cn.c.mu.Lock()
	defer cn.c.mu.Unlock()
	return cn.c.mu.sent.head != nil
}
