package mqtt

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// MemoryBytesMax has three parts, so that no use of memory can starve another. A quarter is for the queues, and a
// quarter for the index. The connections' accounts share the rest: subscriptions, wills, aliases and packets.

func (c *Config) queuesBytesMax() int { return c.MemoryBytesMax / 4 }
func (c *Config) indexBytesMax() int  { return c.MemoryBytesMax / 4 }

// setAsideBytes is the part of the budget that no connection's account can have.
func (c *Config) setAsideBytes() int { return c.queuesBytesMax() + c.indexBytesMax() }

// storedBytesMax bounds the znodes of all sessions. They are in the ensemble's memory, which may be this process's.
func (c *Config) storedBytesMax() int { return c.MemoryBytesMax / 2 }

const (
	// packetCopies is how many times its size a packet takes while it is read and decoded.
	packetCopies = 2
	// packetsMin is the smallest budget, as a multiple of the largest packet. One such packet then fits into the eighth
	// of the budget that subscriptions may not use.
	packetsMin = 8 * packetCopies
	// packetTimeout is how long a packet may stay incomplete while the budget is exhausted.
	packetTimeout = 10 * time.Second
	// ordinaryPacketBytes is the size up to which a packet does not wait behind larger ones.
	ordinaryPacketBytes = 64 << 10
	// reclaimPeriod is how often the gateway looks for memory that stalled clients hold.
	reclaimPeriod = time.Second

	sessionsRemedy = "vivarium mqtt-sessions and the console list and delete stored sessions, and a lower SessionExpiryMax ends old ones"
)

// subscriptionBytes estimates the memory for a subscription of a connected client.
func subscriptionBytes(sub *session.Subscription) int {
	const fixedBytes, mapBytes = 640, 400
	bytes := fixedBytes + filter.MemoryBytes(sub.Filter)
	if sub.From != nil {
		bytes += mapBytes + sub.From.StoredSize()
	}
	return bytes
}

// overBudget turns the error of an account, which may be nil, into a refusal.
func overBudget(err error) error {
	if err == nil {
		return nil
	}
	return refusal(packet.QuotaExceeded, "%v", err)
}

// reachedMemory reports that a part of MemoryBytesMax is used up, and returns the refusal for that.
func (g *Gateway) reachedMemory(user, part string, details ...any) *packet.Error {
	g.limits.Reached("MemoryBytesMax", g.cfg.MemoryBytesMax, user, append([]any{"part", part}, details...)...)
	return refusal(packet.QuotaExceeded, "the part of MemoryBytesMax for %s is used up", part)
}

// reservePacket waits until the budget has space for a large packet. It reserves all of it at once, since connections
// that each had a part could wait for one another.
func (c *conn) reservePacket(size int) error {
	await := c.account.Await
	if size > ordinaryPacketBytes {
		await = c.account.AwaitLarge
	}
	if err := await(c.ctx, packetCopies*size); err != nil {
		return overBudget(err)
	}
	c.packetBytes = packetCopies * size
	c.b.largePackets.Add(1)
	c.renewKeepAlive()

	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.packetBegan = time.Now()
	return context.Cause(c.ctx)
}

// completePacket notes that the current packet no longer waits for the client.
func (c *conn) completePacket() {
	if c.packetBytes > 0 {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.packetBegan = time.Time{}
	}
}

func (c *conn) releasePacket() {
	if c.packetBytes > 0 {
		c.account.Release(c.packetBytes)
		c.packetBytes = 0
		c.b.largePackets.Add(-1)
	}
}

// timeOutPacket stops a connection whose incomplete packet holds memory that others need.
func (c *conn) timeOutPacket() {
	c.mu.Lock()
	defer c.mu.Unlock()
	late := !c.mu.packetBegan.IsZero() && time.Since(c.mu.packetBegan) > packetTimeout
	if late && c.account.Exhausted() {
		c.stopLocked(refusal(packet.QuotaExceeded, "a packet is incomplete after %v, and the gateway needs its memory", packetTimeout))
	}
}

// reclaimMemory keeps the memory free for the clients that send their packets and take their messages.
func (b *backend) reclaimMemory() {
	for retry.Sleep(b.ctx, reclaimPeriod) == nil {
		crowded := b.queues.bytes.Load() > b.queues.bytesMax/2
		starving := b.queues.starving.Swap(false)
		if !crowded && !starving && b.largePackets.Load() == 0 {
			continue
		}

		for _, c := range b.conns() {
			c.timeOutPacket()
			if crowded {
				b.feed.shed(c)
			}
			c.checkQueue()
		}
		if b.queues.full() {
			b.g.reachedMemory("", queuesPart)
		}
	}
}

// storedSizes has the size of each stored session, as this gateway has last seen it. It is safe for concurrent use.
type storedSizes struct {
	mu     sync.Mutex
	byName map[string]int
	sum    int
}

// set notes the size of a session, which is 0 if it has ended.
func (s *storedSizes) set(name string, bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byName == nil {
		s.byName = map[string]int{}
	}

	s.sum += bytes - s.byName[name]
	s.byName[name] = bytes
	if bytes == 0 {
		delete(s.byName, name)
	}
}

func (s *storedSizes) names() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.byName))
}

func (s *storedSizes) counts() (sessions, bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.byName), s.sum
}

// checkStoredBytes refuses to store more while the stored sessions are at their limit.
func (c *conn) checkStoredBytes() error {
	if _, bytes := c.b.stored.counts(); bytes >= c.b.cfg.storedBytesMax() {
		return c.b.g.reachedMemory(c.info.User, "stored sessions", "remedy", sessionsRemedy)
	}
	return nil
}
