package exchange

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
)

// quotaMeter applies the brokers' quotas to traffic that the brokers do not see under a user's login: the messages of
// exclusive queues, direct replies, dead letters, and the copies that the gateway writes with the right of a binding's
// creator.
type quotaMeter struct {
	*session   // has the mutex
	kafka      *mq.Client
	users      *userPool
	configured []mq.Quota // as last read from the brokers
}

// usage has the times until which a user is throttled for the traffic that the gateway counts against quotas. It
// outlasts the user's connections.
type usage struct{ producedUntil, consumedUntil time.Time }

// quotaBurst is how long a user can save up unused quota, as at the brokers.
const quotaBurst = 10 * time.Second

func (m *quotaMeter) load(ctx context.Context) {
	quotas, err := m.kafka.Quotas(ctx)
	if err != nil {
		m.warnOfCluster("cannot read the quotas", gateway.Ignore(err, mq.ErrClusterAuthorizationFailed))
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.configured = quotas
}

// chargeLocked advances until, the end of a user's throttling, by the time that some bytes take at the user's rate, and
// by an hour at most. The rate is the value of key in the most specific quota that applies, in Kafka's order: first by
// user, then by client id.
func (m *quotaMeter) chargeLocked(u *user, until *time.Time, key string, bytes int) {
	if len(m.configured) == 0 {
		return
	}
	// Both lists go from the most specific to the least: the name, the default, and a quota without that part.
	users := []string{cmp.Or(u.key.name, "ANONYMOUS"), mq.QuotaDefault, ""}
	clients := []string{u.kafka.Config().ClientID, mq.QuotaDefault, ""}
	rate, best := 0.0, len(users)*len(clients)
	for _, q := range m.configured {
		i := slices.Index(users, q.Entity.User)
		j := slices.Index(clients, q.Entity.ClientID)
		applies := i >= 0 && j >= 0
		if rank := i*len(clients) + j; applies && rank < best && q.Limits[key] > 0 {
			rate, best = q.Limits[key], rank
		}
	}
	if rate > 0 {
		now := time.Now()
		debt := max(time.Until(*until), -quotaBurst) // negative: quota that the user has saved up
		cost := time.Duration(min(float64(bytes)/rate, time.Hour.Seconds()) * float64(time.Second))
		*until = now.Add(debt + cost)
	}
}

func (m *quotaMeter) chargeProducedLocked(u *user, bytes int) {
	m.chargeLocked(u, &u.producedUntil, "producer_byte_rate", bytes)
}

func (m *quotaMeter) chargeConsumedLocked(u *user, bytes int) {
	m.chargeLocked(u, &u.consumedUntil, "consumer_byte_rate", bytes)
}

// chargeLetterLocked counts a dead letter or a delayed message against the quota of its principal, if that user is
// logged in at this gateway.
func (m *quotaMeter) chargeLetterLocked(principal string, bytes int) {
	if len(m.configured) == 0 {
		return
	}
	for key, u := range m.users.byKey {
		if key.name == strings.TrimPrefix(principal, "User:") {
			m.chargeProducedLocked(u, bytes)
			return
		}
	}
}
