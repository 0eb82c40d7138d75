package checkback

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// Sender sends messages that depend on a database transaction.
type Sender struct {
	// Messages is the queue to receive from.
	Messages *mq.Queue

	checks     *mq.Queue
	checkAfter time.Duration
}

// NewSender returns a sender to the job queue of a name. checkAfter should be longer than a transaction takes.
func NewSender(client *mq.Client, name string, checkAfter time.Duration) (*Sender, error) {
	cfg := mq.JobQueue(name)
	cfg.DuplicateWindow = 48 * time.Hour // longer than the retries of a check
	messages, err := client.NewQueue(cfg)
	if err != nil {
		return nil, err
	}
	checks, err := client.NewQueue(mq.JobQueue(name + ".checks"))
	if err != nil {
		return nil, err
	}
	return &Sender{Messages: messages, checks: checks, checkAfter: checkAfter}, nil
}

// Send calls commit, and publishes value if that transaction commits. id is unique, and commit must store it with the
// transaction's other writes:
//
//	INSERT INTO outcomes (id, committed) VALUES ($1, true)  -- id is the primary key
//
// The transaction may have committed even if commit returns an error, so Send then leaves the decision to the check.
func (s *Sender) Send(ctx context.Context, id string, value []byte, commit func() error) error {
	if err := s.checks.Send(ctx, &mq.Message{ID: id, Value: value, Delay: s.checkAfter}); err != nil {
		return err
	}
	if err := commit(); err != nil {
		return err
	}

	if s.publish(ctx, id, value) == nil { // otherwise the check publishes the message
		_, _ = s.checks.Cancel(ctx, id) // this only saves the database a query, so it may fail
	}
	return nil
}

// RunChecks handles the checks that come due, until ctx ends or the client shuts down. decide reports whether a
// transaction has committed, and must prevent an uncommitted transaction from committing later:
//
//	INSERT INTO outcomes (id, committed) VALUES ($1, false) ON CONFLICT DO NOTHING;
//	SELECT committed FROM outcomes WHERE id = $1
func (s *Sender) RunChecks(ctx context.Context, decide func(ctx context.Context, id string) (committed bool, _ error)) error {
	return s.checks.Receive(ctx, func(ctx context.Context, check *mq.Message) error {
		committed, err := decide(ctx, check.ID)
		if err != nil || !committed {
			return err
		}
		return s.publish(ctx, check.ID, check.Value)
	})
}

func (s *Sender) publish(ctx context.Context, id string, value []byte) error {
	return s.Messages.Send(ctx, &mq.Message{ID: id, Value: value})
}
