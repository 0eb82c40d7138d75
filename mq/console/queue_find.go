package console

import (
	"context"
	"net/http"
	"time"
)

// findWait is how long a search for a message's ID may take.
const findWait = 30 * time.Second

// serveFind lists a queue's messages with an ID. Unlike the other lists it is not refreshed, since it reads the queue.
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
	replyJSON(w, collect(q.Find(ctx, query.Get("id"))))
	return nil
}
