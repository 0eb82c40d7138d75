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

// route chooses the broker for a request, of which so many attempts have failed.
type route func(ctx context.Context, failures int) (int32, error)

func toBroker(id int32) route {
	return func(context.Context, int) (int32, error) { return id, nil }
}

// toAny takes the brokers in turn.
func (c *call) toAny(ctx context.Context, failures int) (_ int32, err error) {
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

func (c *call) toController(ctx context.Context, failures int) (int32, error) {
	_, err := c.toAny(ctx, failures)
	return c.cluster.Controller, err
}

// changes are the requests that are not sent again after their answer was lost.
var changes = []kmsg.Key{kmsg.CreateTopics, kmsg.CreatePartitions, kmsg.IncrementalAlterConfigs, kmsg.OffsetDelete, kmsg.AlterPartitionAssignments}

// notNow are the codes after which nothing was done and another attempt may succeed.
var notNow = []mq.Error{mq.ErrNotController, mq.ErrNotCoordinator, mq.ErrCoordinatorNotAvailable, mq.ErrCoordinatorLoadInProgress, mq.ErrBrokerNotAvailable}

const retryPause = 50 * time.Millisecond

// ask sends a request and gives the answer to read, which returns its refusal. It tries again, for one step's time, while that is safe and may help.
func ask[R kmsg.Response](c *call, to route, req kmsg.Request, read func(R) error) error {
	ctx := c.step()
	for failures := 0; ; failures++ {
		var resp kmsg.Response
		broker, err := to(ctx, failures)
		if err == nil {
			resp, err = c.client.RoundTrip(ctx, broker, req)
		}
		if err == nil {
			err = read(resp.(R))
		}
		again := resp == nil && !errors.Is(err, mq.ErrVersion) && !errors.Is(err, mq.ErrProtocol)
		if code, refused := errors.AsType[mq.Error](err); refused {
			again = slices.Contains(notNow, code)
		}
		if !again || errors.Is(err, mq.ErrUnknownOutcome) && slices.Contains(changes, kmsg.Key(req.Key())) || retry.Sleep(ctx, retryPause) != nil {
			return err
		}
	}
}

// settleTime is how long a change may take to reach all brokers before a command ends without that.
const settleTime = 2 * time.Second

// settle waits until every broker's answer to a request shows a change. Scripts count on it that their next command sees the change: a JVM
// starts more slowly than news travel, and this program does not.
func settle[R kmsg.Response](c *call, req kmsg.Request, shows func(R) bool) {
	ctx, cancel := context.WithTimeout(c.ctx, settleTime)
	defer cancel()
	if _, err := c.toAny(ctx, 0); err != nil {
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

// letSpread takes the place of settle for passwords, permissions and quotas: no broker shows a new password, nor permissions to a user who has just lost them.
func (c *call) letSpread() { _ = retry.Sleep(c.ctx, 200*time.Millisecond) }

// refusal returns the error of a code and the broker's words about it; nil for 0.
func refusal(subject string, code int16, message *string) error {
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
