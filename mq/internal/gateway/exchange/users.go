package exchange

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// user is a login at the brokers, which all connections with the same name and password share.
type user struct {
	key      userKey // zero for the gateway itself
	kafka    *mq.Client
	producer *mq.Producer
	account  *gateway.Account // nil for the gateway itself

	refs   int // the user's connections, and the sources that fetch a queue's messages as this user
	*usage     // until when the user's quotas throttle it
}

type userKey struct {
	name     string
	password [sha256.Size]byte
}

const (
	// messageBytesMax is the most that Config.MessageBytesMax can be: a producer's batch has 8 MiB at most.
	messageBytesMax = 6 << 20
	// recordBytesMax bounds a record, and a batch. It is the same for all gateways, which share the topics. Beside the
	// body it leaves space for the AMQP properties, and for the headers that repeat them as text.
	recordBytesMax = messageBytesMax + amqpfield.SizeMax + 4*textBytesMax
)

// userPool has the Kafka clients of the users who are logged in. The gateway's own client is not in the pool.
type userPool struct {
	*session // its mutex guards the maps and the users' refs
	cluster  gateway.Cluster
	budget   *gateway.Budget
	fetches  *gateway.Fetches

	byKey  map[userKey]*user
	usages map[string]*usage // by the user's name, so that reconnecting does not reset a quota
}

func newUserPool(s *session, cluster gateway.Cluster, budget *gateway.Budget, fetches *gateway.Fetches) *userPool {
	return &userPool{session: s, cluster: cluster, budget: budget, fetches: fetches, byKey: map[userKey]*user{}, usages: map[string]*usage{}}
}

// connect opens a Kafka client for a user, whose name is empty for the gateway itself.
func (p *userPool) connect(ctx context.Context, name string, cfg mq.ClientConfig) (*user, error) {
	cluster := p.cluster
	cluster.Kafka = cfg
	kafka, err := cluster.ConnectKafka(p.fetches.ForUser(ctx, name), p.name)
	if err != nil {
		return nil, err
	}
	producer, err := newProducer(kafka)
	if err != nil {
		return nil, errors.Join(err, kafka.Close())
	}
	return &user{kafka: kafka, producer: producer, usage: &usage{}}, nil
}

// newProducer returns a producer that writes only partition 0. So a queue keeps its order if its topic gains
// partitions.
func newProducer(kafka *mq.Client) (*mq.Producer, error) {
	return kafka.NewProducer(mq.ProducerConfig{BatchBytesMax: recordBytesMax, Partitioner: mq.ManualPartitioner, DisableHooks: true})
}

// share adds a newly connected user to the pool, and returns a reference that the caller must release. If the pool has
// a user with the same key, share returns that user and closes u. clientBytes is the memory of a Kafka client.
func (p *userPool) share(u *user, clientBytes int) *user {
	p.mu.Lock()
	shared := cmp.Or(p.byKey[u.key], u)
	closed := p.mu.closed
	p.byKey[u.key] = shared
	shared.refs++
	if shared == u {
		u.account = p.budget.Account(u.key.name).ForObjects()
		u.account.Charge(clientBytes) // if that is too much, Login refuses the connection
		u.usage = cmp.Or(p.usages[u.key.name], u.usage)
		p.usages[u.key.name] = u.usage
	}
	p.mu.Unlock()

	if shared != u || closed {
		_ = u.kafka.Close() // it has sent nothing
	}
	return shared
}

// releaseLocked drops a reference to a user. The last reference closes the user's client.
func (p *userPool) releaseLocked(u *user) {
	u.refs--
	isGateway := u.key == userKey{}
	if u.refs == 0 && !isGateway && !p.mu.closed {
		delete(p.byKey, u.key)
		u.account.Close()
		p.goLocked(func() { _ = u.kafka.Close() })
	}
}

// pruneUsagesLocked drops the quota usage of the users who have disconnected and whose quota has recovered.
func (p *userPool) pruneUsagesLocked() {
	maps.DeleteFunc(p.usages, func(_ string, u *usage) bool {
		return min(time.Since(u.produceThrottledUntil), time.Since(u.consumeThrottledUntil)) > quotaBurst
	})
	for key, u := range p.byKey { // puts back the usages of connected users
		p.usages[key.name] = u.usage
	}
}

// passwordChecksMax bounds the requests of watchPasswords that are in flight.
const passwordChecksMax = 16

// watchPasswords calls withdrawn for each user whose password the brokers no longer accept. The brokers close the
// user's Kafka connections, but a client that is idle or has only exclusive queues would not notice that.
func (p *userPool) watchPasswords(withdrawn func(*user)) {
	for retry.Sleep(p.ctx, checkPeriod) == nil {
		p.mu.Lock()
		users := slices.Collect(maps.Values(p.byKey))
		p.mu.Unlock()

		var checks errgroup.Group
		checks.SetLimit(passwordChecksMax)
		for _, u := range users {
			checks.Go(func() error {
				ctx, cancel := context.WithTimeout(p.ctx, checkPeriod)
				defer cancel()
				if _, err := u.kafka.Cluster(ctx); errors.Is(err, mq.ErrSASLAuthenticationFailed) {
					withdrawn(u)
				}
				return nil
			})
		}
		_ = checks.Wait() // no check fails
	}
}
