package exchange

import (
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

// Gateways send one another three kinds of requests:
//   - Sync (announce). Each gateway routes by its catalog, a copy in memory of the znodes of exchanges, queues and
//     gateways. After changing a znode, a gateway asks the others to sync their catalogs with ZooKeeper.
//   - Probe (hasQueue). An exclusive queue lives in one gateway's memory, so the others must ask whether it exists.
//   - Forward (forward.go). The request carries copies of messages for such a queue.
//
// The sender repeats a request until it has a response (call). If that takes long, it marks the receiver's znode as
// suspected. The receiver must clear the mark promptly, or it is evicted: its znode is deleted (evict.go).

// peers is how a gateway talks to the other gateways. It sends requests through an mq.Relay, which passes messages
// between clients without storing them. A request's subject is the receiver's id. A gateway opens the relay only once
// there is another gateway.
type peers struct {
	*session
	kafka   *mq.Client
	znodes  *znodeStore
	topics  *topicAdmin
	catalog *catalog
	copies  *copyReceiver // assembles the batches that other gateways forward

	opening  bool // the relay is open, or is being opened
	relay    atomic.Pointer[mq.Relay]
	suspects map[string]bool // the ids of the gateways for which evict runs
}

// request is a message from one gateway to another, as JSON. An empty request asks the receiver to sync its catalog.
type request struct {
	// Probe asks whether there is a queue with this id.
	Probe string `json:"probe,omitempty"`
	// The other fields carry a part of a batch of messages, which is the JSON of a []forwarded. See forward.go.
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

// callTimeout is how long a gateway waits for another's response before it asks again.
const callTimeout = time.Second

var errPeerGone = errors.New("the gateway has ended")

// register creates this gateway's znode. From then on, the other gateways ask this one to sync after their changes.
func (p *peers) register(ctx context.Context) error {
	if err := p.subscribeUnlessAlone(ctx); err != nil {
		return err
	}
	return p.znodes.create(topology.GatewaysDir, p.id, topology.Znode{Reads: topology.Format}, zk.Ephemeral)
}

// subscribeUnlessAlone opens the relay at the start, if there are other gateways. A gateway that cannot open the relay
// must not register, because the others could not reach it.
func (p *peers) subscribeUnlessAlone(ctx context.Context) error {
	if n, err := p.znodes.Count(ctx, topology.GatewaysDir); n == 0 || err != nil {
		return err
	}
	p.opening = true
	return p.subscribeToRelay()
}

// gatewayChangedLocked follows a change of the znode of gateway id. e is the catalog's copy, or nil if it is gone.
func (p *peers) gatewayChangedLocked(id string, e *entry) {
	switch {
	case id == p.id && e == nil:
		p.cancel(errors.New("another gateway has declared this gateway dead"))
	case id == p.id && e.isSuspected(): // raising the znode's version clears the mark
		p.goLocked(func() { _ = p.bumpVersion(id, e) }) // if this fails, the gateway is evicted
	case e == nil:
		p.copies.forgetLocked(id)
	case id != p.id && !p.opening: // this gateway is no longer alone
		p.opening = true
		p.goLocked(p.subscribeWithRetries)
	}
}

// subscribeWithRetries opens the relay for a gateway that has started alone.
func (p *peers) subscribeWithRetries() {
	for failures := 1; ; failures++ {
		err := p.subscribeToRelay()
		if err == nil {
			return
		}
		p.warnOfCluster("cannot reach the other gateways, and keeps trying", err)
		if retry.Sleep(p.ctx, gateway.Backoff.Delay(failures)) != nil {
			return
		}
	}
}

// subscribeToRelay opens the relay, and subscribes to the requests for this gateway.
func (p *peers) subscribeToRelay() error {
	ctx, cancel := context.WithTimeout(p.ctx, stepTimeout)
	defer cancel()
	topic := p.name + "--relay"
	exists, err := p.topics.exists(ctx, topic)
	if err != nil {
		return err
	}
	if !exists {
		if err := p.znodes.CreateTopic(ctx, p.kafka, mq.TopicSpec{Name: topic, Partitions: 1}); err != nil {
			return err
		}
	}

	relay, err := p.kafka.OpenRelay(ctx, topic)
	if err != nil {
		return err
	}

	_, err = relay.Subscribe(ctx, mq.SubscriptionConfig{Filter: mq.Filter{Subjects: []string{p.id}}, OnError: func(err error) {
		if !errors.Is(err, mq.ErrMessagesLost) { // the senders repeat those
			p.cancel(err)
		}
	}}, p.serve)
	if err != nil {
		return errors.Join(err, relay.Close())
	}
	p.relay.Store(relay)
	return nil
}

// serve responds to another gateway's request. Without a response the sender repeats it.
func (p *peers) serve(ctx context.Context, m *mq.Message) error {
	var req request
	if err := json.Unmarshal(m.Value, &req); err != nil {
		return err
	}

	resp := &response{}
	switch {
	case req.Probe != "":
		p.mu.Lock()
		resp.Exists = p.catalog.queues[req.Probe] != nil
		p.mu.Unlock()
	case req.From != "": // forward
		if resp = p.copies.receivePart(&req); resp == nil {
			return nil // no response
		}
	default: // sync
		ctx, cancel := context.WithTimeout(ctx, lease)
		defer cancel()
		if p.catalog.sync(ctx) != nil {
			return nil // the sender no longer waits, and this gateway syncs before it routes again
		}
	}
	value, _ := json.Marshal(resp) // no field can fail
	return m.Reply(ctx, &mq.Message{Value: value})
}

func (p *peers) callOnce(ctx context.Context, id string, value []byte) (*mq.Message, error) {
	relay := p.relay.Load()
	if relay == nil {
		return nil, mq.ErrNoResponders
	}
	return relay.Request(ctx, &mq.Message{Subject: id, Value: value})
}

// responds makes one attempt to reach a gateway, which may be this one, through the relay. Any response will do, so it
// probes for an arbitrary queue id.
func (p *peers) responds(id string, within time.Duration) bool {
	ctx, cancel := context.WithTimeout(p.ctx, within)
	defer cancel()
	value, _ := json.Marshal(request{Probe: id}) // no field can fail
	_, err := p.callOnce(ctx, id, value)
	return err == nil
}

// checkRelay returns an error if the gateway has a relay, and that does not work.
func (p *peers) checkRelay() error {
	if p.relay.Load() != nil && !p.responds(p.id, checkPeriod) {
		return errors.New("the leader of the gateways' relay does not respond")
	}
	return nil
}

// call repeats a request until another gateway responds or ends, or ctx does.
func (p *peers) call(ctx context.Context, id string, req *request) (resp response, _ error) {
	value, _ := json.Marshal(req) // no field can fail
	began := time.Now()
	for attempts := 1; p.catalog.entry(topology.GatewaysDir, id) != nil; attempts++ {
		asking, cancel := context.WithTimeout(ctx, callTimeout)
		reply, err := p.callOnce(asking, id, value)
		cancel()
		if err == nil {
			err = json.Unmarshal(reply.Value, &resp)
			return resp, err
		}
		if time.Since(began) >= callTimeout/2 { // an attempt may fail at once, which alone is no reason for suspicion
			p.startEviction(id) // in the background; it stops if the gateway responds
		}
		if err := retry.Sleep(ctx, pollBackoff.Delay(attempts)); err != nil {
			return resp, err
		}
	}
	return resp, errPeerGone
}

// announce returns when every gateway's routing includes the changes that were made before the call.
//
// A gateway may route only if its last sync began less than the duration lease ago. So announce waits no longer than
// that: by then a silent gateway has either synced or stopped routing.
func (p *peers) announce(ctx context.Context) error {
	waiting, cancel := context.WithTimeout(ctx, lease)
	defer cancel()
	if err := p.catalog.sync(ctx); err != nil {
		return err
	}
	var asking sync.WaitGroup
	p.mu.Lock()
	for id := range p.catalog.entries[topology.GatewaysDir] {
		if id != p.id {
			asking.Go(func() { _, _ = p.call(waiting, id, &request{}) }) // without a response, its lease has run out
		}
	}
	p.mu.Unlock()
	asking.Wait()
	return ctx.Err()
}

// hasQueue reports whether an exclusive queue's gateway has it.
func (p *peers) hasQueue(ctx context.Context, q *queue) bool {
	if q.def.Gateway != p.id {
		resp, _ := p.call(ctx, q.def.Gateway, &request{Probe: q.def.ID})
		return resp.Exists
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.catalog.queues[q.def.ID] != nil
}
