package transport

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/timer"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Many producers and consumers may ask for fresh metadata at once, and any broker may answer with stale data. One
// goroutine therefore does all refreshes, and merges each response into the previous view (View.merge).
//  1. Callers add their topics to mu.wanted, and wake run.
//  2. run backs off if refreshes come in quick succession, and then fetches all wanted topics in one attempt.
//  3. The attempt publishes the new view, notifies the topics' users, and then releases the callers of Refresh.

const (
	// refreshPauseMax is the longest pause between refreshes while callers keep asking for them.
	refreshPauseMax = 2 * time.Second
	// refreshQuietTime without a refresh resets the back-off.
	refreshQuietTime = time.Second
	// confirmedTime is how long Confirm trusts the view's brokers and controller.
	confirmedTime = time.Second
)

// Cluster keeps the cluster's metadata fresh, and routes requests by it. It refreshes when the view is older than
// Config.MetadataMaxAge and when a caller asks, and backs off while callers keep asking. It is safe for concurrent use.
type Cluster struct {
	pool            *Pool
	view            atomic.Pointer[View]
	wake            chan struct{} // capacity 1: a refresh is wanted
	shortenPause    chan struct{} // capacity 1: the refresh should not wait for a long pause
	skipPause       chan struct{} // capacity 1: the refresh should not wait at all, because it is a topic's first
	connectionBroke atomic.Bool   // a connection has broken since the last pause began
	rotateNext      atomic.Bool   // the next refresh goes to the broker whose turn it is
	digest          atomic.Uint64 // the brokers' hash of the metadata that all topics of the view come from; 0 if there is none

	// lastResponder is the address that last responded to RequestAny. The view may lack it: a broker that has not yet
	// registered lists neither itself nor, after a restart of the whole cluster, any running broker.
	lastResponder atomic.Pointer[string]

	mu struct {
		sync.Mutex
		topics           map[string]*trackedTopic
		wanted           refreshScope         // of the next refresh
		suspectedAt      map[string]time.Time // by address
		everListed       map[string]bool      // the addresses that any view has had
		lastTurn         map[string]uint64    // by address: the value of turn when the broker was last asked
		turn             uint64               // counts the turns of the rotation among brokers (route.go)
		updated          chan struct{}        // closed and replaced when an attempt succeeds or fails permanently
		startedAttempt   uint64               // the number of the newest attempt
		succeededAttempt uint64               // the number of the last attempt that succeeded
		rejectedAttempt  uint64               // the number of the last attempt that failed permanently
		confirmedAt      time.Time            // when a response last had the view's brokers and controller
		lastErr          error                // why the last attempt failed; nil if it succeeded
	}
}

func newCluster(p *Pool) *Cluster {
	c := &Cluster{pool: p, wake: make(chan struct{}, 1), shortenPause: make(chan struct{}, 1), skipPause: make(chan struct{}, 1)}
	c.view.Store(&View{Controller: -1})
	c.mu.topics = make(map[string]*trackedTopic)
	c.mu.suspectedAt = make(map[string]time.Time)
	c.mu.everListed = make(map[string]bool)
	c.mu.lastTurn = make(map[string]uint64)
	c.mu.updated = make(chan struct{})
	return c
}

// View returns the newest metadata.
func (c *Cluster) View() *View { return c.view.Load() }

// RefreshSoon asks for a refresh of some tracked topics, or of all if none is named. It does not wait for it.
func (c *Cluster) RefreshSoon(topics ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wantLocked(topics)
}

// refreshPeriodically asks for a refresh of all topics, which notifies only the users of topics that have changed.
func (c *Cluster) refreshPeriodically() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.wanted.periodic = true
	wake.Up(c.wake)
}

// connectionLost makes the pauses short again. A broker may have died, and the client must learn that quickly however
// long another problem has lasted.
func (c *Cluster) connectionLost() {
	c.connectionBroke.Store(true)
	wake.Up(c.shortenPause)
}

// Refresh is RefreshSoon that waits until a refresh which began after the call has succeeded. It returns early if an
// attempt fails permanently. If ctx ends first, the error wraps both ctx's error and that of the last attempt.
func (c *Cluster) Refresh(ctx context.Context, topics ...string) error {
	c.mu.Lock()
	after := c.mu.startedAttempt
	for c.mu.succeededAttempt <= after {
		if err := c.mu.lastErr; c.mu.rejectedAttempt > after && c.permanentLocked(err) {
			c.mu.Unlock()
			return err
		}
		updated := c.mu.updated
		if c.mu.startedAttempt == after { // otherwise an attempt already includes the topics, and a failed one asks for all
			c.wantLocked(topics)
		}
		c.mu.Unlock()
		wake.Up(c.shortenPause)
		select {
		case <-updated:
		case <-ctx.Done():
			c.mu.Lock()
			err := c.mu.lastErr
			c.mu.Unlock()
			if err == nil {
				return ctx.Err()
			}
			return fmt.Errorf("%w; last error: %w", ctx.Err(), err)
		case <-c.pool.ctx.Done():
			return kerr.ErrClosed
		}
		c.mu.Lock()
	}
	c.mu.Unlock()
	return nil
}

// Confirm checks the view's brokers and controller with any broker, unless that was done a moment ago, and refreshes
// the view if they have changed. Administrative requests need that: a broker that is cut off from its cluster still
// accepts them, and no error tells an idle client of it. If the check fails, the caller's own request finds out why.
func (c *Cluster) Confirm(ctx context.Context) {
	c.mu.Lock()
	v := c.View()
	age := time.Since(c.mu.confirmedAt)
	c.mu.Unlock()
	if len(v.Brokers) <= 1 || age < confirmedTime {
		return
	}
	resp, err := c.Metadata(ctx, nil, false)
	if err != nil {
		return
	}
	if now, _ := v.merge(resp); now.Controller != v.Controller || !maps.Equal(now.Brokers, v.Brokers) {
		_ = c.Refresh(ctx)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.confirmedAt = time.Now()
}

// run refreshes until the pool's context ends.
func (c *Cluster) run() {
	ctx := c.pool.ctx
	stopWarning := func() {}
	defer func() { stopWarning() }()

	failing := false
	streak := 0 // refreshes in quick succession, failed ones included
	for lastRefresh, streakBegan, lastFullRefresh := time.Now(), time.Now(), time.Now(); ; {
		c.awaitDue(ctx, lastFullRefresh)
		if time.Since(lastRefresh) > refreshQuietTime {
			streak = 0
		}
		if c.connectionBroke.Swap(false) || streak == 0 {
			streakBegan = time.Now()
		}
		if streak > 0 {
			c.pause(ctx, streak, time.Since(streakBegan))
		}
		if ctx.Err() != nil {
			return
		}
		if !failing {
			stopWarning = retry.WhileWaiting(c.warnOfOutage)
		}
		// If refreshes have not helped for a while, their responder may have old metadata.
		wanted, err := c.attempt(ctx, c.rotateNext.Swap(false) || time.Since(streakBegan) > refreshQuietTime)
		failing = err != nil
		if failing {
			if ctx.Err() != nil {
				return
			}
			c.pool.cfg.Logger.LogAttrs(ctx, slog.LevelDebug, "mq client: metadata refresh failed", slog.Any("err", err))
			c.RefreshSoon()
		} else {
			stopWarning()
		}
		if wanted.all || wanted.periodic {
			lastFullRefresh = time.Now()
		}
		lastRefresh, streak = time.Now(), streak+1
		if err == nil && wanted.hasNewTopic && !wanted.all {
			streak = 0 // a new topic may take a moment to reach all brokers, whatever went before
		}
	}
}

// warnOfOutage logs that no broker has given the metadata for a while.
func (c *Cluster) warnOfOutage(waited time.Duration) {
	c.mu.Lock()
	err := cmp.Or(c.mu.lastErr, os.ErrDeadlineExceeded) // the first attempt may still be running
	c.mu.Unlock()

	cfg := &c.pool.cfg
	cfg.Logger.Warn("mq client: waiting for a broker to respond", "seeds", cfg.Seeds, "for", waited, "err", err, "cure", cfg.Cure(err))
}

// awaitDue returns when a refresh is due or ctx has ended. lastFullRefresh is when all topics were last refreshed.
//
// While the client knows only one broker, it polls for more. No error would tell it that the cluster has grown, and if
// that broker died there would be no other to ask.
func (c *Cluster) awaitDue(ctx context.Context, lastFullRefresh time.Time) {
	left := c.pool.cfg.MetadataMaxAge - time.Since(lastFullRefresh)
	if left <= 0 { // frequent refreshes of single topics must not postpone the full one
		c.refreshPeriodically()
		return
	}
	age := time.After(left)

	const period = wire.BrokerDiscoveryMillis * time.Millisecond
	pollTimer := c.pool.cfg.Pace.New(period)
	defer pollTimer.Stop()
	if len(c.View().Brokers) != 1 {
		pollTimer.Stop()
	}

	for {
		select {
		case <-pollTimer.C:
			c.pollBrokers()
			pollTimer.Again()
			continue
		case <-c.wake:
		case <-age:
			c.refreshPeriodically()
		case <-ctx.Done():
		}
		return
	}
}

// pollBrokers requests just the list of brokers over an open connection, and asks for a refresh if the list has more
// than one. It does not poll Apache's brokers, which do not grow into a cluster by themselves.
func (c *Cluster) pollBrokers() {
	for _, conn := range c.pool.conns() {
		if !conn.IsVivarium() || conn.key.class != QuickClass {
			continue
		}
		c.pool.Go(func() {
			resp, err := conn.RoundTrip(c.pool.ctx, metadataRequest(nil), 0)
			if err == nil && len(resp.(*kmsg.MetadataResponse).Brokers) > 1 {
				c.RefreshSoon()
			}
		})
		return
	}
}

// pause waits between two refreshes of a streak. A problem that has lasted long, such as a missing topic, may last
// forever, so the pause grows with the streak's age. A caller of Refresh cuts it down to Config.RefreshBackoff.
func (c *Cluster) pause(ctx context.Context, streak int, age time.Duration) {
	least := c.pool.cfg.RefreshBackoff(streak)
	select {
	case <-time.After(max(least, 1)):
	case <-c.skipPause:
		return
	case <-ctx.Done():
	}
	select {
	case <-timer.After(min(age/20, refreshPauseMax) - least):
	case <-c.shortenPause:
	case <-c.skipPause:
	case <-ctx.Done():
	}
}

// attempt makes one attempt to fetch the metadata of the wanted topics, and publishes the new view. With rotate it
// asks the broker whose turn it is.
func (c *Cluster) attempt(ctx context.Context, rotate bool) (refreshScope, error) {
	c.mu.Lock()
	c.mu.startedAttempt++
	number := c.mu.startedAttempt
	wanted, topics, create := c.takeWantedLocked()
	c.mu.Unlock()

	if len(create) > 0 {
		if _, err := c.RequestAny(ctx, func() kmsg.Request {
			req := metadataRequest(create)
			req.AllowAutoTopicCreation = true
			return req
		}); err != nil {
			return wanted, c.failed(err)
		}
	}
	candidates := c.candidates
	if rotate {
		candidates = c.rotatedCandidates
	}
	resp, from, digest, err := c.requestMetadata(ctx, candidates(), topics)
	if err != nil {
		return wanted, c.failed(err)
	}
	was := c.View().ClusterID
	c.mu.Lock()
	users, stale := c.publishLocked(wanted, topics, resp)
	c.takeTurnLocked(from)
	if stale {
		c.mu.suspectedAt[from] = time.Now()
	}
	partial := !wanted.all && !wanted.periodic
	if stale || (partial && digest != c.digest.Load()) { // the view may now mix different states of the cluster
		digest = 0
	}
	c.digest.Store(digest)
	c.mu.Unlock()
	if now := c.View().ClusterID; was != "" && now != was {
		c.pool.cfg.Logger.Warn("the brokers belong to another cluster than before, which may lack the earlier records and offsets",
			"was", was, "now", now)
	}
	for user := range users {
		if user.changed != nil {
			user.changed()
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.succeededAttempt = number
	c.mu.lastErr = nil
	c.mu.confirmedAt = time.Now()
	close(c.mu.updated)
	c.mu.updated = make(chan struct{})
	return wanted, nil
}

// requestMetadata asks the brokers at addrs for metadata, and returns the first response with its sender. digest is
// that broker's hash of all its metadata, or 0 if it sends none.
func (c *Cluster) requestMetadata(ctx context.Context, addrs, topics []string) (resp *kmsg.MetadataResponse, from string, digest uint64, err error) {
	r, from, err := c.requestFirst(ctx, addrs, func() kmsg.Request {
		req := metadataRequest(topics)
		req.UnknownTags.Set(wire.DigestTag, []byte{0})
		return req
	})
	if err != nil {
		return nil, "", 0, err
	}
	resp = r.(*kmsg.MetadataResponse)
	if b := wire.Tagged(&resp.UnknownTags, wire.DigestTag); len(b) == 8 {
		digest = binary.BigEndian.Uint64(b)
	}
	return resp, from, digest, nil
}

// failed records the error of an attempt and returns it. If it is permanent, failed wakes the callers of Refresh.
func (c *Cluster) failed(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.lastErr = err
	if c.permanentLocked(err) {
		c.mu.rejectedAttempt = c.mu.startedAttempt
		close(c.mu.updated)
		c.mu.updated = make(chan struct{})
	}
	return err
}

// permanentLocked reports whether Refresh should return err instead of waiting for another attempt. A broker's
// connection limit is permanent only for a client that has never connected.
func (c *Cluster) permanentLocked(err error) bool {
	return AuthenticationFailed(err) || (c.mu.succeededAttempt == 0 && errors.Is(err, errBrokerFull))
}

// Metadata asks any broker for the metadata of the given topics, or of all topics. It does not change the view.
func (c *Cluster) Metadata(ctx context.Context, topics []string, all bool) (*kmsg.MetadataResponse, error) {
	resp, err := c.RequestAny(ctx, func() kmsg.Request {
		req := metadataRequest(topics)
		if all {
			req.Topics = nil
		}
		return req
	})
	if err != nil {
		return nil, err
	}
	return resp.(*kmsg.MetadataResponse), nil
}

func metadataRequest(topics []string) *kmsg.MetadataRequest {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = make([]kmsg.MetadataRequestTopic, len(topics)) // not nil, which would mean all topics
	for i, t := range topics {
		req.Topics[i] = kmsg.MetadataRequestTopic{Topic: new(t)}
	}
	return req
}
