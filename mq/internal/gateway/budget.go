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
type Budget struct {
	bytesMax       int
	userBytesMax   int // 0: users have no shares
	growthMax      int // see Growing
	limits         *LimitLog
	memoryBytesMax int    // MemoryBytesMax, for the log
	part           string // what the budget holds, if it is only a part of MemoryBytesMax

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
	b := &Budget{bytesMax: bytesMax, userBytesMax: userBytesMax, limits: limits, memoryBytesMax: bytesMax}
	b.mu.userBytes = map[string]int{}
	return b
}

// AsPart makes a new budget appear in the log as a named part of a larger MemoryBytesMax. It returns the budget.
func (b *Budget) AsPart(name string, memoryBytesMax int) *Budget {
	b.part = name
	b.memoryBytesMax = memoryBytesMax
	return b
}

// Growing makes a new budget grow by what its accounts for objects hold, up to growthMax. That much of them thus takes
// no space from other accounts. The users' shares do not grow. Growing returns the budget.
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

// Grant counts the bytes of something long-lived, such as a connection, a subscription or a binding. It leaves an
// eighth of the budget and of the share to Reserve, so that the messages of admitted clients still pass when nothing
// more is granted. If the bytes do not fit, it counts nothing, reports the limit and returns its error.
func (a *Account) Grant(bytes int) error {
	b := a.budget
	return a.report(a.addWithin(bytes, b.bytesMax-b.bytesMax/8, b.userBytesMax-b.userBytesMax/8))
}

// Regrant is Grant for what has been granted before, such as the subscriptions of a session that returns. It may use a
// thirty-second more of the budget and of the share, which new clients cannot take.
func (a *Account) Regrant(bytes int) error {
	return a.report(a.addWithin(bytes, regrantMax(a.budget.bytesMax), regrantMax(a.budget.userBytesMax)))
}

func regrantMax(whole int) int { return whole - whole/8 + whole/32 }

// Reserve is Grant for something short-lived, such as an incomplete packet. It may use the whole budget and share.
func (a *Account) Reserve(bytes int) error {
	return a.report(a.addWithin(bytes, a.budget.bytesMax, a.budget.userBytesMax))
}

// Await is Reserve that waits for free space. If ctx ends first, it returns the limit's error.
func (a *Account) Await(ctx context.Context, bytes int) error {
	return a.awaitWithin(ctx, bytes, a.budget.bytesMax, a.budget.userBytesMax)
}

// AwaitLarge is Await that leaves a sixteenth, as ReserveLarge does. It leaves less if the bytes would otherwise never
// fit beside what is granted.
func (a *Account) AwaitLarge(ctx context.Context, bytes int) error {
	limit := func(whole int) int { return min(regrantMax(whole)+max(whole/32, bytes), whole) }
	return a.awaitWithin(ctx, bytes, limit(a.budget.bytesMax), limit(a.budget.userBytesMax))
}

func (a *Account) awaitWithin(ctx context.Context, bytes, bytesMax, userBytesMax int) error {
	// Waiters poll, because otherwise each message that is released would wake thousands of them.
	pace := retry.Backoff{First: time.Millisecond, Max: 250 * time.Millisecond}

	err := a.report(a.addWithin(bytes, bytesMax, userBytesMax))
	for failures := 1; err != nil; failures++ {
		if retry.Sleep(ctx, pace.Delay(failures)) != nil {
			break
		}
		err = a.addWithin(bytes, bytesMax, userBytesMax)
	}
	return err
}

// ReserveLarge is Reserve that leaves a sixteenth of the budget and of the share, so that large messages do not stop
// ordinary ones.
func (a *Account) ReserveLarge(bytes int) error {
	b := a.budget
	return a.report(a.addWithin(bytes, b.bytesMax-b.bytesMax/16, b.userBytesMax-b.userBytesMax/16))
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

// Exhausted reports whether the budget or the user's share has so little left that grants are being refused, or soon.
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

func (a *Account) addWithin(bytes, bytesMax, userBytesMax int) error {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()

	switch {
	case bytes <= 0: // what does not grow always fits
	case a.hasShare && bytes > userBytesMax-b.mu.userBytes[a.user]:
		return ErrUserMemory
	case bytes > bytesMax-b.usedLocked():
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
		b.limits.Reached("MemoryBytesMax", b.memoryBytesMax, a.user, "part", cmp.Or(b.part, "all"))
	case ErrUserMemory:
		b.limits.Reached("UserMemoryBytesMax", b.userBytesMax, a.user)
	}
	return err
}
