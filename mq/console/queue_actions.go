package console

import (
	"cmp"
	"context"
	"errors"
	"net/http"

	"github.com/vivarium-go/vivarium/mq"
)

// This file has the HTTP handlers with which a viewer declares a queue, or acts on a queue and its messages. A redrive
// sends dead letters back to the queue's topic.

// queueOutcome is the response to an action on a queue.
type queueOutcome struct {
	Count int64    `json:"count"`          // of the messages affected
	Kept  []string `json:"kept,omitempty"` // what Queue.Delete has left in place
}

// queueAction is a viewer's request for an action on a queue.
type queueAction struct {
	Queue, Action, ID, Key string
	Hex                    bool     // ID or Key is in hex digits
	Refs                   []string // the selected messages, by mq.ListedMessage.Ref
	TopicIDs               string   // of the list that Refs are from; see backend.topicIDs
}

// requireQueue opens the queue with the display name shown, or returns an HTTP error. It returns the queue's counts,
// and a Queue that the caller must close.
func (be *backend) requireQueue(ctx context.Context, shown string) (*queueRow, *mq.Queue, error) {
	row, q, err := be.openQueue(ctx, shown)
	switch {
	case err != nil:
		return nil, nil, err
	case row == nil:
		return nil, nil, statusError(http.StatusNotFound, "there is no queue %q", shown)
	case q == nil:
		return nil, nil, statusError(http.StatusConflict, "the queue's topic is not known: %s", cmp.Or(row.Problem, "it has read nothing yet"))
	}
	return row, q, nil
}

func (be *backend) serveQueue(w http.ResponseWriter, r *http.Request) error {
	var in queueAction
	if _, err := be.beginWrite(w, r, &in); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(be.ctx, actionTimeout) // it goes on if the viewer leaves
	defer cancel()
	row, q, err := be.requireQueue(ctx, in.Queue)
	if err != nil {
		return err
	}
	defer q.Close()
	if in.TopicIDs != "" && in.TopicIDs != be.topicIDs(ctx, row) {
		return statusError(http.StatusConflict, "nothing was done, because the topics of %s may have been created anew since this list was read: update it, and choose again", row.Name)
	}
	if in.Action == "redrive" || in.Action == "redriveAll" {
		if len(row.Topics) > 1 {
			return statusError(http.StatusConflict, "%s reads both %s and %s, and a redrive sends dead letters back to one topic", row.Name, row.Topics[0], row.Topics[1])
		}
		if err := be.beginRedrive(in.Queue); err != nil {
			return err
		}
		defer be.endRedrive(in.Queue)
	}

	out, err := applyQueueAction(ctx, q, in)
	be.settingChanges.Add(1) // for queueLists.Writes, and because a pause is one of the cached settings
	if err != nil && out.Count > 0 {
		return statusError(http.StatusBadGateway, "after %d messages: %s", out.Count, errorText(err))
	}
	if err != nil {
		return err
	}
	replyJSON(w, out)
	return nil
}

func applyQueueAction(ctx context.Context, q *mq.Queue, in queueAction) (out queueOutcome, err error) {
	id, badID := parseSought(in.ID, in.Hex)
	key, badKey := parseSought(in.Key, in.Hex)
	if err := cmp.Or(badID, badKey); err != nil {
		return out, err
	}

	count := 0
	switch in.Action {
	case "pause":
		err = q.Pause(ctx)
	case "resume":
		err = q.Resume(ctx)
	case "purge":
		out.Count, err = q.Purge(ctx)
		return out, err
	case "delete":
		out.Kept, err = q.Delete(ctx)
		if errors.Is(err, mq.ErrNonEmptyGroup) {
			err = statusError(http.StatusConflict, "the queue has receivers: stop them first")
		}
	case "retry":
		count, err = q.RetryNow(ctx, in.Refs...)
	case "retryAll":
		count, err = q.RetryAllNow(ctx)
	case "cancel":
		count, err = q.CancelDelayed(ctx, in.Refs...)
	case "cancelListed":
		count, err = q.CancelListed(ctx, in.Refs...)
	case "cancelID":
		count, err = q.Cancel(ctx, id)
	case "cancelKey":
		count, err = q.CancelKey(ctx, key)
	case "redrive":
		count, err = q.RedriveLetters(ctx, in.Refs...)
	case "redriveAll":
		count, err = q.Redrive(ctx)
	case "drop":
		count, err = q.DropLetters(ctx, in.Refs...)
	default:
		err = badRequest("there is no action %.40q", in.Action)
	}
	out.Count = int64(count)
	return out, err
}

// serveDeclare declares a new queue. It refuses an existing one, whose declaration has more fields than the form.
func (be *backend) serveDeclare(w http.ResponseWriter, r *http.Request) error {
	var in struct {
		Name, Topic, DeadLetters, Priorities, DeliveriesMax string
		Subjects                                            []string
		OrderByKey                                          bool
	}

	client, err := be.beginWrite(w, r, &in)
	if err != nil {
		return err
	}

	priorities, badPriorities := parseCount("number of priorities", in.Priorities)
	deliveries, badDeliveries := parseCount("number of deliveries", in.DeliveriesMax)
	if err := errors.Join(badPriorities, badDeliveries, checkNewName(in.Name), checkNewName(in.Topic), checkNewName(in.DeadLetters)); err != nil {
		return err
	}

	q, err := client.NewQueue(mq.QueueConfig{
		Name: in.Name, Topic: in.Topic, DeadLetters: in.DeadLetters, Priorities: priorities, DeliveriesMax: deliveries,
		Filter: mq.Filter{Subjects: in.Subjects}, OrderByKey: in.OrderByKey,
	})
	if err != nil {
		return badRequest("%v", err)
	}
	defer q.Close()
	ctx, cancel := context.WithTimeout(be.ctx, writeTimeout)
	defer cancel()
	info, err := client.DescribeGroup(ctx, in.Name)
	if err != nil {
		return err
	}
	if info.State != "Dead" { // the state of a group that does not exist
		return statusError(http.StatusConflict, "a queue or a group named %q exists", in.Name)
	}
	if err := q.Declare(ctx); err != nil {
		return err
	}
	replyJSON(w, struct{}{})
	return nil
}
