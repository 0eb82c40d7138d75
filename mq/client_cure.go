package mq

import (
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
)

// When the client logs that it waits or keeps retrying, the line has an attribute "cure": advice on what the operator
// can do. This file chooses that advice.

const cureOfOpenTransaction = "end the open transaction, or wait for its TransactionTimeout"

// By default Apache Kafka stores the state of share groups on three brokers. With fewer, a group silently never starts.
var errFewBrokers = errors.New("the cluster has fewer than three brokers")

const cureOfFewBrokers = "check that the brokers set share.coordinator.state.topic.replication.factor=1 " +
	"and share.coordinator.state.topic.min.isr=1, which a cluster that small needs; if they do, the group may still be starting"

// warnWhileWaiting logs the warning what if a wait takes long. The caller calls stop when the wait is over.
func (c *Client) warnWhileWaiting(what, subject, cure string) (stop func()) {
	return retry.WhileWaiting(func(waited time.Duration) {
		c.cfg.Logger.Warn(what, "subject", subject, "for", waited, "cure", cure)
	})
}

// warnWhileClosing logs a Close that takes long, until stop is called.
func (c *Client) warnWhileClosing(subject string) (stop func()) {
	return c.warnWhileWaiting("Close waits for a callback, a handler or a broker", subject, "let callbacks and handlers return when their context ends")
}

// cure says what a person can do about an error that the client keeps retrying.
func (cfg *ClientConfig) cure(err error) string {
	if errors.Is(err, errFewBrokers) {
		return cureOfFewBrokers
	}
	if code, ok := errors.AsType[Error](err); ok {
		return cureOfCode(code)
	}

	const reach = "check that the brokers run, and that this machine reaches their addresses"
	if cfg.protocolHint(err) == "" { // the broker has neither hung up nor sent garbage
		return reach
	}

	// A listener with another security protocol just hangs up.
	hint := "the listener may need TLS (secret-file=FILE or tls=true in the address, or ClientConfig.TLS)"
	if cfg.TLS != nil {
		hint = "the listener may have no TLS, or need a certificate (cert=FILE in the address)"
	}
	if cfg.SASL == nil {
		hint += " or a login (user:password@ in the address, or ClientConfig.SASL)"
	}
	return hint + "; otherwise " + reach
}

func cureOfCode(code Error) string {
	switch code {
	case ErrUnknownTopicOrPartition, ErrUnknownTopicID:
		return "create the topic or the partition, or correct its name or number"
	case ErrNotEnoughReplicas, ErrNotEnoughReplicasAfterAppend:
		return "start the brokers that are down, or lower the topic's min.insync.replicas"
	case ErrKafkaStorageError:
		return "check the free space and the health of the broker's disk"
	case ErrUnstableOffsetCommit, ErrConcurrentTransactions:
		return cureOfOpenTransaction
	case ErrRebalanceInProgress:
		return "look for a member of the group that is stuck in its handler, or keeps restarting"
	case ErrUnreleasedInstanceID:
		return "stop the other consumer with this InstanceID, or give each its own"
	case ErrReassignmentInProgress:
		return "wait while replicas are copied; a copy needs its leader and its new broker to run"
	case ErrTopicAuthorizationFailed, ErrGroupAuthorizationFailed:
		return "grant this client's user the permission with an ACL"
	default:
		return "start the brokers that are down; if all run, their log or Health has the reason"
	}
}
