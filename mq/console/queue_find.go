package console

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// findWait is how long a search for a message's ID or key may take.
const findWait = 30 * time.Second

// findResult has the messages with an ID or a key.
type findResult struct {
	ID  string `json:"id,omitempty"`
	Key string `json:"key,omitempty"`
	// Counts has the numbers of all messages with the key, of which only the first are listed.
	Counts map[mq.MessageState]int `json:"counts,omitempty"`
	messageList
}

// serveFind lists a queue's messages with an ID or a key. If there are none, it tries the text without the blanks
// around it, which are easily pasted with it.
func (be *backend) serveFind(w http.ResponseWriter, r *http.Request) error {
	query := r.URL.Query()
	id, key := query.Get("id"), query.Get("key")
	if (id == "") == (key == "") {
		return badRequest("a search needs either an ID or a key")
	}
	ctx, cancel := context.WithTimeout(r.Context(), findWait)
	defer cancel()

	row, q, err := be.requireQueue(ctx, query.Get("queue"))
	if err != nil {
		return err
	}
	defer q.Close()

	typed, find := id, findID
	if key != "" {
		typed, find = key, findKey
	}
	result := find(ctx, row, q, typed)
	foundNothing := len(result.Messages) == 0 && result.Problem == ""
	if trimmed := strings.TrimSpace(typed); foundNothing && trimmed != typed && trimmed != "" {
		result = find(ctx, row, q, trimmed)
	}
	replyJSON(w, result)
	return nil
}

func findID(ctx context.Context, row *queueRow, q *mq.Queue, id string) findResult {
	return findResult{ID: id, messageList: collect(row.explained(q.Find(ctx, id)), nil)}
}

func findKey(ctx context.Context, row *queueRow, q *mq.Queue, key string) findResult {
	result := findResult{Key: key, Counts: map[mq.MessageState]int{}}
	var failure error
	result.messageList = collect(func(yield func(*mq.ListedMessage, error) bool) {
		hasRoom := true
		for m, err := range row.explained(q.FindKey(ctx, key)) {
			if err != nil {
				failure = err
				return
			}
			result.Counts[m.State]++
			hasRoom = hasRoom && yield(m, nil)
		}
	}, nil)
	if failure != nil {
		result.Problem = errorText(failure)
	}
	return result
}
