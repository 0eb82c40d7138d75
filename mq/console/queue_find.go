package console

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// findWait is how long a search for a message's ID or key may take.
const findWait = 30 * time.Second

// findResult has one page of the messages with an ID or a key, in the order of placeOf.
type findResult struct {
	// ID or Key is the text that was searched for, as the viewer would type it.
	ID  string `json:"id,omitempty"`
	Key string `json:"key,omitempty"`
	// Counts has the numbers of all messages with the ID or key, on any page and in any state.
	Counts map[mq.MessageState]int `json:"counts,omitempty"`
	// Earlier counts the messages on earlier pages.
	Earlier int `json:"earlier,omitempty"`
	// Next is the findQuery.after of the next page.
	Next     string `json:"next,omitempty"`
	TopicIDs string `json:"topicIDs"` // see backend.topicIDs
	messageList
}

// findQuery is a viewer's search for a queue's messages.
type findQuery struct {
	byKey bool
	typed string
	isHex bool
	state mq.MessageState // empty: any
	after string          // the place of the previous page's last row; empty for the first page
}

func parseFindQuery(in url.Values) (findQuery, error) {
	id, key := in.Get("id"), in.Get("key")
	if (id == "") == (key == "") {
		return findQuery{}, badRequest("a search needs either an ID or a key")
	}
	return findQuery{
		byKey: key != "", typed: cmp.Or(id, key), isHex: in.Get("hex") == "true",
		state: mq.MessageState(in.Get("state")), after: in.Get("after"),
	}, nil
}

// parseSought returns the ID or key that a viewer has typed. Hex digits may have the label with which lists show them.
func parseSought(typed string, isHex bool) (string, error) {
	if !isHex {
		return typed, nil
	}
	digits := strings.TrimPrefix(strings.TrimSpace(typed), "hex")
	sought, err := (&blob{Hex: digits}).bytes("ID or key")
	return string(sought), err
}

// serveFind lists a queue's messages with an ID or a key. If there are none, it tries the text without the blanks
// around it, which are easily pasted with it.
func (be *backend) serveFind(w http.ResponseWriter, r *http.Request) error {
	query, err := parseFindQuery(r.URL.Query())
	if err != nil {
		return err
	}
	sought, err := parseSought(query.typed, query.isHex)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(r.Context(), findWait)
	defer cancel()

	row, q, err := be.requireQueue(ctx, r.URL.Query().Get("queue"))
	if err != nil {
		return err
	}
	defer q.Close()

	topicIDs := be.topicIDs(ctx, row)
	find := q.Find
	if query.byKey {
		find = q.FindKey
	}
	result := query.page(row.explained(find(ctx, sought)))
	foundNothing := len(result.Counts) == 0 && result.Problem == ""
	trimmed := strings.TrimSpace(sought)
	if foundNothing && !query.isHex && trimmed != sought && trimmed != "" {
		query.typed = trimmed
		result = query.page(row.explained(find(ctx, trimmed)))
	}
	result.TopicIDs = topicIDs
	replyJSON(w, result)
	return nil
}

// page counts all found messages, and lists those that the query asks for.
func (query findQuery) page(found messages) findResult {
	result := findResult{Counts: map[mq.MessageState]int{}}
	if query.byKey {
		result.Key = query.typed
	} else {
		result.ID = query.typed
	}

	result.messageList = collect(filtered(found, func(m *mq.ListedMessage) bool {
		result.Counts[stateOf(m)]++
		if query.state != "" && stateOf(m) != query.state {
			return false
		}
		if placeOf(m) <= query.after {
			result.Earlier++
			return false
		}
		return true
	}), byPlace)
	if n := len(result.Messages); n > 0 {
		result.Next = result.Messages[n-1].place
	}
	return result
}

// placeOf returns a text that sorts a message by its topic, partition and offset. These stay the same while it runs,
// fails and is dead-lettered, so that the pages of a search neither skip nor repeat it. A delayed message has no offset
// yet. It sorts before all others, and so may be listed again once it is due, but is not skipped.
func placeOf(m *mq.ListedMessage) string {
	if m.State == mq.StateDelayed {
		return fmt.Sprintf("0 %30s", m.Ref)
	}
	letter := "~" // after any ref, so that the last row of a page does not come again as a dead letter
	if m.State == mq.StateDead {
		letter = m.Ref // several dead letters may name one offset
	}
	return fmt.Sprintf("1 %q %10d %19d %s", m.Topic, m.Partition, m.Offset, letter)
}

func byPlace(a, b listedRow) int { return cmp.Compare(a.place, b.place) }
