package exchange

import (
	"cmp"
	"context"
	"math"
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
type usage struct{ produceThrottledUntil, consumeThrottledUntil time.Time }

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

// rateLocked returns the value of key in the most specific quota that applies to a user, or 0 if none does. The order
// is Kafka's: first by user, then by client id.
func (m *quotaMeter) rateLocked(u *user, key string) (rate float64) {
	if len(m.configured) == 0 {
		return 0
	}
	// Both lists go from the most specific to the least: the name, the default, and a quota without that part.
	users := []string{cmp.Or(u.key.name, "ANONYMOUS"), mq.QuotaDefault, ""}
	clients := []string{u.kafka.Config().ClientID, mq.QuotaDefault, ""}
	bestRank := math.MaxInt
	for _, q := range m.configured {
		userRank := slices.Index(users, q.Entity.User)
		clientRank := slices.Index(clients, q.Entity.ClientID)
		applies := userRank >= 0 && clientRank >= 0
		if rank := userRank*len(clients) + clientRank; applies && rank < bestRank && q.Limits[key] > 0 {
			rate, bestRank = q.Limits[key], rank
		}
	}
	return rate
}

// extendThrottle advances until by the time that some bytes take at a rate, and by an hour at most.
func extendThrottle(until *time.Time, bytes int, rate float64) {
	if rate == 0 {
		return
	}
	now := time.Now()
	debt := max(time.Until(*until), -quotaBurst) // negative: quota that the user has saved up
	cost := time.Duration(min(float64(bytes)/rate, time.Hour.Seconds()) * float64(time.Second))
	*until = now.Add(debt + cost)
}

func (m *quotaMeter) chargeProducedLocked(u *user, bytes int) {
	extendThrottle(&u.produceThrottledUntil, bytes, m.rateLocked(u, "producer_byte_rate"))
}

func (m *quotaMeter) chargeConsumedLocked(u *user, bytes int) {
	extendThrottle(&u.consumeThrottledUntil, bytes, m.rateLocked(u, "consumer_byte_rate"))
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
