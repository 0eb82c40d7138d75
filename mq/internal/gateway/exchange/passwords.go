package exchange

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// A client of the gateway names no mechanism, so the gateway finds one. It leaves out those that cannot succeed,
// since a broker delays each refusal, and logs the first.

const plainMechanism = "PLAIN"

var passwordMechanisms = []string{"SCRAM-SHA-512", "SCRAM-SHA-256", plainMechanism}

// passwordChecksMax bounds the requests of watchPasswords that are in flight.
const passwordChecksMax = 16

var errWithdrawn = Refuse(ConnectionForced, "the user's password has been withdrawn")

// enabledMechanisms returns the passwordMechanisms that some broker has enabled, or all if the brokers do not tell.
func (b *backend) enabledMechanisms(ctx context.Context, brokers []mq.BrokerInfo) []string {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	var described []string
	for _, broker := range brokers {
		entries, err := b.own.kafka.DescribeBrokerConfigs(ctx, broker.ID)
		if err != nil {
			return passwordMechanisms
		}
		for _, e := range entries {
			if strings.HasSuffix(e.Name, "sasl.enabled.mechanisms") {
				described = append(described, strings.Split(strings.ReplaceAll(e.Value, " ", ""), ",")...)
			}
		}
	}

	enabled := slices.DeleteFunc(slices.Clone(passwordMechanisms), func(m string) bool { return !slices.Contains(described, m) })
	if len(enabled) == 0 {
		return passwordMechanisms
	}
	return enabled
}

// checkPassword connects to the brokers as a client's user.
func (b *backend) checkPassword(ctx context.Context, l *logins, who Credentials) (u *user, err error) {
	err = mq.ErrSASLAuthenticationFailed
	if who.User == "" || who.Password == "" {
		return nil, err
	}

	mechanisms, oneSCRAM := b.mechanismsOf(ctx, who.User, l.mechanisms)
	refusedSCRAM := false
	for _, mechanism := range mechanisms {
		isSCRAM := mechanism != plainMechanism
		if isSCRAM && oneSCRAM && refusedSCRAM {
			continue
		}

		cfg := l.cfg
		cfg.SASL = &mq.SASLLogin{Mechanism: mechanism, User: who.User, Password: who.Password}
		u, err = b.connect(ctx, who.User, cfg)
		if !isRefusedLogin(err) {
			break
		}
		refusedSCRAM = isSCRAM && errors.Is(err, mq.ErrSASLAuthenticationFailed)
	}
	return u, err
}

// mechanismsOf returns the enabled mechanisms for which a user may have a password, the likeliest first. oneSCRAM is
// set if the cluster stores no credentials for the user. One SCRAM attempt is then enough, because a password in the
// brokers' configuration works with both kinds of SCRAM or with neither.
func (b *backend) mechanismsOf(ctx context.Context, name string, enabled []string) (mechanisms []string, oneSCRAM bool) {
	if len(enabled) == 1 || len(name) > amqpfield.ShortMax { // a broker closes the connection for a huge name
		return enabled, false
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	stored, err := b.storedMechanisms(ctx, name)
	if err != nil {
		return enabled, false
	}

	mechanisms = slices.Clone(enabled)
	if len(stored) == 0 {
		slices.Reverse(mechanisms) // PLAIN comes first
		return mechanisms, true
	}
	return slices.DeleteFunc(mechanisms, func(m string) bool {
		return m != plainMechanism && !slices.Contains(stored, m)
	}), false
}

// storedMechanisms returns the kinds of SCRAM for which the cluster keeps a password of a user.
func (b *backend) storedMechanisms(ctx context.Context, name string) (mechanisms []string, _ error) {
	cluster, err := b.own.kafka.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	req := &kmsg.DescribeUserSCRAMCredentialsRequest{Users: []kmsg.DescribeUserSCRAMCredentialsRequestUser{{Name: name}}}
	resp, err := b.own.kafka.RoundTrip(ctx, cluster.Controller, req)
	if err != nil {
		return nil, err
	}
	described := resp.(*kmsg.DescribeUserSCRAMCredentialsResponse)
	if described.ErrorCode != 0 {
		return nil, mq.Error(described.ErrorCode)
	}

	names := map[int8]string{1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}
	for _, result := range described.Results {
		for _, info := range result.CredentialInfos {
			mechanisms = append(mechanisms, names[info.Mechanism])
		}
	}
	return mechanisms, nil
}

func isRefusedLogin(err error) bool {
	return errors.Is(err, mq.ErrSASLAuthenticationFailed) || errors.Is(err, mq.ErrUnsupportedSASLMechanism)
}

// watchPasswords ends the connections whose password the brokers no longer take. The brokers close the user's own
// connections, but a client that is idle or has only exclusive queues would not notice that.
func (b *backend) watchPasswords() {
	for retry.Sleep(b.ctx, checkPeriod) == nil {
		b.mu.Lock()
		users := slices.Collect(maps.Values(b.mu.users))
		b.mu.Unlock()

		var checks errgroup.Group
		checks.SetLimit(passwordChecksMax)
		for _, u := range users {
			checks.Go(func() error {
				b.recheckPassword(u)
				return nil
			})
		}
		_ = checks.Wait() // no check fails
	}
}

func (b *backend) recheckPassword(u *user) {
	ctx, cancel := context.WithTimeout(b.ctx, checkPeriod)
	defer cancel()
	if _, err := u.kafka.Cluster(ctx); !errors.Is(err, mq.ErrSASLAuthenticationFailed) {
		return
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	for c := range b.mu.conns {
		if c.user == u {
			c.cancel(errWithdrawn)
		}
	}
}
