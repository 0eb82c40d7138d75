package grouphost

import (
	"maps"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

const (
	// claimsMax bounds the claims that a broker remembers. It grants further ones without remembering them.
	claimsMax = 1000
	// holderBytesMax bounds queueadmin.Claim.Holder.
	holderBytesMax = 64
)

// letterClaims lets one call at a time redrive the dead letters of a queue. A new coordinator knows of no claim. The
// zero value is ready, and safe for concurrent use.
type letterClaims struct {
	mu      sync.Mutex
	byQueue map[queueadmin.Name]letterClaim
}

type letterClaim struct {
	holder string
	until  time.Time
}

// apply grants, extends or releases a claim. It reports false if another holder has the queue's claim.
func (c *letterClaims) apply(queue queueadmin.Name, claim queueadmin.Claim, now time.Time) (granted bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.byQueue, func(_ queueadmin.Name, old letterClaim) bool { return !now.Before(old.until) })
	old, isHeld := c.byQueue[queue]
	if isHeld && old.holder != claim.Holder {
		return false
	}

	if claim.Release {
		delete(c.byQueue, queue)
	} else if isHeld || len(c.byQueue) < claimsMax {
		if c.byQueue == nil {
			c.byQueue = map[queueadmin.Name]letterClaim{}
		}
		c.byQueue[queue] = letterClaim{claim.Holder, now.Add(queueadmin.ClaimDuration)}
	}
	return true
}

// claimLetters serves a MarkLetters with a Claim.
func (g *Host) claimLetters(q *queueadmin.Queue) queueadmin.Result {
	result := queueadmin.Result{Name: q.Name}
	if n := len(q.Claim.Holder); n > holderBytesMax {
		result.Error = queueadmin.Refusal(kerr.InvalidRequest, "the holder of a claim has %d bytes, want %d at most", n, holderBytesMax)
		return result
	}
	if _, code := g.redriven(q); code != kerr.None { // another broker may be the coordinator
		result.Error = queueadmin.Refusal(code, "claiming the dead letters of queue %s", q.Name)
		return result
	}
	result.ClaimRefused = !g.letterClaims.apply(q.Name, *q.Claim, time.Now())
	return result
}
