package exchange

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// The gateway checks a client's password by logging in to the brokers with it. The client does not say which SASL
// mechanism the brokers expect, so the gateway tries them in turn. It leaves out those that cannot succeed, since a
// broker delays each refusal, and logs the first refusal.

const plainMechanism = "PLAIN"

var passwordMechanisms = []string{"SCRAM-SHA-512", "SCRAM-SHA-256", plainMechanism}

// enabledMechanisms returns the passwordMechanisms that some broker has enabled, or all if the brokers do not tell.
func (a *authenticator) enabledMechanisms(ctx context.Context, brokers []mq.BrokerInfo) []string {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	var described []string
	for _, broker := range brokers {
		entries, err := a.own.kafka.DescribeBrokerConfigs(ctx, broker.ID)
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
func (a *authenticator) checkPassword(ctx context.Context, l *logins, who Credentials) (u *user, err error) {
	err = mq.ErrSASLAuthenticationFailed
	if who.User == "" || who.Password == "" {
		return nil, err
	}

	mechanisms, oneSCRAMDecides := a.mechanismsOf(ctx, who.User, l.mechanisms)
	skipSCRAM := false
	for _, mechanism := range mechanisms {
		isSCRAM := mechanism != plainMechanism
		if isSCRAM && skipSCRAM {
			continue
		}

		cfg := l.cfg
		cfg.SASL = &mq.SASLLogin{Mechanism: mechanism, User: who.User, Password: who.Password}
		u, err = a.users.connect(ctx, who.User, cfg)
		if !isRefusedLogin(err) {
			break
		}
		wrongPassword := errors.Is(err, mq.ErrSASLAuthenticationFailed) // and not an unsupported mechanism
		skipSCRAM = isSCRAM && wrongPassword && oneSCRAMDecides
	}
	return u, err
}

// mechanismsOf returns the enabled mechanisms for which a user may have a password, the likeliest first.
// oneSCRAMDecides is set if the cluster stores no credentials for the user: a password in the brokers' configuration
// works with both kinds of SCRAM or with neither.
func (a *authenticator) mechanismsOf(ctx context.Context, name string, enabled []string) (mechanisms []string, oneSCRAMDecides bool) {
	if len(enabled) == 1 || len(name) > amqpfield.ShortMax { // a broker closes the connection for a huge name
		return enabled, false
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	stored, err := a.storedMechanisms(ctx, name)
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
func (a *authenticator) storedMechanisms(ctx context.Context, name string) (mechanisms []string, _ error) {
	cluster, err := a.own.kafka.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	req := &kmsg.DescribeUserSCRAMCredentialsRequest{Users: []kmsg.DescribeUserSCRAMCredentialsRequestUser{{Name: name}}}
	resp, err := a.own.kafka.RoundTrip(ctx, cluster.Controller, req)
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
