package console

import (
	"context"
	"net/http"
	"strings"
	"time"
)

// findWait is how long a search for a message's ID may take.
const findWait = 30 * time.Second

// findResult has the messages with an ID.
type findResult struct {
	ID string `json:"id"`
	messageList
}

// serveFind lists a queue's messages with an ID. If there are none, it tries the ID without the blanks around it, which
// are easily pasted with it.
func (be *backend) serveFind(w http.ResponseWriter, r *http.Request) error {
	query := r.URL.Query()
	if query.Get("id") == "" {
		return badRequest("a search needs an ID")
	}
	ctx, cancel := context.WithTimeout(r.Context(), findWait)
	defer cancel()

	_, q, err := be.requireQueue(ctx, query.Get("queue"))
	if err != nil {
		return err
	}
	defer q.Close()

	find := func(id string) findResult { return findResult{id, collect(q.Find(ctx, id), nil)} }
	result := find(query.Get("id"))
	foundNothing := len(result.Messages) == 0 && result.Problem == ""
	if trimmed := strings.TrimSpace(result.ID); foundNothing && trimmed != result.ID && trimmed != "" {
		result = find(trimmed)
	}
	replyJSON(w, result)
	return nil
}
