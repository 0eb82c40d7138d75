package mq

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A call sends its copies before it saves their marks, so two calls would both send the same letters. A queue skips the
// second copy, but a consumer group cannot. So the calls for one name take turns, by a claim that the coordinator of
// the marks keeps in its memory. The claim of a call that has crashed expires (queueadmin.ClaimDuration).

// claimPoll is how often a call asks for a claim that another call holds.
const claimPoll = 200 * time.Millisecond

var errClaimLost = errors.New("the call has stalled for so long that another one has taken the dead letters over")

// letterClaim is a call's turn to resend the dead letters of a name. A nil one does nothing.
type letterClaim struct {
	q           *Queue
	letterTopic string
	holder      string
	askedAt     time.Time
}

// mayHaveOpenLetters reports whether the marks of some partition leave an offset below its end open.
func mayHaveOpenLetters(letterTopic string, ends map[int32]ListedOffset, marks map[TopicPartition]queueadmin.Position) bool {
	for index, end := range ends {
		if marks[TopicPartition{letterTopic, index}].Offset != end.Offset {
			return true
		}
	}
	return false
}

// claimAndReadMarks waits for the caller's turn, and returns the marks that the calls before it have left.
func (q *Queue) claimAndReadMarks(ctx context.Context, letterTopic string) (*letterClaim, map[TopicPartition]queueadmin.Position, error) {
	claim, err := q.claimLetters(ctx, letterTopic)
	if err != nil {
		return nil, nil, err
	}
	marks, err := q.storedMarks(ctx)
	if err != nil {
		claim.release(ctx)
		return nil, nil, err
	}
	return claim, marks, nil
}

// claimLetters waits for the caller's turn. It returns nil if the brokers deny the caller a claim.
func (q *Queue) claimLetters(ctx context.Context, letterTopic string) (*letterClaim, error) {
	if err := q.c.requireMarks(ctx, "claims on dead letters"); err != nil {
		return nil, err
	}
	c := &letterClaim{q: q, letterTopic: letterTopic, holder: rand.Text()}
	for {
		granted, err := c.ask(ctx)
		switch {
		case isDenial(err): // the call fails later, with the right that it lacks
			return nil, nil
		case err != nil:
			c.release(ctx) // only the response may be lost
			return nil, err
		case granted:
			return c, nil
		}
		if err := retry.Sleep(ctx, claimPoll); err != nil {
			return nil, err
		}
	}
}

func (c *letterClaim) ask(ctx context.Context) (granted bool, _ error) {
	c.askedAt = time.Now()
	r, err := c.send(ctx, queueadmin.Claim{Holder: c.holder})
	return !r.ClaimRefused, err
}

// renew extends the claim, once a third of it has passed.
func (c *letterClaim) renew(ctx context.Context) error {
	if c == nil || time.Since(c.askedAt) < queueadmin.ClaimDuration/3 {
		return nil
	}
	granted, err := c.ask(ctx)
	if err == nil && !granted {
		return errClaimLost
	}
	return err
}

// release ends the claim, also if ctx has ended. After a failure the claim expires.
func (c *letterClaim) release(ctx context.Context) {
	if c == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_, _ = c.send(ctx, queueadmin.Claim{Holder: c.holder, Release: true})
}

func (c *letterClaim) send(ctx context.Context, claim queueadmin.Claim) (queueadmin.Result, error) {
	name := c.q.cfg.Name
	queue := queueadmin.Queue{Name: queueadmin.Name(name), DeadLetters: c.letterTopic, Claim: &claim}
	return c.q.atCoordinator(ctx, "claiming dead letters", name+share.RedriveSuffix, queueadmin.MarkLetters, queue)
}
