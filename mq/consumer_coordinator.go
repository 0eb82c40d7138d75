package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// groupClient finds a group's coordinator, or that of a TransactionalID, and sends requests to it.
type groupClient struct {
	c            *Client
	group        string
	transactions bool // group is a TransactionalID
	class        transport.Class
	// forgetful: the coordinator lets offsets expire though members subscribe to the topic.
	forgetful atomic.Bool
	mu        struct {
		sync.Mutex
		known  bool
		broker int32
		addr   string
	}
}

// find returns the coordinator's address, asking the cluster if it is not known. One attempt.
func (k *groupClient) find(ctx context.Context) (string, error) {
	k.mu.Lock()
	known, addr := k.mu.known, k.mu.addr
	k.mu.Unlock()
	if known {
		return addr, nil
	}
	resp, err := k.c.cluster.RequestAny(ctx, func() kmsg.Request {
		req := kmsg.NewPtrFindCoordinatorRequest()
		req.CoordinatorKey = k.group
		if k.transactions {
			req.CoordinatorType = 1
		}
		return req
	})
	if err != nil {
		return "", err
	}
	r := resp.(*kmsg.FindCoordinatorResponse)
	if err := codeError(r.ErrorCode); err != nil {
		return "", nameCoordinatorLimit(err, k.group, k.transactions)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.known, k.mu.broker, k.mu.addr = true, r.NodeID, transport.Addr(r.Host, r.Port)
	return k.mu.addr, nil
}

// forget makes the next request ask again.
func (k *groupClient) forget() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.known = false
}

// once sends req to the coordinator in one attempt. Wait is how long the coordinator is asked to hold the answer back. After a failure the coordinator is looked for anew.
func (k *groupClient) once(ctx context.Context, wait time.Duration, req kmsg.Request, check func(kmsg.Response) error) error {
	addr, err := k.find(ctx)
	if err != nil {
		return transport.NotSent(err)
	}
	resp, err := k.c.pool.Request(ctx, addr, k.class, req, wait)
	if err == nil {
		err = nameCoordinatorLimit(check(resp), k.group, k.transactions)
	}
	if err != nil && lostCoordinator(err) {
		k.forget()
	}
	return err
}

// do sends req until the coordinator has answered with something that is not temporary, or ctx ends. What the coordinator answers may be called temporary and
// stay so for ever; see patience.
func (k *groupClient) do(ctx context.Context, req kmsg.Request, check func(kmsg.Response) error) error {
	lost, err := k.try(ctx, ctx, req, check)
	if err != nil && lost && ctx.Err() != nil {
		err = unknownOutcome(err)
	}
	return err
}

// try is do whose error does not tell whether the request may have taken effect; lost says that one was sent whose answer never came. Attempt is the context of a single
// attempt.
func (k *groupClient) try(ctx, attempt context.Context, req kmsg.Request, check func(kmsg.Response) error) (lost bool, err error) {
	var last Error
	var since time.Time
	err = k.c.retry(ctx, func() error {
		err := k.once(attempt, 0, req, check)
		code, answered := errors.AsType[Error](err)
		lost = err != nil && (lost || !answered && transport.WasSent(err))
		if code != last {
			last, since = code, time.Now()
		}
		if limit := k.c.patience(code); limit > 0 && time.Since(since) >= limit {
			return final(err)
		}
		return err
	})
	return lost, err
}

// patience is for how long a coordinator's answer is worth another attempt, though the protocol calls it retriable: a topic may have been deleted for good, and
// a transaction may stay open for as long as its producer likes. 0: as long as the caller has.
func (c *Client) patience(code Error) time.Duration {
	switch code {
	case ErrUnknownTopicOrPartition, ErrUnknownTopicID:
		return newTopicTime
	case ErrUnstableOffsetCommit:
		return c.cfg.RequestTimeout
	}
	return 0
}

// commitError returns what an answer to a commit complains of. A partition that is not there comes last, since it keeps no other from being committed.
func commitError(resp *kmsg.OffsetCommitResponse) error {
	var unknown error
	for _, t := range resp.Topics {
		for _, part := range t.Partitions {
			err := codeError(part.ErrorCode)
			if err == nil {
				continue
			}
			err = fmt.Errorf("%s: %w", TopicPartition{t.Topic, part.Partition}, err)
			if !errors.Is(err, ErrUnknownTopicOrPartition) {
				return err
			}
			unknown = cmp.Or(unknown, err)
		}
	}
	return unknown
}

// lostCoordinator reports whether another broker may be the coordinator by now.
func lostCoordinator(err error) bool {
	code, answered := errors.AsType[Error](err)
	if !answered {
		return true
	}
	return code == ErrNotCoordinator || code == ErrCoordinatorNotAvailable || code == ErrBrokerNotAvailable
}

// nameCoordinatorLimit adds to a coordinator's refusal the limit that it stands for: these responses have no field for a message.
func nameCoordinatorLimit(err error, id string, transactional bool) error {
	switch {
	case transactional && errors.Is(err, ErrPolicyViolation):
		return fmt.Errorf("%w: the coordinator has all the ids that max.transactional.ids allows", err)
	case errors.Is(err, ErrPolicyViolation):
		return fmt.Errorf("%w: the coordinator has all the groups that max.groups allows", err)
	case len(id) > coordinatedIDMax && (errors.Is(err, ErrInvalidGroupID) || errors.Is(err, ErrInvalidRequest)):
		return fmt.Errorf("%w: the id has %d bytes, and vivarium's brokers take %d at most", err, len(id), coordinatedIDMax)
	}
	return err
}

// coordinatedIDMax is what this package's brokers take of a group id or a transactional id, in bytes. Apache's take more, so the client tries.
const coordinatedIDMax = 1024
