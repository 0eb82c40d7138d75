//go:build integration

package queue_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

func TestApacheHasNoRepeat(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		for _, retryTopics := range []bool{false, true} {
			_, q := d.open(mq.JobQueue("reports"), retryTopics)
			err := q.Send(d.Context(), &mq.Message{ID: "s", Value: []byte("v"), Repeat: &mq.Schedule{Every: time.Minute}})
			require.ErrorIs(d, err, errors.ErrUnsupported)
			require.ErrorContains(d, err, "Message.Repeat")
		}
	})
}

func TestApacheHasNoReplace(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		for _, retryTopics := range []bool{false, true} {
			_, q := d.open(mq.JobQueue("timers"), retryTopics)
			err := q.Send(d.Context(), &mq.Message{ID: "a", Replace: true, Delay: time.Second})
			require.ErrorIs(d, err, errors.ErrUnsupported)
			require.ErrorContains(d, err, "Message.Replace")
		}
	})
}

func TestTurnsAreUnsupportedOnApacheKafka(t *testing.T) {
	withDisguisedBroker(t, func(d *disguised) {
		for _, cfg := range []mq.QueueConfig{{TurnsByKey: true}, {KeyConcurrency: 1}, {KeyInterval: time.Second}, {}} {
			cfg.Name = "mail"
			_, q := d.open(cfg, true)
			d.send(q, &mq.Message{ID: "1", Key: []byte("a"), Value: []byte("1")})
			err := q.Receive(d.Context(), func(context.Context, *mq.Message) error { return mq.PostponeKey(time.Second) })
			require.ErrorIs(d, err, errors.ErrUnsupported)
			hasLimits := cfg.TurnsByKey || cfg.KeyConcurrency > 0 || cfg.KeyInterval > 0
			require.Equal(d, hasLimits, strings.Contains(err.Error(), "TurnsByKey"))
			if hasLimits {
				require.ErrorIs(d, q.Declare(d.Context()), errors.ErrUnsupported)
			}
		}
	})
}
