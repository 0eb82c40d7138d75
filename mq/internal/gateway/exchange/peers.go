package exchange

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// peers is how a gateway talks to the others: by requests through a relay, whose subject is the other's id. The relay
// is opened when there is another gateway.
type peers struct {
	opening  bool
	relay    atomic.Pointer[mq.Relay]
	links    map[string]*link  // by gateway
	inboxes  map[string]*inbox // by gateway
	suspects map[string]bool   // those for which startEviction runs
}

// request is a message from one gateway to another, as JSON. An empty request asks the receiver to sync its catalog.
type request struct {
	// Probe asks whether there is a queue with this id.
	Probe string `json:"probe,omitempty"`
	// A batch of copies is the JSON of a []forwarded, and travels in parts. A request may be repeated.
	From   string `json:"from,omitempty"`
	Batch  int64  `json:"batch,omitempty"`
	Offset int    `json:"offset,omitempty"`
	Part   []byte `json:"part,omitempty"`
	Last   bool   `json:"last,omitempty"`
}

type response struct {
	Exists bool `json:"exists,omitempty"`
	// Refusals has, after the last part, an entry for each copy: "", refusedOverflow or refusedMemory.
	Refusals []string `json:"refusals,omitempty"`
}

const refusedOverflow, refusedMemory = "overflow", "memory"

// forwarded is a copy of a message for an exclusive queue.
type forwarded struct {
	Queue   string      `json:"queue"`
	Headers []mq.Header `json:"headers"`
	Body    []byte      `json:"body"`
}

// link has the copies that wait for another gateway. Its goroutine runs while there are any.
type link struct {
	queues  []*queue
	puts    []put
	running bool
	batch   int64
}

// inbox is the last batch from another gateway.
type inbox struct {
	batch    int64
	data     []byte
	response *response // set when the batch is complete
}

const (
	// partBytesMax keeps a request within what a relay carries.
	partBytesMax = 512 << 10
	// callTimeout is how long a gateway waits for another's response before it asks again.
	callTimeout = time.Second
)

var errPeerGone = errors.New("the gateway has ended")

// peerChangedLocked follows a change of a gateway's znode, which is gone if e is nil.
func (b *backend) peerChangedLocked(id string, e *entry) {
	switch {
	case id == b.id && e == nil:
		b.cancel(errors.New("another gateway has taken this one for dead"))
	case id == b.id && e.stat.Version%2 == 1:
		b.goLocked(func() { _ = b.bumpVersion(id, e) }) // otherwise the gateway ends
	case e == nil:
		delete(b.peers.links, id)
		delete(b.peers.inboxes, id)
	case id != b.id && !b.peers.opening:
		b.peers.opening = true
		b.goLocked(b.openRelay)
	}
}

// An unresponsive gateway holds up confirms and declarations, and its session may last long. So a peer evicts it by
// deleting its znode. An evicted gateway closes its connections, so its exclusive queues need no more messages.
//  1. The peer writes the suspect's znode, which makes the version odd.
//  2. A live suspect writes the znode again, which makes the version even.
//  3. The peer deletes the znode if the version stays odd for suspectTime, or if the suspect is silent on a working
//     relay for silenceMax.

const (
	// suspectTime is how long a gateway has to make the version of its znode even again, after another has made it odd.
	suspectTime = 2500 * time.Millisecond
	// silenceMax is how long a suspect that still writes its znode may stay silent on a working relay.
	silenceMax = 8 * time.Second
)

func (b *backend) bumpVersion(id string, e *entry) error {
	z := e.Znode
	if id == b.id { // a gateway of an earlier release drops this field
		z.Reads = topology.Format
	}
	_, err := b.znodes.Do(b.ctx, zk.SetOp(b.znodes.Path(topology.GatewaysDir, id), z.Encode(), e.stat.Version))
	return err
}

// responds makes one attempt to reach a gateway, which may be this one, through the relay.
func (b *backend) responds(id string, within time.Duration) bool {
	ctx, cancel := context.WithTimeout(b.ctx, within)
	defer cancel()
	value, _ := json.Marshal(request{Probe: id}) // no field can fail
	_, err := b.callOnce(ctx, id, value)
	return err == nil
}

// startEviction watches a gateway until it responds, or has lost its znode.
func (b *backend) startEviction(id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.peers.suspects[id] {
		return
	}
	b.peers.suspects[id] = true
	b.goLocked(func() {
		if b.evict(id) {
			b.log.Warn("the "+b.cfg.protocol+" gateway takes another for dead, which does not respond", "gateway", id)
		}
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.peers.suspects, id)
	})
}

// evict takes the steps above, and reports whether it has deleted the suspect's znode.
func (b *backend) evict(id string) bool {
	const step = 250 * time.Millisecond
	client, path := b.znodes.Client, b.znodes.Path(topology.GatewaysDir, id)
	connected := client.WhileConnected()
	connectedSince := time.Now()
	relayWorksSince := time.Now()
	for {
		e := b.entry(topology.GatewaysDir, id)
		// While this gateway cannot reach ZooKeeper, the suspect may be unable to as well. So the wait starts again.
		if connected.Err() != nil {
			connected = client.WhileConnected()
			connectedSince = time.Now()
		}
		switch {
		case e == nil:
			return false
		case e.stat.Version%2 == 0:
			_ = b.bumpVersion(id, e) // fails if another gateway has written first
		case min(time.Since(connectedSince), time.Since(e.seen)) > suspectTime && client.Delete(b.ctx, path, e.stat.Version) == nil:
			return true
		}
		if retry.Sleep(b.ctx, step) != nil || b.responds(id, step) {
			return false
		}
		if !b.responds(b.id, step) {
			relayWorksSince = time.Now()
		} else if time.Since(relayWorksSince) > silenceMax {
			return !b.responds(id, callTimeout) && b.remove(topology.GatewaysDir, id) == nil
		}
	}
}

// joinRelay opens the relay at the start, if there are other gateways. A gateway that cannot open the relay must not
// register, because the others could not reach it.
func (b *backend) joinRelay(ctx context.Context) error {
	if n, err := b.znodes.Count(ctx, topology.GatewaysDir); n == 0 || err != nil {
		return err
	}
	b.peers.opening = true
	return b.subscribeToRelay()
}

// checkRelay returns an error if the gateway has a relay, and that does not work.
func (b *backend) checkRelay() error {
	if b.peers.relay.Load() != nil && !b.responds(b.id, checkPeriod) {
		return errors.New("the leader of the gateways' relay does not respond")
	}
	return nil
}

func (b *backend) openRelay() {
	for failures := 1; ; failures++ {
		err := b.subscribeToRelay()
		if err == nil {
			return
		}
		b.warnOfCluster("cannot reach the other gateways, and keeps trying", err)
		if retry.Sleep(b.ctx, gateway.Backoff.Delay(failures)) != nil {
			return
		}
	}
}

// subscribeToRelay opens the relay, and subscribes to the requests for this gateway.
func (b *backend) subscribeToRelay() error {
	ctx, cancel := context.WithTimeout(b.ctx, stepTimeout)
	defer cancel()
	topic := b.cfg.Name + "--relay"
	exists, err := b.topicExists(ctx, topic)
	if err == nil && !exists {
		err = b.znodes.CreateTopic(ctx, b.own.kafka, mq.TopicSpec{Name: topic, Partitions: 1})
	}
	if err != nil {
		return err
	}

	relay, err := b.own.kafka.OpenRelay(ctx, topic)
	if err != nil {
		return err
	}

	_, err = relay.Subscribe(ctx, mq.SubscriptionConfig{Filter: mq.Filter{Subjects: []string{b.id}}, OnError: func(err error) {
		if !errors.Is(err, mq.ErrMessagesLost) { // the senders repeat those
			b.cancel(err)
		}
	}}, b.servePeer)
	if err != nil {
		return errors.Join(err, relay.Close())
	}
	b.peers.relay.Store(relay)
	return nil
}

// servePeer responds to another gateway's request. Without a response the sender repeats it.
func (b *backend) servePeer(ctx context.Context, m *mq.Message) error {
	var req request
	if err := json.Unmarshal(m.Value, &req); err != nil {
		return err
	}

	resp := &response{}
	switch {
	case req.Probe != "":
		b.mu.Lock()
		resp.Exists = b.mu.queues[req.Probe] != nil
		b.mu.Unlock()
	case req.From != "":
		if resp = b.receivePart(&req); resp == nil {
			return nil
		}
	default:
		ctx, cancel := context.WithTimeout(ctx, lease)
		defer cancel()
		if b.sync(ctx) != nil {
			return nil // the lease has run out
		}
	}
	value, _ := json.Marshal(resp) // no field can fail
	return m.Reply(ctx, &mq.Message{Value: value})
}

// receivePart returns the response to a part of a batch, or nil if the gateway cannot take it.
func (b *backend) receivePart(req *request) *response {
	b.mu.Lock()
	in := b.peers.inboxes[req.From]
	if in == nil && b.mu.znodes[topology.GatewaysDir][req.From] != nil {
		in = &inbox{}
		b.peers.inboxes[req.From] = in
	}
	b.mu.Unlock()

	if in == nil || req.Batch < in.batch {
		return nil
	} else if req.Batch > in.batch {
		*in = inbox{batch: req.Batch}
	}

	if in.response != nil {
		return in.response
	}
	if req.Offset == len(in.data) {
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
		b.mu.Lock()
		var err error
		if q := b.mu.queues[f.Queue]; q != nil {
			err = q.appendInMemoryLocked(m)
		}
		b.mu.Unlock()
		if errors.Is(err, errOverflow) {
			in.response.Refusals[i] = refusedOverflow
		} else if err != nil {
			in.response.Refusals[i] = refusedMemory
		}
	}
	return in.response
}

func (b *backend) callOnce(ctx context.Context, id string, value []byte) (*mq.Message, error) {
	relay := b.peers.relay.Load()
	if relay == nil {
		return nil, mq.ErrNoResponders
	}
	return relay.Request(ctx, &mq.Message{Subject: id, Value: value})
}

// call repeats a request until another gateway responds or ends, or ctx does.
func (b *backend) call(ctx context.Context, id string, req *request) (resp response, _ error) {
	value, _ := json.Marshal(req) // no field can fail
	began := time.Now()
	for attempts := 1; b.entry(topology.GatewaysDir, id) != nil; attempts++ {
		asking, cancel := context.WithTimeout(ctx, callTimeout)
		reply, err := b.callOnce(asking, id, value)
		cancel()
		if err == nil {
			return resp, json.Unmarshal(reply.Value, &resp)
		}
		if time.Since(began) >= callTimeout/2 {
			b.startEviction(id)
		}
		if err := retry.Sleep(ctx, lockBackoff.Delay(attempts)); err != nil {
			return resp, err
		}
	}
	return resp, errPeerGone
}

// announce returns when every gateway's routing includes the changes that were made before the call.
func (b *backend) announce(ctx context.Context) error {
	waiting, cancel := context.WithTimeout(ctx, lease)
	defer cancel()
	if err := b.sync(ctx); err != nil {
		return err
	}
	var asking sync.WaitGroup
	b.mu.Lock()
	for id := range b.mu.znodes[topology.GatewaysDir] {
		if id != b.id {
			asking.Go(func() { _, _ = b.call(waiting, id, &request{}) }) // without a response, its lease has run out
		}
	}
	b.mu.Unlock()
	asking.Wait()
	return ctx.Err()
}

// exists reports whether an exclusive queue's gateway has it.
func (b *backend) exists(ctx context.Context, q *queue) bool {
	if q.def.Gateway != b.id {
		resp, _ := b.call(ctx, q.def.Gateway, &request{Probe: q.def.ID})
		return resp.Exists
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.queues[q.def.ID] != nil
}

// forwardLocked sends a copy to the gateway of an exclusive queue.
func (b *backend) forwardLocked(q *queue, p put) {
	id := q.def.Gateway
	if b.mu.znodes[topology.GatewaysDir][id] == nil {
		p.done(nil)
		return
	}
	l := b.peers.links[id]
	if l == nil {
		l = &link{}
		b.peers.links[id] = l
	}
	l.queues = append(l.queues, q)
	l.puts = append(l.puts, p)
	if !l.running {
		l.running = true
		b.goLocked(func() {
			for b.forward(id, l) {
			}
		})
	}
}

// forward sends the next batch of a link, and returns false if there is none.
func (b *backend) forward(id string, l *link) bool {
	b.mu.Lock()
	var copies []forwarded
	for size := 0; len(copies) < len(l.puts) && size < partBytesMax/2; {
		p := l.puts[len(copies)]
		copies = append(copies, forwarded{l.queues[len(copies)].def.ID, p.headers, p.Body})
		size = size + p.size
	}

	if l.running = len(copies) > 0; !l.running {
		l.queues = nil
		l.puts = nil
	}
	b.mu.Unlock()

	if len(copies) == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(b.ctx, requestTimeout)
	defer cancel()
	var resp response
	data, err := json.Marshal(copies)
	l.batch++
	for rest := bytes.NewBuffer(data); err == nil && rest.Len() > 0; {
		req := &request{From: b.id, Batch: l.batch, Offset: len(data) - rest.Len()}
		req.Part = rest.Next(partBytesMax)
		req.Last = rest.Len() == 0
		resp, err = b.call(ctx, id, req)
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	for i, p := range l.puts[:len(copies)] {
		switch {
		case err != nil || i >= len(resp.Refusals):
			p.done(gateway.Ignore(err, errPeerGone)) // its queues have ended with it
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
	return true
}
