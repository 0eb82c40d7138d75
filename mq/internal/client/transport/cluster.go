package transport

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Many producers and consumers may ask for fresh metadata at once, and any broker may answer with stale data. One
// goroutine therefore does all refreshes, and merges each response into the previous view (View.merge).
//  1. Callers add their topics to mu.wanted, and wake run.
//  2. run (refresh_loop.go) backs off if refreshes come in quick succession, and then fetches all wanted topics in one
//     attempt.
//  3. The attempt publishes the new view, notifies the topics' users, and then releases the callers of Refresh.
//
// A view is a snapshot of the metadata, and a topic's users are the producers and consumers that track it. Some
// refreshes "rotate": they ask the brokers in turn, so that the client does not depend on one broker's knowledge.

// confirmedTime is how long Confirm trusts the view's brokers and controller.
const confirmedTime = time.Second

// noDigest stands for a hash of the metadata that is not known.
const noDigest = 0

// Cluster keeps the cluster's metadata fresh, and routes requests by it. It refreshes when the view is older than
// Config.MetadataMaxAge and when a caller asks, and backs off while callers keep asking. It is safe for concurrent use.
type Cluster struct {
	pool *Pool
	view atomic.Pointer[View]

	// Signals to the goroutine of run.
	wake            chan struct{} // capacity 1: a refresh is wanted
	skipExtraPause  chan struct{} // capacity 1: the refresh should wait only for Config.RefreshBackoff
	skipWholePause  chan struct{} // capacity 1: the refresh should not wait at all, as for a topic's first
	connectionBroke atomic.Bool   // a connection has broken since the last pause began
	rotateNext      atomic.Bool   // the next refresh goes to the broker whose turn it is

	// digest identifies the state of the cluster that the whole view reflects. Vivarium's brokers send this hash of all
	// their metadata, so that crossCheck can compare brokers cheaply. It is noDigest if no single state is known.
	digest atomic.Uint64

	// lastResponder is the address that last responded to RequestAny. The view may lack it: a broker that has not yet
	// registered lists neither itself nor, after a restart of the whole cluster, any running broker.
	lastResponder atomic.Pointer[string]

	mu struct {
		sync.Mutex
		topics      map[string]*trackedTopic
		wanted      refreshScope // of the next refresh
		confirmedAt time.Time    // when a response last had the view's brokers and controller

		// For choosing a broker (route.go).
		suspectedAt map[string]time.Time // by address: when the broker was last slow or had stale metadata
		lastListed  map[string]listing   // the addresses that any view has had
		gotDigest   bool                 // a refresh has brought a digest, so the brokers are vivarium's
		lastTurn    map[string]uint64    // by address: the value of turn when the broker was last asked
		turn        uint64               // counts the turns of the rotation among brokers

		// Attempts are numbered from 1, so that Refresh can tell which of them began after its call.
		updated          chan struct{} // closed and replaced when an attempt succeeds or fails permanently
		startedAttempt   uint64        // the number of the newest attempt
		succeededAttempt uint64        // the number of the last attempt that succeeded
		fatalAttempt     uint64        // the number of the last attempt that failed permanently
		lastErr          error         // why the last attempt failed; nil if it succeeded
	}
}

func newCluster(p *Pool) *Cluster {
	c := &Cluster{pool: p, wake: make(chan struct{}, 1), skipExtraPause: make(chan struct{}, 1), skipWholePause: make(chan struct{}, 1)}
	c.view.Store(&View{Controller: -1})
	c.mu.topics = make(map[string]*trackedTopic)
	c.mu.suspectedAt = make(map[string]time.Time)
	c.mu.lastListed = make(map[string]listing)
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

// checkAllTopicsSoon asks for a refresh of all topics, which notifies only the users of topics that have changed.
func (c *Cluster) checkAllTopicsSoon() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.wanted.checkAll = true
	wake.Up(c.wake)
}

// Refresh is RefreshSoon that waits until a refresh which began after the call has succeeded. It returns early if an
// attempt fails permanently. If ctx ends first, the error wraps both ctx's error and that of the last attempt.
func (c *Cluster) Refresh(ctx context.Context, topics ...string) error {
	c.mu.Lock()
	firstFresh := c.mu.startedAttempt + 1 // the first attempt that begins after this call
	for c.mu.succeededAttempt < firstFresh {
		if err := c.mu.lastErr; c.mu.fatalAttempt >= firstFresh && c.permanentLocked(err) {
			c.mu.Unlock()
			return err
		}
		updated := c.mu.updated
		// An attempt that has begun since the call already includes the topics. If it fails, run asks for all topics.
		if c.mu.startedAttempt < firstFresh {
			c.wantLocked(topics)
		}
		c.mu.Unlock()
		wake.Up(c.skipExtraPause)
		select {
		case <-updated:
		case <-ctx.Done():
			return c.withLastError(ctx.Err())
		case <-c.pool.ctx.Done():
			return kerr.ErrClosed
		}
		c.mu.Lock()
	}
	c.mu.Unlock()
	return nil
}

// withLastError adds the error of the last attempt to err, if that attempt failed.
func (c *Cluster) withLastError(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.lastErr == nil {
		return err
	}
	return fmt.Errorf("%w; last error: %w", err, c.mu.lastErr)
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
	if merged, _ := v.merge(resp); merged.Controller != v.Controller || !maps.Equal(merged.Brokers, v.Brokers) {
		_ = c.Refresh(ctx)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.confirmedAt = time.Now()
}

// attempt makes one attempt to fetch the metadata of the wanted topics, and publishes the new view. With rotate it
// asks the broker whose turn it is.
func (c *Cluster) attempt(ctx context.Context, rotate bool) (refreshScope, error) {
	c.mu.Lock()
	c.mu.startedAttempt++
	wanted, topics, create := c.takeWantedLocked()
	c.mu.Unlock()

	if err := c.autoCreate(ctx, create); err != nil {
		return wanted, c.recordFailure(err)
	}
	candidates := c.candidates
	if rotate {
		candidates = c.rotatedCandidates
	}
	resp, from, digest, err := c.requestMetadata(ctx, candidates(), topics)
	if err != nil {
		return wanted, c.recordFailure(err)
	}

	formerID := c.View().ClusterID
	c.mu.Lock()
	users, stale := c.publishLocked(wanted, topics, resp)
	c.takeTurnLocked(from)
	if digest != noDigest {
		c.mu.gotDigest = true
	}
	if stale {
		c.mu.suspectedAt[from] = time.Now()
	}
	// The view mixes two states of the cluster if merge has refused stale parts of the response, or if the cluster
	// has changed and only some topics were refreshed.
	partlyRefreshed := !wanted.includesAllTopics() && digest != c.digest.Load()
	if stale || partlyRefreshed {
		digest = noDigest
	}
	c.digest.Store(digest)
	c.mu.Unlock()

	if id := c.View().ClusterID; formerID != "" && id != formerID {
		c.pool.cfg.Logger.Warn("the brokers belong to another cluster than before, which may lack the earlier records and offsets",
			"was", formerID, "now", id)
	}
	for user := range users {
		if user.changed != nil {
			user.changed()
		}
	}
	c.recordSuccess()
	return wanted, nil
}

// autoCreate asks a broker to create the topics, by a Metadata request that allows that.
func (c *Cluster) autoCreate(ctx context.Context, topics []string) error {
	if len(topics) == 0 {
		return nil
	}
	_, err := c.RequestAny(ctx, func() kmsg.Request {
		req := metadataRequest(topics)
		req.AllowAutoTopicCreation = true
		return req
	})
	return err
}

// requestMetadata asks the brokers at addrs for metadata, and returns the first response with its sender. digest is
// that broker's hash of all its metadata, or noDigest if it sends none.
func (c *Cluster) requestMetadata(ctx context.Context, addrs, topics []string) (resp *kmsg.MetadataResponse, from string, digest uint64, err error) {
	r, from, err := c.requestFirst(ctx, addrs, func() kmsg.Request {
		req := metadataRequest(topics)
		req.UnknownTags.Set(wire.DigestTag, []byte{0}) // asks for the digest
		return req
	})
	if err != nil {
		return nil, "", noDigest, err
	}
	resp = r.(*kmsg.MetadataResponse)
	if b := wire.Tagged(&resp.UnknownTags, wire.DigestTag); len(b) == 8 {
		digest = binary.BigEndian.Uint64(b)
	}
	return resp, from, digest, nil
}

// recordSuccess records the success of the current attempt, and wakes the callers of Refresh.
func (c *Cluster) recordSuccess() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.succeededAttempt = c.mu.startedAttempt
	c.mu.lastErr = nil
	c.mu.confirmedAt = time.Now()
	close(c.mu.updated)
	c.mu.updated = make(chan struct{})
}

// recordFailure records the error of an attempt and returns it. A permanent error wakes the callers of Refresh.
func (c *Cluster) recordFailure(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.lastErr = err
	if c.permanentLocked(err) {
		c.mu.fatalAttempt = c.mu.startedAttempt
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
