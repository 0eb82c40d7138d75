package server

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// This file bounds the memory that clients can make the gateway hold:
//
//  1. memoryParts divides MemoryBytesMax among the uses of memory.
//  2. openBudgets creates the budgets for two of those parts. The other parts do their own counting.
//  3. A connection calls reservePacket before it reads a packet of over 4 KiB, completePacket when the packet has
//     arrived, and releasePacket when it has been handled.
//  4. reclaimMemory takes memory back from stalled clients.

// memoryParts is how the gateway divides MemoryBytesMax, in bytes. Each use of memory has its own part, so that it
// cannot starve another. The part for retained messages is RetainedBytesMax.
type memoryParts struct {
	total int

	connections int // what each connection takes from its start, with its TLS and WebSocket
	accounts    int // subscriptions, wills, aliases, incoming packets, and publications that are being written
	queues      int // output that waits for connected clients
	index       int // messages for stored sessions
	prefetch    int // messages that shared subscriptions have fetched ahead

	// stored bounds the znodes of all sessions. They are in the ensemble's memory, so total does not include them.
	stored int
}

// memoryParts divides the memory. The defaults of the Config's other limits must have been filled in.
func (c *Config) memoryParts() memoryParts {
	total := cmp.Or(c.MemoryBytesMax, c.RetainedBytesMax+1<<30)
	rest := total - c.RetainedBytesMax
	parts := memoryParts{
		total: total, connections: rest / 4, accounts: rest / 4, queues: rest / 4, index: rest / 8, prefetch: rest / 8,
		stored: rest / 4,
	}

	if c.MemoryBytesMax == 0 { // the default grows, so that ConnectionsMax clients with TLS and WebSockets fit
		// Connections may fill only 7/8 of their part; see openBudgets.
		const bytesEach = (connectionBytes + gateway.UsualTransportBytes) * 8 / 7
		needed := min(c.ConnectionsMax, math.MaxInt/4/bytesEach) * bytesEach // min prevents an overflow
		more := max(needed-parts.connections, 0)
		parts.connections += more
		parts.total += more
	}
	return parts
}

// openBudgets creates the budgets. A gateway.Budget only counts estimated bytes, which each connection takes through
// its account. Long-lived things, such as connections and subscriptions, may fill 7/8 of a budget, and only packets may
// fill all of it. The examples below are for parts of 256 MiB.
func (g *Gateway) openBudgets() {
	parts := g.cfg.memoryParts()
	perUser := g.cfg.UserMemoryBytesMax
	g.memory = parts
	g.connectionBudget = gateway.NewBudget(parts.connections, perUser, g.limits).AsPart("connections", parts.total)

	// Logins need no part of their own: they get 16 MiB of the 32 that connections leave free.
	loginBytes := max(parts.connections/16, packetCopies*connectBytesMax)
	g.loginBudget = gateway.NewBudget(loginBytes, 0, g.limits).AsPart("large CONNECT packets", parts.total)

	// Packets should have 64 MiB to themselves, but an eighth of parts.accounts is only 32. So the budget is padded
	// with parts.queues, and the padding is charged for good. The queues themselves never use this budget.
	//
	//	512 MiB = 256 of padding + 192 for long-lived things + 64, the last eighth, for packets
	g.budget = gateway.NewBudget(parts.accounts+parts.queues, perUser, g.limits).AsPart("subscriptions and packets", parts.total)
	g.budget.CommonAccount().Charge(parts.queues)
}

const (
	// connectionBytes estimates the fixed cost of a connection without TLS or WebSocket: its structures, the stacks of
	// its goroutines, a small packet in each direction, and short aliases.
	connectionBytes = 16 << 10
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

	// sessionsCure is the advice in the log when stored sessions or shared subscriptions reach a limit.
	sessionsCure = "vivarium mqtt-sessions and the console list and delete stored sessions, and a lower SessionExpiryMax ends old ones"
)

// subscriptionBytes estimates the memory for a subscription of a connected client.
func subscriptionBytes(sub *session.Subscription) int {
	const fixedBytes, mapBytes = 640, 400
	bytes := fixedBytes + filter.MemoryBytes(sub.Filter)
	if sub.From != nil { // the offsets at which the subscription begins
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
	g.limits.Reached("MemoryBytesMax", g.memory.total, user, append([]any{"part", part}, details...)...)
	return refusal(packet.QuotaExceeded, "the part of MemoryBytesMax for %s is used up", part)
}

// reservePacket waits until the budget has space for a packet. It reserves the whole packet at once, because
// connections with partial reservations could deadlock.
func (c *conn) reservePacket(size int) error {
	await := c.account.Await
	if size > ordinaryPacketBytes {
		await = c.account.AwaitLarge
	}
	if err := await(c.ctx, packetCopies*size); err != nil {
		return overBudget(err)
	}
	c.packetBytes = packetCopies * size
	c.b.largePackets.Add(1) // counts every reservation, so that reclaimMemory looks for incomplete packets
	c.renewKeepAlive()      // the wait was not the client's fault

	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.packetBegan = time.Now()
	return context.Cause(c.ctx)
}

// completePacket notes that the current packet has fully arrived, so that it can no longer time out.
func (c *conn) completePacket() {
	if c.packetBytes > 0 {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.packetBegan = time.Time{}
	}
}

// releasePacket returns the current packet's reservation, if it has one.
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

// reclaimMemory periodically takes memory back from clients that leave packets incomplete or messages unread.
func (b *backend) reclaimMemory() {
	for retry.Sleep(b.ctx, reclaimPeriod) == nil {
		crowded := b.queues.bytes.Load() > b.queues.bytesMax/4 // much output waits for its clients
		starving := b.queues.starving.Swap(false)              // some client's next message may not have fitted
		if !crowded && !starving && b.largePackets.Load() == 0 {
			continue
		}

		for _, c := range b.conns() {
			c.timeOutPacket()
			if crowded {
				b.feed.shed(c) // frees the queue of a client that has stopped reading; its messages are replayed later
			}
			c.checkQueue() // resumes a starved client, or disconnects a stalled one that holds too much
		}
		if b.queues.pressure() != pressureNone {
			b.g.reachedMemory("", queuesPart) // only for the report: no user is refused here
		}
	}
}
