package api

import (
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
)

// changeOrder keeps a connection's changes of each resource in the order of their requests, although those requests
// overlap (see reader.mayOverlap). A client that has given up on one change may have sent the next. The zero value is
// ready for use.
type changeOrder struct {
	mu     sync.Mutex
	latest map[backend.Resource]*changeTurn // until that turn ends
}

// changeTurn is the place of one request in a changeOrder.
type changeTurn struct {
	conn      *conn
	resources []backend.Resource
	earlier   []chan struct{} // the ends of the turns before this one
	ended     chan struct{}
	endOnce   sync.Once
}

// takeTurn puts a request that creates or alters some resources behind the earlier ones for any of them. Only the
// reader calls it. The handler calls wait before its change, and end after it.
func (c *conn) takeTurn(resources []backend.Resource) *changeTurn {
	turn := &changeTurn{conn: c, resources: resources, ended: make(chan struct{})}
	order := &c.changes
	order.mu.Lock()
	defer order.mu.Unlock()
	if order.latest == nil {
		order.latest = map[backend.Resource]*changeTurn{}
	}

	for _, resource := range resources {
		last := order.latest[resource]
		if last != nil && last != turn && !slices.Contains(turn.earlier, last.ended) {
			turn.earlier = append(turn.earlier, last.ended)
		}
		order.latest[resource] = turn
	}
	return turn
}

// wait waits for the earlier turns. It returns false if the connection has closed meanwhile. The handler must then
// change nothing, or a backlog could undo what the client does on its next connection.
func (t *changeTurn) wait() bool {
	if len(t.earlier) == 0 {
		return true
	}
	for _, ended := range t.earlier {
		<-ended
	}
	t.conn.mu.Lock()
	defer t.conn.mu.Unlock()
	return !t.conn.mu.closed
}

// end lets the next turns begin. It may be called more than once.
func (t *changeTurn) end() {
	t.endOnce.Do(func() {
		order := &t.conn.changes
		order.mu.Lock()
		defer order.mu.Unlock()
		for _, resource := range t.resources {
			if order.latest[resource] == t {
				delete(order.latest, resource)
			}
		}
		close(t.ended)
	})
}
