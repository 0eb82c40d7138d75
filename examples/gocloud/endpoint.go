package gocloud

import (
	"context"
	"errors"
	"sync/atomic"

	"gocloud.dev/gcerrors"

	"github.com/vivarium-go/vivarium/mq"
)

// endpoint has what the drivers of topics and subscriptions share. The interfaces of package driver dictate its uses
// of the type any.
type endpoint struct {
	client *mq.Client
	queue  *mq.Queue
	// mustCheckTopic is set by create=false, until the topic has been seen.
	mustCheckTopic atomic.Bool
}

// checkTopic returns an error if the topic is missing and the queue must not create it.
func (e *endpoint) checkTopic(ctx context.Context) error {
	if !e.mustCheckTopic.Load() {
		return nil
	}
	_, err := e.client.DescribeTopic(ctx, e.queue.Config().Topic)
	e.mustCheckTopic.Store(err != nil)
	return err
}

// IsRetryable returns false, since the queue has already retried what can be retried.
func (*endpoint) IsRetryable(error) bool { return false }

func (e *endpoint) As(target any) bool { return convertTo(e.queue)(target) }

func (*endpoint) ErrorAs(err error, target any) bool { return errors.As(err, target) }

func (*endpoint) ErrorCode(err error) gcerrors.ErrorCode {
	switch {
	case errors.Is(err, mq.ErrUnknownTopicOrPartition):
		return gcerrors.NotFound
	case errors.Is(err, mq.ErrTopicAuthorizationFailed), errors.Is(err, mq.ErrGroupAuthorizationFailed):
		return gcerrors.PermissionDenied
	case errors.Is(err, mq.ErrMessageTooLarge), errors.Is(err, mq.ErrInvalidRecord):
		return gcerrors.InvalidArgument
	case errors.Is(err, mq.ErrClosed):
		return gcerrors.FailedPrecondition
	case errors.Is(err, errors.ErrUnsupported):
		return gcerrors.Unimplemented
	}
	return gcerrors.Unknown
}

// convertTo returns the function by which Go CDK's As reaches a value.
func convertTo[T any](value T) func(target any) bool {
	return func(target any) bool {
		pointer, ok := target.(*T)
		if ok {
			*pointer = value
		}
		return ok
	}
}
