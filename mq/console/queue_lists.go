package console

import (
	"cmp"
	"context"
	"iter"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
)

// This file reads the lists of messages on a queue's page.

const (
	// listedMax bounds each list of messages on a queue's page, and listedBytesMax their keys and values.
	listedMax, listedBytesMax = 200, 256
	// waitingBytesMax bounds the payloads that one refresh reads for the list of waiting messages.
	waitingBytesMax = 8 << 20
	// listingWait is how long the page's counts wait for its lists. The lists may take up to listingTimeout.
	listingWait, listingTimeout = time.Second, 30 * time.Second
)

// listedRow is an mq.ListedMessage.
type listedRow struct {
	Ref        string          `json:"ref"`
	Time       jsonInt64       `json:"time"`   // when it is due, began to run, or was given up; negative if it has no such time
	Stored     jsonInt64       `json:"stored"` // its timestamp, which tells it from another message with the same Ref
	Deliveries int             `json:"deliveries"`
	Reason     *blob           `json:"reason"`
	ID         *blob           `json:"id"`
	Subject    *blob           `json:"subject"`
	Key        *blob           `json:"key"`
	Value      *blob           `json:"value"`
	State      mq.MessageState `json:"state"`
	Repeat     string          `json:"repeat,omitempty"`

	place string // see placeOf
}

type messageList struct {
	Messages []listedRow `json:"messages,omitempty"`
	Problem  string      `json:"problem,omitempty"`
	Full     bool        `json:"full,omitempty"` // it has listedMax messages, and more may follow them
	Read     bool        `json:"read,omitempty"` // the brokers were asked for it, and have responded or failed
}

type queueLists struct {
	TopicIDs string `json:"topicIDs"` // see backend.topicIDs
	// Writes is backend.settingChanges from before the last complete round. When it changes, the lists show a write.
	Writes int64 `json:"writes"`

	Waiting   messageList `json:"waiting"`
	Running   messageList `json:"running"`
	Retrying  messageList `json:"retrying"`
	Delayed   messageList `json:"delayed"`
	Schedules messageList `json:"schedules"`
	Dead      messageList `json:"dead"`
}

// messages is a list such as that of mq.Queue.Running.
type messages = iter.Seq2[*mq.ListedMessage, error]

// listPoller reads the lists for one page in the background, so that a slow list arrives late and delays no count.
type listPoller struct {
	streaming context.Context // ends when the viewer leaves
	running   *sync.WaitGroup
	round     chan struct{} // closed when the current round has read all lists; nil between rounds

	mu struct {
		sync.Mutex
		lists queueLists
	}
}

// poll starts a round of reading unless one is running, waits for it for listingWait, and returns the latest lists. It
// takes over q, and closes it.
func (p *listPoller) poll(ctx context.Context, be *backend, q *mq.Queue, row *queueRow, writes int64) queueLists {
	select {
	case <-p.round:
		p.round = nil
	default:
	}
	if p.round == nil {
		round := make(chan struct{})
		p.round = round
		p.running.Go(func() {
			defer close(round)
			defer q.Close()
			p.readAll(be, q, row)
			p.mu.Lock()
			defer p.mu.Unlock()
			p.mu.lists.Writes = writes
		})
	} else {
		_ = q.Close()
	}

	ctx, cancel := context.WithTimeout(ctx, listingWait)
	defer cancel()
	select {
	case <-p.round:
	case <-ctx.Done():
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.lists
}

func (p *listPoller) readAll(be *backend, q *mq.Queue, row *queueRow) {
	ctx, cancel := context.WithTimeout(p.streaming, listingTimeout)
	defer cancel()
	lists := &p.mu.lists
	topicIDs := be.topicIDs(ctx, row)
	p.mu.Lock()
	if lists.TopicIDs != topicIDs {
		*lists = queueLists{TopicIDs: topicIDs, Writes: lists.Writes}
	}
	p.mu.Unlock()

	var reading sync.WaitGroup
	defer reading.Wait()
	store := func(into *messageList, result messageList) {
		p.mu.Lock()
		defer p.mu.Unlock()
		*into = result
	}
	read := func(into *messageList, count int64, list messages, order rowOrder) {
		reading.Go(func() {
			var result messageList
			if count > 0 {
				result = collect(row.explained(list), order)
			}
			store(into, result)
		})
	}
	counts := row.Counts
	read(&lists.Waiting, counts.Ready+counts.Blocked, firstWaiting(ctx, q), nil)
	read(&lists.Running, counts.Locked, q.Running(ctx), nil)
	read(&lists.Retrying, counts.Retrying, queueseam.SoonestRetrying(ctx, q, listedMax).(messages), earliestFirst)
	read(&lists.Dead, counts.Dead, queueseam.NewestLetters(ctx, q, listedMax).(messages), latestFirst)

	var delayed, schedules messageList
	if counts.Delayed+counts.Schedules > 0 {
		delayed, schedules = collectDelayed(queueseam.SoonestDelayed(ctx, q, listedMax).(messages))
	}
	store(&lists.Delayed, delayed)
	store(&lists.Schedules, schedules)
}

// filtered yields the wanted messages of a list, and its error.
func filtered(list messages, wanted func(*mq.ListedMessage) bool) messages {
	return func(yield func(*mq.ListedMessage, error) bool) {
		for m, err := range list {
			if err == nil && !wanted(m) {
				continue
			}
			if !yield(m, err) {
				return
			}
		}
	}
}

// rowOrder compares two rows, for sorting.
type rowOrder func(a, b listedRow) int

// earliestFirst orders rows by their times, and then by the offsets in their refs.
func earliestFirst(a, b listedRow) int {
	return cmp.Or(cmp.Compare(a.Time, b.Time), cmp.Compare(len(a.Ref), len(b.Ref)), cmp.Compare(a.Ref, b.Ref))
}

func latestFirst(a, b listedRow) int { return earliestFirst(b, a) }

// firstWaiting is q.Waiting up to waitingBytesMax. Unlike the other lists, this one is often full in a healthy queue.
func firstWaiting(ctx context.Context, q *mq.Queue) messages {
	return func(yield func(*mq.ListedMessage, error) bool) {
		bytes := 0
		for m, err := range q.Waiting(ctx) {
			if !yield(m, err) || err != nil {
				return
			}
			bytes += len(m.Key) + len(m.Value)
			if bytes >= waitingBytesMax {
				return
			}
		}
	}
}

// collect returns the first listedMax messages of a list. With an order it reads the whole list, and sorts it first.
func collect(list messages, order rowOrder) (out messageList) {
	for m, err := range list {
		if err != nil {
			out.Problem = errorText(err)
			break
		}
		out.add(m, order)
		if order == nil && len(out.Messages) == listedMax {
			break
		}
	}
	out.finish(order)
	return out
}

// collectDelayed splits a list into the delayed messages and the schedules that are due first.
func collectDelayed(list messages) (delayed, schedules messageList) {
	for m, err := range list {
		switch {
		case err != nil:
			delayed.Problem = errorText(err)
			schedules.Problem = delayed.Problem
		case stateOf(m) == stateSchedule:
			schedules.add(m, earliestFirst)
		default:
			delayed.add(m, earliestFirst)
		}
	}
	delayed.finish(earliestFirst)
	schedules.finish(earliestFirst)
	return delayed, schedules
}

func (l *messageList) add(m *mq.ListedMessage, order rowOrder) {
	l.Messages = append(l.Messages, listedRow{
		Ref:        m.Ref,
		Time:       timeOf(m),
		Stored:     jsonInt64(m.Timestamp.UnixMilli()),
		Deliveries: m.Deliveries,
		Reason:     textBlob(readable(cmp.Or(m.Reason, m.Cause)), 4*listedBytesMax),
		ID:         textBlob(m.ID, listedBytesMax),
		Subject:    textBlob(m.Subject, listedBytesMax),
		Key:        newBlob(m.Key, listedBytesMax),
		Value:      newBlob(m.Value, listedBytesMax),
		State:      stateOf(m),
		Repeat:     repeatOf(m),
		place:      placeOf(m),
	})
	if len(l.Messages) == 2*listedMax { // the whole list may not fit into memory
		l.keepFirst(order)
	}
}

// finish follows the last call of add.
func (l *messageList) finish(order rowOrder) {
	if order != nil {
		l.keepFirst(order)
	}
	l.Full = len(l.Messages) == listedMax
	l.Read = true
}

// stateSchedule is the state in which the page shows a message with Repeat. For package mq that message is delayed.
const stateSchedule mq.MessageState = "schedule"

func stateOf(m *mq.ListedMessage) mq.MessageState {
	if m.Repeat != nil {
		return stateSchedule
	}
	return m.State
}

// timeOf returns a message's listedRow.Time.
func timeOf(m *mq.ListedMessage) jsonInt64 {
	if m.State == mq.StateDead {
		return jsonInt64(m.Timestamp.UnixMilli())
	}
	return jsonInt64(m.DeliverAt.UnixMilli())
}

// keepFirst sorts the list, and cuts it to listedMax messages.
func (l *messageList) keepFirst(order rowOrder) {
	slices.SortFunc(l.Messages, order)
	l.Messages = firstN(l.Messages, listedMax)
}

// terminalCodes matches the control sequences of ECMA-48, which set colours, for example.
var terminalCodes = regexp.MustCompile(`\x1b\[[0-?]*[ -/]*[@-~]`)

// readable returns an error's text without terminal codes, and with U+FFFD for each other byte that is not text.
func readable(text string) string {
	return strings.Map(func(r rune) rune {
		if isInvisible(r) {
			return '\uFFFD'
		}
		return r
	}, terminalCodes.ReplaceAllString(text, ""))
}

// textBlob returns nil for an empty text.
func textBlob(text string, bytesMax int) *blob {
	if text == "" {
		return nil
	}
	return newBlob([]byte(text), bytesMax)
}

// repeatOf returns the text of a schedule, with the zone of its expression, and "" for any other message.
func repeatOf(m *mq.ListedMessage) string {
	if m.Repeat == nil {
		return ""
	}
	schedule := *m.Repeat
	schedule.Zone = cmp.Or(schedule.Zone, "UTC")
	return schedule.String()
}
