package gateway

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// The errors of an Account. Their texts are fit for clients.
var (
	ErrMemory     = errors.New("the gateway's clients hold all of its MemoryBytesMax")
	ErrUserMemory = errors.New("the user's clients hold all of the gateway's UserMemoryBytesMax")
)

// Budget bounds the sum of the memory that clients make a gateway hold, and optionally each user's share of it. It only
// counts: the callers estimate what they allocate. All methods of it and of its accounts are safe for concurrent use.
//
// Each holder of memory has an Account. The methods that add to an account differ in how full they may make the budget
// and the user's share, so that a gateway near its limit refuses new clients first and ordinary messages last:
//
//	Grant                     28/32   new long-lived objects
//	Regrant                   29/32   objects of a returning client
//	ReserveLarge, AwaitLarge  30/32   large messages
//	Reserve, Await            32/32   ordinary messages
//	Charge                    any     memory that cannot be refused
type Budget struct {
	bytesMax     int
	userBytesMax int // 0: users have no shares
	growthMax    int // see Growing
	limitLog     *LimitLog
	loggedMax    int    // the Config's MemoryBytesMax
	part         string // what the budget holds, if it is only a part of MemoryBytesMax

	// mu also guards the mutable fields of the accounts.
	mu struct {
		sync.Mutex
		bytes       int
		objectBytes int            // the part of bytes that is in accounts for objects
		userBytes   map[string]int // without the users who hold nothing
	}
}

// NewBudget returns the budget for a Config's MemoryBytesMax and UserMemoryBytesMax, which is 0 for no shares.
func NewBudget(bytesMax, userBytesMax int, limits *LimitLog) *Budget {
	b := &Budget{bytesMax: bytesMax, userBytesMax: userBytesMax, limitLog: limits, loggedMax: bytesMax}
	b.mu.userBytes = map[string]int{}
	return b
}

// AsPart makes a new budget appear in the log as a named part of a larger MemoryBytesMax. It returns the budget.
func (b *Budget) AsPart(name string, memoryBytesMax int) *Budget {
	b.part = name
	b.loggedMax = memoryBytesMax
	return b
}

// Growing exempts up to growthMax bytes of long-lived objects (see ForObjects) from a new budget's limit, so that many
// connections leave no less space for messages. The users' shares do not grow. Growing returns the budget.
func (b *Budget) Growing(growthMax int) *Budget {
	b.growthMax = growthMax
	return b
}

// growthLocked returns how far the budget has grown beyond bytesMax.
func (b *Budget) growthLocked() int { return min(b.mu.objectBytes, b.growthMax) }

// usedLocked returns how much of bytesMax is in use.
func (b *Budget) usedLocked() int { return b.mu.bytes - b.growthLocked() }

// Bytes returns the sum of all accounts.
func (b *Budget) Bytes() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.bytes
}

// Metrics returns the budget's use and its present size.
func (b *Budget) Metrics() []Metric {
	b.mu.Lock()
	defer b.mu.Unlock()
	return []Metric{
		Gauge("memory_bytes", int64(b.mu.bytes), "Memory that clients make the gateway hold."),
		Gauge("memory_bytes_max", int64(b.bytesMax+b.growthLocked()), "The bound of that memory."),
	}
}

// Account returns an empty account that counts towards a user's share. Clients without a name are one user.
func (b *Budget) Account(user string) *Account {
	return &Account{budget: b, user: user, hasShare: b.userBytesMax > 0}
}

// CommonAccount returns an empty account that counts towards no user's share.
func (b *Budget) CommonAccount() *Account { return &Account{budget: b} }

// Account is the part of a Budget that one holder has, such as a connection.
type Account struct {
	budget     *Budget
	user       string
	hasShare   bool
	forObjects bool

	bytes  int
	closed bool
}

// ForObjects marks a new account as one for long-lived objects, such as connections or declarations, and returns it.
// A Growing budget grows with such an account.
func (a *Account) ForObjects() *Account {
	a.forObjects = true
	return a
}

// A ceiling returns up to how many bytes one kind of request may fill a whole budget or share.
type ceiling func(whole int) int

func grantCeiling(whole int) int   { return whole - whole/8 }
func regrantCeiling(whole int) int { return grantCeiling(whole) + whole/32 }
func largeCeiling(whole int) int   { return whole - whole/16 }
func reserveCeiling(whole int) int { return whole }

// Grant counts the bytes of something long-lived, such as a connection, a subscription or a binding. If the bytes do
// not fit, it counts nothing, reports the limit and returns its error.
func (a *Account) Grant(bytes int) error { return a.report(a.addWithin(bytes, grantCeiling)) }

// Regrant is Grant for objects that have been granted before, such as the subscriptions of a session that returns.
func (a *Account) Regrant(bytes int) error { return a.report(a.addWithin(bytes, regrantCeiling)) }

// Reserve is Grant for something short-lived, such as an incomplete packet. It may use the whole budget and share.
func (a *Account) Reserve(bytes int) error { return a.report(a.addWithin(bytes, reserveCeiling)) }

// ReserveLarge is Reserve for a large message, which must leave space for ordinary messages.
func (a *Account) ReserveLarge(bytes int) error { return a.report(a.addWithin(bytes, largeCeiling)) }

// Await is Reserve that waits for free space. If ctx ends first, it returns the limit's error.
func (a *Account) Await(ctx context.Context, bytes int) error {
	return a.awaitWithin(ctx, bytes, reserveCeiling)
}

// AwaitLarge is ReserveLarge that waits for free space. Long-lived objects may hold regrantCeiling for ever, so the
// ceiling rises for a message that would not fit above them.
func (a *Account) AwaitLarge(ctx context.Context, bytes int) error {
	return a.awaitWithin(ctx, bytes, func(whole int) int {
		spaceAboveObjects := max(whole/32, bytes)
		return min(regrantCeiling(whole)+spaceAboveObjects, whole)
	})
}

func (a *Account) awaitWithin(ctx context.Context, bytes int, limit ceiling) error {
	// Waiters poll, because otherwise each message that is released would wake thousands of them.
	pace := retry.Backoff{First: time.Millisecond, Max: 250 * time.Millisecond}

	err := a.report(a.addWithin(bytes, limit))
	for failures := 1; err != nil; failures++ {
		if retry.Sleep(ctx, pace.Delay(failures)) != nil {
			break
		}
		err = a.addWithin(bytes, limit)
	}
	return err
}

// Tight reports whether three quarters of the budget or of the share are in use. The holder should then buffer no more
// than it must, which leaves space for Grant.
func (a *Account) Tight() bool {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()

	if a.hasShare && b.mu.userBytes[a.user] >= b.userBytesMax/4*3 {
		return true
	}
	return b.usedLocked() >= b.bytesMax/4*3
}

// Exhausted reports whether over six sevenths of the budget or of the share are in use, so that Grant fails or is about
// to fail.
func (a *Account) Exhausted() bool {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()

	shareExhausted := a.hasShare && b.mu.userBytes[a.user] > b.userBytesMax-b.userBytesMax/7
	return shareExhausted || b.usedLocked() > b.bytesMax-b.bytesMax/7
}

// Charge counts bytes that cannot be refused, such as those of a binding that another gateway has granted.
func (a *Account) Charge(bytes int) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	a.addLocked(bytes)
}

// Release frees bytes that the account has counted.
func (a *Account) Release(bytes int) { a.Charge(-bytes) }

// Close frees all that the account holds. Later calls count nothing, so a callback may outlive its connection.
func (a *Account) Close() {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	a.addLocked(-a.bytes)
	a.closed = true
}

// addWithin counts bytes, unless they would take the budget or the user's share above the limit.
func (a *Account) addWithin(bytes int, limit ceiling) error {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()

	grows := bytes > 0
	switch {
	case grows && a.hasShare && bytes > limit(b.userBytesMax)-b.mu.userBytes[a.user]:
		return ErrUserMemory
	case grows && bytes > limit(b.bytesMax)-b.usedLocked():
		return ErrMemory
	}
	a.addLocked(bytes)
	return nil
}

func (a *Account) addLocked(bytes int) {
	if a.closed {
		return
	}

	b := a.budget
	a.bytes += bytes
	b.mu.bytes += bytes
	if a.forObjects {
		b.mu.objectBytes += bytes
	}
	if !a.hasShare {
		return
	}

	b.mu.userBytes[a.user] += bytes
	if b.mu.userBytes[a.user] == 0 {
		delete(b.mu.userBytes, a.user)
	}
}

// report notes the limit that an error of addWithin stands for, and returns the error.
func (a *Account) report(err error) error {
	b := a.budget
	switch err {
	case ErrMemory:
		b.limitLog.Reached("MemoryBytesMax", b.loggedMax, a.user, "part", cmp.Or(b.part, "all"))
	case ErrUserMemory:
		b.limitLog.Reached("UserMemoryBytesMax", b.userBytesMax, a.user)
	}
	return err
}
