package queuecli

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/mq"
)

// This file implements the verbs of "vivarium queues" that list queues or messages, as a table or as JSON.

// queueJSON is a queue in the output of list -json.
type queueJSON struct {
	Name         string   `json:"name"`
	Topics       []string `json:"topics"`
	Priorities   int      `json:"priorities"`
	DeadLetters  string   `json:"deadLetters,omitempty"`
	Paused       bool     `json:"paused"`
	Receivers    int      `json:"receivers"`
	Ready        int64    `json:"ready"`
	Locked       int64    `json:"locked"`
	Retrying     int64    `json:"retrying"`
	Blocked      int64    `json:"blocked"`
	Delayed      int64    `json:"delayed"`
	Schedules    int64    `json:"schedules"`
	Dying        int64    `json:"dying"`
	Dead         int64    `json:"dead"`
	Dropped      int64    `json:"dropped"`
	OldestLockMs int64    `json:"oldestLockMs"`
	OldestMs     int64    `json:"oldestMs"`
	Estimated    bool     `json:"estimated"`
	Error        string   `json:"error,omitempty"`
}

func (c *call) list() error {
	infos, failure := c.client.Queues(c.ctx, c.queueNames...)
	if failure != nil && len(infos) == 0 {
		return failure
	}

	if c.json {
		out := []queueJSON{}
		for _, i := range infos {
			out = append(out, queueJSON{
				i.Name, append([]string{}, i.Topics...), i.Priorities, i.DeadLetters, i.Paused, i.Receivers,
				i.Ready, i.Locked, i.Retrying, i.Blocked, i.Delayed, i.Schedules, i.Dying, i.Dead, i.Dropped,
				i.OldestLock.Milliseconds(), i.Oldest.Milliseconds(), i.Estimated, "",
			})
			if i.Err != nil {
				out[len(out)-1].Error = i.Err.Error()
			}
		}
		text, _ := json.Marshal(out) // no field can fail
		_, err := fmt.Fprintln(c.stdout, escape.Lines(string(text)))
		return cmp.Or(failure, err)
	}

	table := tabwriter.NewWriter(c.stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "QUEUE\tTOPIC\tREADY\tLOCKED\tRETRYING\tBLOCKED\tDELAYED\tDEAD\tOLDEST\tRECEIVERS\tSTATE")
	for _, i := range infos {
		if !errors.Is(i.Err, mq.ErrGroupIDNotFound) {
			fmt.Fprintf(table, "%s\t%s\t%d\t%d\t%d\t%d\t%d\t%d\t%v\t%d\t%s\n", quoteIfNeeded(i.Name), quoteIfNeeded(strings.Join(i.Topics, ",")),
				i.Ready, i.Locked, i.Retrying, i.Blocked, i.Delayed, i.Dead, i.Oldest.Truncate(time.Second), i.Receivers, stateOf(&i))
		}
	}
	return cmp.Or(failure, table.Flush())
}

func stateOf(i *mq.QueueInfo) string {
	state := "open"
	if i.Paused {
		state = "paused"
	}
	if i.Receivers == 0 && i.Ready+i.Retrying+i.Blocked > 0 {
		state += ", no receiver"
	}
	if i.Schedules > 0 {
		state += fmt.Sprintf(", %d on a schedule", i.Schedules)
	}
	if i.Dropped > 0 {
		state += fmt.Sprintf(", %d dropped", i.Dropped)
	}
	if i.Dying > 0 {
		state += fmt.Sprintf(", %d dead letters not written yet", i.Dying)
	}
	switch {
	case i.Err != nil:
		state += ", counts incomplete"
	case i.Estimated:
		state += ", counts estimated"
	}
	return state
}

// shownBytesMax bounds a key, a value or a reason in a table.
const shownBytesMax = 80

// quoteIfNeeded quotes a text unless it is one printable word, so that it can neither break a table nor steer a
// terminal.
func quoteIfNeeded(text string) string {
	if text == "" {
		return "-"
	}
	needsQuotes := func(r rune) bool { return r == ' ' || r == '"' || !unicode.IsPrint(r) }
	if !utf8.ValidString(text) || strings.ContainsFunc(text, needsQuotes) {
		return strconv.Quote(text)
	}
	return text
}

func truncated(text string) string {
	if len(text) <= shownBytesMax {
		return quoteIfNeeded(text)
	}
	end := shownBytesMax
	for end > shownBytesMax-utf8.UTFMax && !utf8.RuneStart(text[end]) {
		end--
	}
	return quoteIfNeeded(text[:end]) + "…"
}

// bytesJSON is a key or a value: text if it is UTF-8, and otherwise in base64. A nil one is null.
type bytesJSON struct {
	Text   *string `json:"text,omitempty"`
	Base64 []byte  `json:"base64,omitempty"`
}

func bytesOf(b []byte) *bytesJSON {
	switch {
	case b == nil:
		return nil
	case utf8.Valid(b):
		return &bytesJSON{Text: new(string(b))}
	}
	return &bytesJSON{Base64: b}
}

type headerJSON struct {
	Key   string     `json:"key"`
	Value *bytesJSON `json:"value"`
}

// messageJSON is a message in the output of -json. For a message that a receiver holds, Due is when its delivery began.
type messageJSON struct {
	Ref        string          `json:"ref"`
	State      mq.MessageState `json:"state"`
	Topic      string          `json:"topic"`
	Priority   int             `json:"priority"`
	Due        time.Time       `json:"due,omitzero"`
	GivenUp    time.Time       `json:"givenUp,omitzero"`
	Deliveries int             `json:"deliveries,omitempty"`
	Cause      string          `json:"cause,omitempty"`
	Reason     string          `json:"reason,omitempty"`
	ID         string          `json:"id,omitempty"`
	Subject    string          `json:"subject,omitempty"`
	Key        *bytesJSON      `json:"key"`
	Value      *bytesJSON      `json:"value"`
	Headers    []headerJSON    `json:"headers,omitempty"`
	Repeat     string          `json:"repeat,omitempty"`
	Tick       time.Time       `json:"tick,omitzero"`
}

// clampedUTC returns a time in UTC. It limits the year to what JSON takes.
func clampedUTC(t time.Time) time.Time {
	if t.Year() > 9999 {
		return time.Date(9999, 12, 31, 0, 0, 0, 0, time.UTC)
	}
	return t.UTC()
}

// repeatOf returns the text of a schedule, and "" for any other message.
func repeatOf(m *mq.ListedMessage) string {
	if m.Repeat == nil {
		return ""
	}
	return m.Repeat.String()
}

func messageOf(m *mq.ListedMessage) messageJSON {
	out := messageJSON{
		m.Ref, m.State, m.Topic, m.Priority, clampedUTC(m.DeliverAt), clampedUTC(m.Timestamp), m.Deliveries, m.Cause, m.Reason, m.ID, m.Subject,
		bytesOf(m.Key), bytesOf(m.Value), nil, repeatOf(m), clampedUTC(m.Tick),
	}
	for _, h := range m.Headers {
		out.Headers = append(out.Headers, headerJSON{h.Key, bytesOf(h.Value)})
	}
	return out
}

// find prints the messages with an ID or a key, and fails if there is none.
func (c *call) find(q *mq.Queue) error {
	messages := q.Find(c.ctx, c.id)
	absence := fmt.Errorf("the message with ID %q has finished, was cancelled, or was never sent", c.id)
	if c.key != "" {
		messages = q.FindKey(c.ctx, c.key)
		absence = fmt.Errorf("no unfinished message or dead letter has the key %q", c.key)
	}

	found := false
	list := func(yield func(*mq.ListedMessage, error) bool) {
		for m, err := range messages {
			found = true
			if !yield(m, err) {
				return
			}
		}
	}
	if err := c.printMessages(list, "STATE\tTIME\tDELIVERIES\tLAST-ERROR", foundCells); err != nil || found {
		return err
	}
	return absence
}

func foundCells(m *mq.ListedMessage) string {
	when := "-"
	if at := cmp.Or(m.DeliverAt, m.Timestamp); !at.IsZero() {
		when = clampedUTC(at).Format(time.RFC3339)
	}
	return fmt.Sprintf("%s\t%s\t%d\t%s", m.State, when, m.Deliveries, truncated(cmp.Or(m.Reason, m.Cause)))
}

func (c *call) waiting(q *mq.Queue) error {
	return c.printMessages(q.Waiting(c.ctx), "STATE\tDELIVERIES\tLAST-ERROR", func(m *mq.ListedMessage) string {
		return fmt.Sprintf("%s\t%d\t%s", m.State, m.Deliveries, truncated(m.Reason))
	})
}

func (c *call) running(q *mq.Queue) error {
	return c.printMessages(q.Running(c.ctx), "SINCE\tDELIVERIES\tLAST-ERROR", attemptCells)
}

func (c *call) retrying(q *mq.Queue) error {
	return c.printMessages(q.Retrying(c.ctx), "NEXT-TRY\tDELIVERIES\tLAST-ERROR", attemptCells)
}

func attemptCells(m *mq.ListedMessage) string {
	return fmt.Sprintf("%s\t%d\t%s", clampedUTC(m.DeliverAt).Format(time.RFC3339), m.Deliveries, truncated(m.Reason))
}

func (c *call) delayed(q *mq.Queue) error {
	return c.printMessages(q.Delayed(c.ctx), "DUE\tPRIORITY\tREPEAT", func(m *mq.ListedMessage) string {
		return fmt.Sprintf("%s\t%d\t%s", clampedUTC(m.DeliverAt).Format(time.RFC3339), m.Priority, truncated(repeatOf(m)))
	})
}

func (c *call) dead(q *mq.Queue) error {
	if c.queueConfig.DeadLetters == "" {
		return errNoDeadLetters
	}
	return c.printMessages(q.DeadLetters(c.ctx), "GIVEN-UP\tDELIVERIES\tREASON", func(m *mq.ListedMessage) string {
		return fmt.Sprintf("%s\t%d\t%s", clampedUTC(m.Timestamp).Format(time.RFC3339), m.Deliveries, truncated(cmp.Or(m.Reason, m.Cause)))
	})
}

// tableRowsMax bounds the rows that are held in memory to align their columns.
const tableRowsMax = 1000

// messageList is a listing of package mq, such as that of Queue.Delayed.
type messageList = iter.Seq2[*mq.ListedMessage, error]

// printMessages prints a list as it arrives. In a table, cells gives the columns under titles. If the list fails before
// its first message, nothing is printed. After a later failure the output is still well-formed.
func (c *call) printMessages(list messageList, titles string, cells func(*mq.ListedMessage) string) error {
	if c.json {
		return c.printMessagesJSON(list)
	}

	table := tabwriter.NewWriter(c.stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintf(table, "REF\t%s\tID\tKEY\tVALUE\n", titles)
	count, err := c.eachMessage(list, func(number uint, m *mq.ListedMessage) error {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", m.Ref, cells(m), truncated(m.ID), truncated(string(m.Key)), truncated(string(m.Value)))
		if number%tableRowsMax == 0 {
			return table.Flush()
		}
		return nil
	})
	if err != nil && count == 0 {
		return err
	}
	return cmp.Or(err, table.Flush())
}

func (c *call) printMessagesJSON(list messageList) error {
	count, err := c.eachMessage(list, func(number uint, m *mq.ListedMessage) error {
		before := ","
		if number == 1 {
			before = "["
		}
		text, _ := json.Marshal(messageOf(m)) // cannot fail: the times are clamped
		_, err := fmt.Fprintf(c.stdout, "%s\n%s", before, escape.Lines(string(text)))
		return err
	})
	if err != nil && count == 0 {
		return err
	}

	end := "]"
	if count == 0 {
		end = "[]"
	}
	_, writeErr := fmt.Fprintln(c.stdout, end)
	return cmp.Or(err, writeErr)
}

// eachMessage calls visit with each message and its number from 1, up to -limit or the first error. It returns the
// number of calls.
func (c *call) eachMessage(list messageList, visit func(number uint, m *mq.ListedMessage) error) (count uint, _ error) {
	for m, err := range list {
		if err != nil {
			return count, err
		}
		count++
		if err := visit(count, m); err != nil {
			return count, err
		}
		if count == c.limit {
			break
		}
	}
	return count, nil
}
