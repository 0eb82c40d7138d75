package kafkacli

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// This file sends raw Kafka requests for the commands: it chooses the broker, retries, and waits until all brokers show
// a change.

// route chooses the broker for a request that has failed the given number of times.
type route func(ctx context.Context, failures int) (int32, error)

func toBroker(id int32) route {
	return func(context.Context, int) (int32, error) { return id, nil }
}

// toAnyBroker is the route that tries the brokers in turn. It also loads c.cluster, on the first call and after a
// failure.
func (c *call) toAnyBroker(ctx context.Context, failures int) (_ int32, err error) {
	if failures > 0 || len(c.cluster.Brokers) == 0 {
		if c.cluster, err = c.client.Cluster(ctx); err != nil {
			return 0, err
		}
	}
	if len(c.cluster.Brokers) == 0 {
		return 0, mq.ErrBrokerNotAvailable
	}
	return c.cluster.Brokers[failures%len(c.cluster.Brokers)].ID, nil
}

// loadCluster fills c.cluster with the brokers and the controller, unless an earlier request has done so.
func (c *call) loadCluster(ctx context.Context) error {
	_, err := c.toAnyBroker(ctx, 0)
	return err
}

func (c *call) toController(ctx context.Context, failures int) (int32, error) {
	_, err := c.toAnyBroker(ctx, failures) // only to load c.cluster
	return c.cluster.Controller, err
}

// toLeader is the route to a partition's leader.
func (c *call) toLeader(tp mq.TopicPartition) route {
	return func(ctx context.Context, _ int) (int32, error) {
		info, err := c.client.DescribeTopic(ctx, tp.Topic)
		switch {
		case err != nil:
			return 0, err
		case int(tp.Partition) >= len(info.Partitions):
			return 0, responseError(partitionText(tp), mq.ErrUnknownTopicOrPartition.Code(), nil)
		case info.Partitions[tp.Partition].Leader < 0:
			return 0, responseError(partitionText(tp), mq.ErrLeaderNotAvailable.Code(), nil)
		}
		return info.Partitions[tp.Partition].Leader, nil
	}
}

// coordinator finds the coordinator of a group or of a transactional id.
type coordinator struct {
	c            *call
	key          string
	kind         int8                          // FindCoordinator's type: 0 for a group, 1 for a transactional id
	lastResponse *kmsg.FindCoordinatorResponse // by the last call of route
}

func groupCoordinator(c *call, group string) *coordinator { return &coordinator{c: c, key: group} }

func transactionCoordinator(c *call, id string) *coordinator {
	return &coordinator{c: c, key: id, kind: 1}
}

func (o *coordinator) route(ctx context.Context, failures int) (int32, error) {
	broker, err := o.c.toAnyBroker(ctx, failures)
	if err != nil {
		return 0, err
	}
	resp, err := o.c.client.RoundTrip(ctx, broker, &kmsg.FindCoordinatorRequest{Version: 3, CoordinatorKey: o.key, CoordinatorType: o.kind})
	if err != nil {
		return 0, err
	}
	o.lastResponse = resp.(*kmsg.FindCoordinatorResponse)
	return o.lastResponse.NodeID, responseError(o.key, o.lastResponse.ErrorCode, o.lastResponse.ErrorMessage)
}

// nonIdempotent are the requests that are not retried after their response was lost.
var nonIdempotent = []kmsg.Key{kmsg.CreateTopics, kmsg.CreatePartitions, kmsg.IncrementalAlterConfigs, kmsg.OffsetDelete, kmsg.AlterPartitionAssignments}

// retriableCodes are the error codes that mean that the broker did nothing and that a retry may succeed.
var retriableCodes = []mq.Error{
	mq.ErrNotController, mq.ErrNotCoordinator, mq.ErrCoordinatorNotAvailable, mq.ErrCoordinatorLoadInProgress, mq.ErrBrokerNotAvailable,
	mq.ErrConcurrentTransactions,
}

const retryPause = 50 * time.Millisecond

// request sends a request and passes the response to read, which returns the error that the response reports. It
// retries until the command's timeout, as long as that is safe and may help.
func request[R kmsg.Response](c *call, to route, req kmsg.Request, read func(R) error) error {
	ctx := c.stepContext()
	attempt := func(failures int) (responded bool, _ error) {
		broker, err := to(ctx, failures)
		if err != nil {
			return false, err
		}
		resp, err := c.client.RoundTrip(ctx, broker, req)
		if err != nil {
			return resp != nil, err
		}
		return true, read(resp.(R))
	}

	for failures := 0; ; failures++ {
		responded, err := attempt(failures)
		if err == nil {
			return nil
		}
		if !mayRetry(req, responded, err) || retry.Sleep(ctx, retryPause) != nil {
			return err
		}
	}
}

// mayRetry reports whether it is safe and may help to send req again after err.
func mayRetry(req kmsg.Request, responded bool, err error) bool {
	if errors.Is(err, mq.ErrUnknownOutcome) && slices.Contains(nonIdempotent, kmsg.Key(req.Key())) {
		return false
	}
	if code, refused := errors.AsType[mq.Error](err); refused {
		return slices.Contains(retriableCodes, code)
	}
	return !responded && !errors.Is(err, mq.ErrVersion) && !errors.Is(err, mq.ErrProtocol)
}

// propagationTimeout is how long a command waits for a change to reach all brokers.
const propagationTimeout = 2 * time.Second

// awaitOnAllBrokers waits until every broker's response to req shows a change. Users' scripts rely on their next
// command seeing the change: a JVM takes longer to start than metadata takes to propagate, but this program does not.
func awaitOnAllBrokers[R kmsg.Response](c *call, req kmsg.Request, shows func(R) bool) {
	ctx, cancel := context.WithTimeout(c.ctx, propagationTimeout)
	defer cancel()
	if err := c.loadCluster(ctx); err != nil {
		return
	}
	for _, b := range c.cluster.Brokers {
		for {
			resp, err := c.client.RoundTrip(ctx, b.ID, req)
			if err != nil || shows(resp.(R)) || retry.Sleep(ctx, retryPause/5) != nil {
				break
			}
		}
	}
}

// awaitPropagation pauses after a change of passwords, ACLs and quotas, which cannot be polled: no broker shows a new
// password, or shows ACLs to a user who has just lost access.
func (c *call) awaitPropagation() { _ = retry.Sleep(c.ctx, 200*time.Millisecond) }

// responseError returns the error for a response's code and message, or nil if the code is 0.
func responseError(subject string, code int16, message *string) error {
	if code == 0 {
		return nil
	}
	return &mq.OpError{Op: "request for", Subject: subject, Detail: orElse(message, ""), Err: mq.Error(code)}
}

func orElse(s *string, otherwise string) string {
	if s == nil {
		return otherwise
	}
	return *s
}
