package exchange

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// An exclusive queue lives in the memory of one gateway, so the other gateways forward their copies of messages to it.
// A sender has one numbered batch under way to each receiver, and sends the batch in parts that fit the relay. The
// relay may lose messages, so the sender repeats each part until it gets a response. The receiver recognizes a repeated
// part by its batch number and offset, and so appends no copy twice.
//
// The relay (mq.Relay) passes messages between gateways through the brokers, without storing them. A put is one copy
// for one queue. Its done function gets nil if the queue has the copy, or no longer exists.

// partBytesMax keeps a request within what a relay carries.
const partBytesMax = 512 << 10

// These say in a response why a copy was refused: its queue is full, or the receiver is out of memory.
const refusedOverflow, refusedMemory = "overflow", "memory"

// forwarded is a copy of a message for an exclusive queue.
type forwarded struct {
	Queue   string      `json:"queue"`
	Headers []mq.Header `json:"headers"`
	Body    []byte      `json:"body"`
}

// forwarder sends copies to the exclusive queues of other gateways.
type forwarder struct {
	*session
	catalog *catalog
	peers   *peers
	links   map[string]*link // by the receiver's id
}

// link has the copies that wait for another gateway. Its goroutine runs while there are any.
type link struct {
	queues  []*queue // the destination of each put
	puts    []put
	running bool
	batch   int64 // the number of the last batch
}

// forwardLocked sends a copy to the gateway of an exclusive queue.
func (f *forwarder) forwardLocked(q *queue, p put) {
	id := q.def.Gateway
	if f.catalog.entries[topology.GatewaysDir][id] == nil { // the gateway has ended, and its queues with it
		p.done(nil)
		return
	}
	l := f.links[id]
	if l == nil {
		l = &link{}
		f.links[id] = l
	}
	l.queues = append(l.queues, q)
	l.puts = append(l.puts, p)
	if !l.running {
		l.running = true
		f.goLocked(func() {
			for copies := f.nextBatch(l); len(copies) > 0; copies = f.nextBatch(l) {
				f.sendBatch(id, l, copies)
			}
		})
	}
}

// nextBatch returns the copies for a link's first puts. If there are none, the link's goroutine must end.
func (f *forwarder) nextBatch(l *link) (copies []forwarded) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(l.puts) == 0 {
		*l = link{batch: l.batch}
		return nil
	}
	for i, size := 0, 0; i < len(l.puts) && size < partBytesMax/2; i++ { // half, since JSON enlarges the copies
		p := l.puts[i]
		copies = append(copies, forwarded{l.queues[i].def.ID, p.headers, p.Body})
		size += p.size
	}
	return copies
}

// sendBatch sends the result of nextBatch, reports the outcomes, and removes those puts from the link.
func (f *forwarder) sendBatch(id string, l *link, copies []forwarded) {
	l.batch++
	resp, err := f.sendInParts(id, l.batch, copies)

	f.mu.Lock()
	defer f.mu.Unlock()
	for i, p := range l.puts[:len(copies)] {
		switch {
		case err != nil || i >= len(resp.Refusals):
			p.done(gateway.Ignore(err, errPeerGone)) // a gateway that is gone has no queues left
		case resp.Refusals[i] == "":
			p.done(nil)
		case resp.Refusals[i] == refusedOverflow:
			p.done(errOverflow)
		default:
			p.done(errMemory)
		}
	}
	clear(l.puts[:len(copies)])
	l.queues = l.queues[len(copies):]
	l.puts = l.puts[len(copies):]
}

// sendInParts sends a batch to a gateway, and returns the response to the last part.
func (f *forwarder) sendInParts(id string, batch int64, copies []forwarded) (resp response, _ error) {
	ctx, cancel := context.WithTimeout(f.ctx, requestTimeout)
	defer cancel()
	data, err := json.Marshal(copies)
	if err != nil {
		return resp, err
	}
	for offset := 0; offset < len(data); offset += partBytesMax {
		end := min(offset+partBytesMax, len(data))
		req := &request{From: f.id, Batch: batch, Offset: offset, Part: data[offset:end], Last: end == len(data)}
		if resp, err = f.peers.call(ctx, id, req); err != nil {
			return resp, err
		}
	}
	return resp, nil
}

// forgetLocked drops the link to a gateway that has ended.
func (f *forwarder) forgetLocked(id string) { delete(f.links, id) }

// copyReceiver appends the copies from other gateways to this gateway's exclusive queues.
type copyReceiver struct {
	*session
	catalog *catalog
	inboxes map[string]*inbox // by the sender's id
}

// inbox is the last batch from another gateway.
type inbox struct {
	batch    int64
	data     []byte
	response *response // set when the batch is complete
}

// receivePart returns the response to a part of a batch, or nil if the gateway cannot take it.
func (r *copyReceiver) receivePart(req *request) *response {
	r.mu.Lock()
	in := r.inboxes[req.From]
	if in == nil && r.catalog.entries[topology.GatewaysDir][req.From] != nil {
		in = &inbox{}
		r.inboxes[req.From] = in
	}
	r.mu.Unlock()

	if in == nil || req.Batch < in.batch {
		return nil
	} else if req.Batch > in.batch {
		*in = inbox{batch: req.Batch}
	}

	if in.response != nil {
		return in.response
	}
	if req.Offset == len(in.data) { // else the part is a repetition
		in.data = append(in.data, req.Part...)
	}

	if !req.Last {
		return &response{}
	}
	var copies []forwarded
	if json.Unmarshal(in.data, &copies) != nil {
		return nil
	}

	in.data = nil
	in.response = &response{Refusals: make([]string, len(copies))}
	for i, f := range copies {
		m := encodeMessage(messageOf("", f.Headers, f.Body))
		r.mu.Lock()
		var err error
		if q := r.catalog.queues[f.Queue]; q != nil {
			err = q.appendInMemoryLocked(m)
		}
		r.mu.Unlock()
		if errors.Is(err, errOverflow) {
			in.response.Refusals[i] = refusedOverflow
		} else if err != nil {
			in.response.Refusals[i] = refusedMemory
		}
	}
	return in.response
}

// forgetLocked drops the inbox of a gateway that has ended.
func (r *copyReceiver) forgetLocked(id string) { delete(r.inboxes, id) }
