package exchange

import (
	"cmp"
	"math"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// A gateway bounds the memory that clients make it hold by a budget (gateway.Budget) of MemoryBytesMax. With
// UserMemoryBytesMax, each user also has a limited share of it. Whoever holds memory adds an estimate to an account, by
// a method that fails when the budget or the share is too full:
//
//	Grant         long-lived objects             up to 7/8
//	ReserveLarge  large messages in transit      up to 15/16
//	Reserve       other messages in transit      up to all of it
//	Charge        memory that cannot be refused  never fails
//
// From 3/4 on, memory is "tight". This file adds limits that keep one use from taking the whole budget:
//
//	use                                               limit  at the limit
//	a connection's transactions and exclusive queues  1/4    the message is refused
//	a connection's unacknowledged deliveries          1/2    deliveries pause; sooner if memory is tight
//	the catalog                                       1/2    the declaration is refused
//
// The catalog is the gateway's copy of the znodes that describe exchanges, queues, bindings and consumers.

// These are estimates of what one object makes a gateway hold, with the stacks of its goroutines.
const (
	connectionBytes = 32 << 10
	// ChannelBytes is for a Channel, which its caller counts.
	ChannelBytes  = 1 << 10
	consumerBytes = 512
	receiverBytes = 32 << 10 // a share group's member that fetches a queue's messages, for each level of priority
	znodeBytes    = 1536     // an entry of the catalog, without its data
	// selectorByteBytes is the size of a parsed selector for each byte of its text.
	selectorByteBytes = 40
)

const (
	// SmallBytes is how much each Holding may count even if the budget is exhausted.
	SmallBytes = 8 << 10
	// largeBytes is the size above which a message in transit must leave a part of the budget to smaller messages.
	largeBytes = 320 << 10
)

// clientBytes estimates the memory for one user's Kafka client, without the messages on their way. The client opens up
// to six connections to each broker: one for producing, one for quick requests, and four that its receivers share.
func (l *logins) clientBytes() int {
	const fixedBytes, connections, plainBytes, encryptedBytes = 32 << 10, 6, 24 << 10, 48 << 10
	if l.cfg.TLS != nil {
		return fixedBytes + l.brokers*connections*encryptedBytes
	}
	return fixedBytes + l.brokers*connections*plainBytes
}

// budgetBytes returns the size of the budget, through which the largest message must be able to pass.
func (cfg *Settings) budgetBytes() int {
	return max(cfg.MemoryBytesMax, 2*cfg.MessageBytesMax+amqpfield.SizeMax)
}

// budgetGrowth is extra space for long-lived objects, which a gateway gets unless the operator has set MemoryBytesMax.
// It lets ConnectionsMax connections and QueuesMax queues of usual sizes fit. Only accounts that are marked by
// ForObjects use it, so messages never do.
type budgetGrowth struct {
	connectionBytes int // for connections, their users' Kafka clients and their receivers
	catalogBytes    int
}

func (cfg *Settings) defaultGrowth() budgetGrowth {
	const usualZnodeBytes = znodeBytes + 512
	times := func(count, bytes int) int { return min(count, math.MaxInt/8/bytes) * bytes } // no sum of these overflows

	// The znodes count twice, because QueuesMax also bounds the exchanges, and BindingsMax the consumers.
	return budgetGrowth{
		connectionBytes: times(cfg.ConnectionsMax, connectionBytes+gateway.UsualTransportBytes) + times(cfg.QueuesMax, receiverBytes),
		catalogBytes:    times(cfg.QueuesMax, 2*usualZnodeBytes) + times(cfg.BindingsMax, 2*usualZnodeBytes),
	}
}

// Holding counts what a connection holds for one purpose, such as its buffered messages, and adds that to the
// connection's account. It is not safe for concurrent use.
type Holding struct {
	account *gateway.Account
	bytes   int
}

// NewHolding returns a holding that counts until the connection is closed.
func (c *Connection) NewHolding() Holding { return Holding{account: c.account} }

// NewAccount returns an account of the connection's user, for memory that may outlast it. The caller closes it.
func (c *Connection) NewAccount() *gateway.Account { return c.b.budget.Account(c.info.User) }

// Reached reports to the operator that the connection has met a limit.
func (c *Connection) Reached(limit string, value int) {
	c.b.limits.Reached(limit, value, c.info.User)
}

// Bytes returns what the holding counts.
func (h *Holding) Bytes() int { return h.bytes }

// Grant counts long-lived memory, or returns the budget's error.
func (h *Holding) Grant(bytes int) error { return h.add(bytes, h.account.Grant) }

// reserve counts short-lived memory, or returns the budget's error.
func (h *Holding) reserve(bytes int) error {
	if h.bytes+bytes > largeBytes {
		return h.add(bytes, h.account.ReserveLarge)
	}
	return h.add(bytes, h.account.Reserve)
}

// add counts bytes if take, a method of the account, admits them. Up to SmallBytes it does not ask.
func (h *Holding) add(bytes int, take func(bytes int) error) error {
	if h.bytes+bytes <= SmallBytes {
		h.account.Charge(bytes)
	} else if err := take(bytes); err != nil {
		return err
	}
	h.bytes += bytes
	return nil
}

// Release frees bytes that the holding has counted.
func (h *Holding) Release(bytes int) {
	h.bytes -= bytes
	h.account.Release(bytes)
}

// reserveMessageLocked counts a message of an exclusive queue or a transaction. deliveredNow says that a consumer takes
// it now.
func (c *Connection) reserveMessageLocked(bytes int, deliveredNow bool) error {
	if most := c.b.cfg.MemoryBytesMax / 4; c.messageMemory.bytes+bytes > most {
		c.Reached("a connection's quarter of MemoryBytesMax", most)
		return Refuse(PreconditionFailed, "the connection's transactions and exclusive queues exceed its share of the gateway's MemoryBytesMax")
	}
	if deliveredNow {
		return c.messageMemory.reserve(bytes)
	}
	return c.messageMemory.Grant(bytes)
}

// atUnackedLimitLocked reports whether deliveries from topics must pause, because the connection's unacknowledged
// messages take too much memory.
func (c *Connection) atUnackedLimitLocked() bool {
	if c.unackedBytes >= c.b.cfg.MemoryBytesMax/2 {
		return true
	}

	// While memory is tight, the limit falls to an eighth of a user's share (or of the budget), divided by the number
	// of connections. A connection that holds less than that, or less than SmallBytes, still gets deliveries.
	fairPart := cmp.Or(c.b.cfg.UserMemoryBytesMax, c.b.cfg.MemoryBytesMax) / 8 / max(len(c.b.conns), 1)
	return c.unackedBytes >= max(fairPart, SmallBytes) && c.account.Tight()
}

// accountOf returns an account in a user's share. The gateway's own login, whose name is empty, has no share.
func accountOf(budget *gateway.Budget, user string) *gateway.Account {
	if user == "" {
		return budget.CommonAccount()
	}
	return budget.Account(user)
}

// catalogMemory counts the znodes of the catalog. They outlast their connections, so if they could fill the budget, no
// client could connect to delete them. They therefore get half of the budget, or budgetGrowth.catalogBytes if that is
// more. One user's znodes get half of that user's share. The backend's mutex guards the fields.
type catalogMemory struct {
	budget                 *gateway.Budget
	limits                 *gateway.LimitLog
	bytesMax, userBytesMax int

	bytes     int
	userBytes map[string]int
}

func newCatalogMemory(cfg *Settings, budget *gateway.Budget, limits *gateway.LimitLog) *catalogMemory {
	return &catalogMemory{
		budget: budget, limits: limits, userBytes: map[string]int{},
		bytesMax: max(cfg.budgetBytes()/2, cfg.growth.catalogBytes), userBytesMax: cfg.UserMemoryBytesMax / 2,
	}
}

// costOf returns the user who has declared a znode, if any, and the memory of the znode with so many bytes of data.
func costOf(z topology.Znode, dataBytes int) (user string, bytes int) {
	var arguments topology.Arguments
	switch {
	case z.Exchange != nil:
		user, arguments = z.Exchange.Principal, z.Exchange.Arguments
	case z.Queue != nil:
		user, arguments = z.Queue.Principal, z.Queue.Arguments
	case z.Binding != nil:
		user, arguments = z.Binding.Principal, z.Binding.Arguments
	}

	selector, _ := arguments.Get(topology.SelectorArgument)
	bytes = znodeBytes + dataBytes + entryBytes*len(arguments.Table) + selectorByteBytes*len(selector.String())
	return strings.TrimPrefix(user, "User:"), bytes
}

// free returns what is left for a user's znodes, and the name and the value of the limit that decides.
func (m *catalogMemory) free(user string) (bytes int, limit string, value int) {
	bytes = m.bytesMax - m.bytes
	if ofShare := m.userBytesMax - m.userBytes[user]; user != "" && m.userBytesMax > 0 && ofShare < bytes {
		return ofShare, "the declarations' half of UserMemoryBytesMax", m.userBytesMax
	}
	return bytes, "the declarations' half of MemoryBytesMax", m.bytesMax
}

// admit returns an error if a new znode would not fit.
func (m *catalogMemory) admit(z topology.Znode) error {
	user, bytes := costOf(z, len(z.Encode()))
	if free, limit, value := m.free(user); bytes > free {
		m.limits.Reached(limit, value, user)
		return noMemory("the exchanges, queues, bindings and consumers take " + limit)
	}

	// This only tests the budget. replace charges for the znode when it reaches the catalog.
	trial := accountOf(m.budget, user).ForObjects()
	defer trial.Close()
	return trial.Grant(bytes)
}

// replace releases the memory of before, and charges for after. Either may be nil. The charge stops at this gateway's
// limit, because a gateway with a higher limit may have admitted the znode.
func (m *catalogMemory) replace(before, after *entry) {
	if before != nil {
		user, _ := costOf(before.Znode, 0)
		m.charge(user, -before.charged)
	}
	if after != nil {
		user, bytes := costOf(after.Znode, int(after.stat.DataLength))
		free, _, _ := m.free(user)
		after.charged = min(bytes, free)
		m.charge(user, after.charged)
	}
}

// charge counts bytes, or releases them if they are negative. It does not close the account that it uses, since that
// would give the bytes back to the budget.
func (m *catalogMemory) charge(user string, bytes int) {
	accountOf(m.budget, user).ForObjects().Charge(bytes)
	m.bytes += bytes
	m.userBytes[user] += bytes
	if m.userBytes[user] == 0 {
		delete(m.userBytes, user)
	}
}
