package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
)

// This file serves the list of queues, the page of one queue with its messages, and a viewer's actions on a queue.

const (
	// listedMax bounds each list of messages on a queue's page, and listedBytesMax their keys and values.
	listedMax, listedBytesMax = 200, 256
	// listingWait is how long that page waits for a list.
	listingWait = time.Second
	// busyAfter is how long a delivery lasts before its queue shows an alert. It is the default duration of a lock.
	busyAfter = 30 * time.Second
)

// queueRow is a queue with its counts.
type queueRow struct {
	Name        string   `json:"name"`
	Topics      []string `json:"topics,omitempty"`
	Priorities  int      `json:"priorities"`
	DeadLetters string   `json:"deadLetters,omitempty"`
	Alerts      []string `json:"alerts,omitempty"`
	Paused      bool     `json:"paused,omitempty"`
	Receivers   int      `json:"receivers"`
	queueadmin.Counts
	// Problem says why the counts are incomplete.
	Problem string `json:"problem,omitempty"`
}

// parseDisplayName returns the name behind a displayed one, which is quoted if the name is not valid UTF-8.
func parseDisplayName(shown string) string {
	if name, err := strconv.Unquote(shown); err == nil && !utf8.ValidString(name) {
		return name
	}
	return shown
}

// queueCluster returns the Kafka client, and a queueadmin.Cluster of the brokers that have responded to the last poll.
func (be *backend) queueCluster(ctx context.Context) (*mq.Client, *queueadmin.Cluster, error) {
	client, err := be.kafka.get(ctx)
	if err != nil {
		return nil, nil, err
	}
	s, err := be.awaitSample(ctx)
	if err != nil {
		return nil, nil, err
	}
	cluster := &queueadmin.Cluster{Send: client.RoundTrip}
	for _, b := range s.responsiveBrokers() {
		cluster.Brokers = append(cluster.Brokers, b.ID)
	}
	return client, cluster, nil
}

func rowOf(info *queueadmin.Info) *queueRow {
	row := &queueRow{Name: displayName(info.Name), DeadLetters: info.DeadLetters, Paused: info.Paused, Receivers: info.Receivers, Counts: info.Counts}
	row.Alerts = alertsOf(info)
	row.Topics, row.Priorities = info.Bases()
	if info.Error != nil {
		row.Problem = info.Error.Error()
	}
	return row
}

// alertsOf returns a short label for each thing that is wrong with a queue's messages.
func alertsOf(info *queueadmin.Info) (alerts []string) {
	if info.Dropped > 0 {
		alerts = append(alerts, fmt.Sprintf("%d dropped", info.Dropped))
	}
	if info.Dead > 0 {
		alerts = append(alerts, "dead letters")
	}

	if info.Receivers == 0 && info.Ready+info.Retrying+info.Blocked > 0 {
		alerts = append(alerts, "no receiver")
	}
	if held := time.Duration(info.LockMillis) * time.Millisecond; held >= busyAfter {
		alerts = append(alerts, "handler busy for "+formatDuration(held))
	}

	for _, limit := range info.Limits().Texts() {
		alerts = append(alerts, limit.Label)
	}
	return alerts
}

// explainCountError words the error of a count for a viewer.
func explainCountError(err error) error {
	if e, ok := errors.AsType[*queueadmin.Error](err); ok && mq.Error(e.Code) == mq.ErrUnsupportedVersion {
		return statusError(http.StatusNotImplemented, "these brokers cannot count or manage queues; Groups shows what they tell about them")
	}
	return err
}

type queueList struct {
	Queues  []*queueRow `json:"queues,omitempty"`
	Problem string      `json:"problem,omitempty"` // why some may be missing
}

func (be *backend) allQueues(ctx context.Context, _ url.Values) (any, error) {
	_, cluster, err := be.queueCluster(ctx)
	if err != nil {
		return nil, err
	}
	infos, err := cluster.Count(ctx)
	list := queueList{Problem: errorText(explainCountError(err))}
	for _, info := range infos {
		list.Queues = append(list.Queues, rowOf(info))
	}
	return list, nil
}

// listedRow is an mq.ListedMessage.
type listedRow struct {
	Ref        string          `json:"ref"`
	Time       jsonInt64       `json:"time"` // when it is due, began to run, or was given up; negative if it has no such time
	Deliveries int             `json:"deliveries"`
	Reason     *blob           `json:"reason"`
	Key        *blob           `json:"key"`
	Value      *blob           `json:"value"`
	State      mq.MessageState `json:"state"`
}

type messageList struct {
	Messages []listedRow `json:"messages,omitempty"`
	Problem  string      `json:"problem,omitempty"`
}

func listOf(ctx context.Context, count int64, list func(context.Context) iter.Seq2[*mq.ListedMessage, error]) (out messageList) {
	if count == 0 {
		return out
	}
	ctx, cancel := context.WithTimeout(ctx, listingWait)
	defer cancel()
	return collect(list(ctx))
}

// collect returns the first listedMax messages of a list.
func collect(list iter.Seq2[*mq.ListedMessage, error]) (out messageList) {
	for m, err := range list {
		out.Problem = errorText(err)
		if err != nil || len(out.Messages) == listedMax {
			break
		}
		var reason *blob
		if text := cmp.Or(m.Reason, m.Cause); text != "" {
			reason = newBlob([]byte(text), 4*listedBytesMax)
		}
		out.Messages = append(out.Messages, listedRow{
			m.Ref, jsonInt64(cmp.Or(m.DeliverAt, m.Timestamp).UnixMilli()), m.Deliveries, reason,
			newBlob(m.Key, listedBytesMax), newBlob(m.Value, listedBytesMax), m.State,
		})
	}
	return out
}

type queuePage struct {
	Queue    *queueRow   `json:"queue"` // nil: there is none
	At       int64       `json:"at"`    // when it was counted, in milliseconds
	Running  messageList `json:"running"`
	Retrying messageList `json:"retrying"`
	Delayed  messageList `json:"delayed"`
	Dead     messageList `json:"dead"`
}

// openQueue counts a queue, and opens it unless it has no topic. The row is nil if there is no such queue.
func (be *backend) openQueue(ctx context.Context, shown string) (*queueRow, *mq.Queue, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	client, cluster, err := be.queueCluster(ctx)
	if err != nil || shown == "" {
		return nil, nil, err
	}

	infos, err := cluster.Count(ctx, queueadmin.Queue{Name: queueadmin.Name(parseDisplayName(shown))})
	if err != nil || (infos[0].Error == nil && !infos[0].Exists) {
		return nil, nil, explainCountError(err)
	}
	row := rowOf(infos[0])
	if len(row.Topics) == 0 {
		return row, nil, nil
	}
	q, err := client.NewQueue(mq.QueueConfig{Name: infos[0].Name, Topic: row.Topics[0], Priorities: row.Priorities, DeadLetters: row.DeadLetters})
	return row, q, err
}

func (be *backend) oneQueue(ctx context.Context, query url.Values) (any, error) {
	row, q, err := be.openQueue(ctx, query.Get("name"))
	page := queuePage{Queue: row, At: time.Now().UnixMilli()}
	if q != nil {
		defer q.Close()
		var listing sync.WaitGroup
		listing.Go(func() { page.Running = listOf(ctx, row.Locked, q.Running) })
		listing.Go(func() { page.Retrying = listOf(ctx, row.Retrying, q.Retrying) })
		listing.Go(func() { page.Delayed = listOf(ctx, row.Delayed, q.Delayed) })
		listing.Go(func() { page.Dead = listOf(ctx, row.Dead, q.DeadLetters) })
		listing.Wait()
	}
	return page, err
}

// queueOutcome is the response to an action on a queue.
type queueOutcome struct {
	Count int64    `json:"count"`
	Kept  []string `json:"kept,omitempty"`
}

// queueAction is a viewer's request for an action on a queue.
type queueAction struct {
	Queue, Action, ID string
	Refs              []string
}

// requireQueue is openQueue that returns an error unless it has opened the queue.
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
	if in.Action == "redrive" {
		if len(row.Topics) > 1 {
			return statusError(http.StatusConflict, "%s reads both %s and %s, and a redrive sends letters back to one topic", row.Name, row.Topics[0], row.Topics[1])
		}
		if err := be.beginRedrive(); err != nil {
			return err
		}
		defer be.endRedrive()
	}

	out, err := applyQueueAction(ctx, q, in)
	be.settingsChanged.Add(1) // a pause is a setting
	if err != nil && out.Count > 0 {
		return statusError(http.StatusBadGateway, "after %d messages: %s", out.Count, errorText(err))
	} else if err == nil {
		replyJSON(w, out)
	}
	return err
}

func applyQueueAction(ctx context.Context, q *mq.Queue, in queueAction) (out queueOutcome, err error) {
	n := 0
	switch in.Action {
	case "pause":
		err = q.Pause(ctx)
	case "resume":
		err = q.Resume(ctx)
	case "purge":
		out.Count, err = q.Purge(ctx)
	case "delete":
		out.Kept, err = q.Delete(ctx)
	case "retry":
		n, err = q.RetryNow(ctx, in.Refs...)
	case "retryAll":
		n, err = q.RetryAllNow(ctx)
	case "cancel":
		n, err = q.CancelDelayed(ctx, in.Refs...)
	case "cancelListed":
		n, err = q.CancelListed(ctx, in.Refs...)
	case "cancelID":
		n, err = q.Cancel(ctx, in.ID)
	case "redrive":
		n, err = q.RedriveLetters(ctx, in.Refs...)
	case "drop":
		n, err = q.DropLetters(ctx, in.Refs...)
	default:
		err = badRequest("there is no action %.40q", in.Action)
	}
	out.Count += int64(n)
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
	if err := errors.Join(badPriorities, badDeliveries); err != nil {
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
	switch info, err := client.DescribeGroup(ctx, in.Name); {
	case err != nil:
		return err
	case info.State != "Dead":
		return statusError(http.StatusConflict, "a queue or a group named %q exists", in.Name)
	}
	if err := q.Declare(ctx); err != nil {
		return err
	}
	replyJSON(w, struct{}{})
	return nil
}
