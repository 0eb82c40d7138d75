package console

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// A console without viewers has no connections and no goroutines. The first API request starts a backend, which
// connects to the cluster and polls it. The backend stops once no request has been active for the time linger.

const (
	// linger is how long a backend outlasts its last request, so that a viewer who follows a link finds it running.
	linger = 15 * time.Second
	// requestTimeout bounds one round of requests to a broker or a server.
	requestTimeout = 4 * time.Second
	// readersMax bounds how many requests that follow or search a topic hold fetched records at one moment.
	readersMax = 4
)

// backend holds the resources that exist only while the console has viewers: the clients, and the latest results of
// three polling goroutines, which all viewers share.
type backend struct {
	*Handler
	// A broker serves a connection's requests in order, so a slow request delays those behind it. Each kind of work
	// therefore has its own client.
	kafka        *onDemand[*mq.Client] // for viewers' reads and writes
	sampleClient *onDemand[*mq.Client] // for the periodic poll
	shareClient  *onDemand[*mq.Client] // for the offsets of share groups, which block while their store is offline

	zookeeper *onDemand[*zk.Client]
	samples   *feed[*sample]      // snapshots of the topics and groups
	machines  *feed[pageRows]     // the status of servers and brokers
	gateways  *feed[gatewayKinds] // reaches the viewers with the machines
	scanSlots chan struct{}       // a semaphore of size readersMax
	// settingChanges counts the viewers' changes, after which the cached settings of queues are read again.
	settingChanges atomic.Int64
	cancelBackend  context.CancelFunc
	idle           *time.Timer // guarded by Handler.mu
}

// acquireBackend counts a request, and starts a backend if there is none.
func (h *Handler) acquireBackend() (*backend, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ctx.Err() != nil {
		return nil, errClosed
	}
	if h.mu.requests >= h.cfg.RequestsMax {
		return nil, statusError(http.StatusTooManyRequests, "too many viewers: the console serves %d requests at once", h.cfg.RequestsMax)
	}
	if h.mu.backend == nil {
		h.mu.backend = h.startBackend()
	}
	h.mu.requests++
	h.wg.Add(1)
	return h.mu.backend, nil
}

func (h *Handler) releaseBackend(be *backend) {
	defer h.wg.Done()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.requests--
	be.idle.Reset(linger)
}

func (h *Handler) startBackend() *backend {
	ctx, cancel := context.WithCancel(h.ctx)
	be := &backend{
		Handler: h, cancelBackend: cancel, scanSlots: make(chan struct{}, readersMax),
		kafka: newOnDemand(h.connectKafka), sampleClient: newOnDemand(h.connectKafka), shareClient: newOnDemand(h.connectKafka),
		zookeeper: newOnDemand(h.connectZookeeper), samples: newFeed[*sample](), machines: newFeed[pageRows](),
		gateways: newFeed[gatewayKinds](),
	}

	be.idle = time.AfterFunc(linger, be.endIfIdle)
	h.wg.Go(func() {
		var feeds sync.WaitGroup
		if h.cfg.hasKafka() {
			feeds.Go(func() { be.samples.run(ctx, time.Second, be.takeSample) })
		}
		if h.cfg.hasZookeeper() {
			feeds.Go(func() { be.gateways.run(ctx, gatewaysPause, be.pollGateways) })
		}
		pause := time.Second / 2
		if len(h.cfg.Zookeeper.Servers) > 0 { // each poll is a new connection to each server
			pause = 2 * time.Second
		}
		be.machines.run(ctx, pause, be.pollMachines)
		feeds.Wait()
		be.kafka.close()
		be.sampleClient.close()
		be.shareClient.close()
		be.zookeeper.close()
	})
	return be
}

func (be *backend) endIfIdle() {
	be.mu.Lock()
	defer be.mu.Unlock()
	if be.mu.backend == be && be.mu.requests == 0 {
		be.mu.backend = nil
		be.cancelBackend()
	}
}

func (h *Handler) connectKafka(ctx context.Context) (*mq.Client, error) {
	switch {
	case len(h.cfg.Kafka.Seeds) > 0:
		return mq.Connect(ctx, h.cfg.Kafka)
	case h.cfg.Cluster == nil:
		return nil, statusError(http.StatusNotFound, "this console has no brokers")
	case len(h.cfg.Cluster.Addrs()) == 0:
		return nil, statusError(http.StatusBadGateway, "no broker is running")
	}
	return h.cfg.Cluster.Connect(ctx)
}

func (h *Handler) connectZookeeper(ctx context.Context) (*zk.Client, error) {
	cfg := h.cfg.Zookeeper
	if !h.cfg.hasZookeeper() {
		return nil, statusError(http.StatusNotFound, "this console has no ensemble")
	}
	if len(cfg.Servers) == 0 {
		own := h.cfg.ensemble().ClientConfig()
		cfg.Servers = own.Servers
		cfg.Network = own.Network
		cfg.Logger = cmp.Or(cfg.Logger, own.Logger)
	}
	return zk.Connect(ctx, cfg)
}

type closable interface {
	comparable
	io.Closer
}

// onDemand is a client that connects when it is first needed, and again after it was discarded.
type onDemand[C closable] struct {
	connect func(context.Context) (C, error)
	// slot is both the variable and a lock for which a caller can stop waiting. It holds the client, or nil if there is
	// none. A caller takes the value out while it connects, and then puts a value back. close closes the channel.
	slot chan C
}

func newOnDemand[C closable](connect func(context.Context) (C, error)) *onDemand[C] {
	d := &onDemand[C]{connect, make(chan C, 1)}
	var none C
	d.slot <- none
	return d
}

func (d *onDemand[C]) get(ctx context.Context) (none C, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	select {
	case client, open := <-d.slot:
		if !open {
			return none, errClosed
		}
		if client == none {
			client, err = d.connect(ctx)
		}
		d.slot <- client
		return client, err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

// discard closes the current client, so that the next get connects again.
func (d *onDemand[C]) discard() {
	client, open := <-d.slot
	if !open {
		return
	}
	var none C
	d.slot <- none
	if client != none {
		_ = client.Close()
	}
}

// close closes the current client, and makes every later get fail.
func (d *onDemand[C]) close() {
	var none C
	if client := <-d.slot; client != none {
		_ = client.Close()
	}
	close(d.slot)
}
