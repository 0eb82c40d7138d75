package zksession

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/spawn"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/core/controller"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/zk"
)

// The core (package controller) is a state machine without I/O. Every input takes the same way:
//
//  1. step passes a znode, a request or a result to the core, and collects the core's output.
//  2. carryOut starts the ZooKeeper writes and reads of that output, and delivers its replies.
//  3. The result of each write or read goes back to the core through step.

// Controller carries out what the broker's controller core decides, both as the controller and as a candidate. It lasts
// as long as one ZooKeeper session.
//
// The mutex guards the core. Effects are collected under it and carried out after it is released.
type Controller struct {
	cfg    *brokercfg.Config
	zk     *zk.Client
	dialer *peer.Dialer
	image  func() *metadata.Image
	log    *slog.Logger
	ctx    context.Context // ends with the session
	wg     *spawn.Group
	began  time.Time
	// peersChanged wakes watchPeers, which watches the brokers that the core names, to notice quickly when one dies.
	peersChanged chan struct{}
	// lastHangUp is the latest closed connection of a watched broker; nil before the first.
	lastHangUp atomic.Pointer[hangUp]

	mu struct {
		sync.Mutex
		core    *controller.Controller
		stopped bool
		token   uint64                           // the id of the last request of Ask
		waiting map[uint64]chan controller.Reply // by token
	}
}

func newController(ctx context.Context, wg *spawn.Group, c *zk.Client, view *View) *Controller {
	cfg := view.cfg.Broker
	r := &Controller{zk: c, cfg: cfg, dialer: view.cfg.Dialer, image: view.Image, log: cfg.Logger, ctx: ctx, wg: wg, peersChanged: make(chan struct{}, 1)}
	r.began = time.Now()
	r.mu.core = controller.New(controller.Config{
		Broker: cfg.BrokerID, Rand: view.cfg.Random(), UncleanElection: cfg.UncleanLeaderElectionEnable, ClusterPartitionsMax: cfg.ClusterPartitionsMax,
		KeepTopics: !cfg.DeleteTopicEnable,
	})
	r.mu.waiting = map[uint64]chan controller.Reply{}
	return r
}

// put and remove tell the core of each znode that the session has read, or has found missing.
func (r *Controller) put(n controller.Node) {
	r.step(func(c *controller.Controller) { c.Put(n) })
}

func (r *Controller) remove(path string) {
	r.step(func(c *controller.Controller) { c.Remove(path, 0) }) // the zxid 0 means now
}

// start makes the broker a candidate.
func (r *Controller) start(nowMillis int64) {
	r.step(func(c *controller.Controller) { c.Start(r.zk.SessionID(), nowMillis) })
	r.wg.Go(r.watchPeers)
	if r.cfg.AutoLeaderRebalanceEnable {
		r.wg.Go(r.balance)
	}
}

// balance periodically returns leadership to the preferred replicas. Without it, the broker that restarts last would
// lead nothing.
func (r *Controller) balance() {
	for retry.Sleep(r.ctx, r.cfg.LeaderImbalanceCheckInterval) == nil {
		r.step(func(c *controller.Controller) {
			c.Rebalance(r.cfg.LeaderImbalancePercentage)
		})
	}
}

// Stop ends the broker's time as controller or candidate. Requests that wait fail with NOT_CONTROLLER.
func (r *Controller) Stop() {
	r.step(func(c *controller.Controller) { c.Stop() })
	r.mu.Lock()
	r.mu.stopped = true
	waiting := r.mu.waiting
	r.mu.waiting = map[uint64]chan controller.Reply{}
	r.mu.Unlock()
	for token, ch := range waiting {
		ch <- controller.Reply{Token: token, Code: kerr.NotController}
	}
}

// Report sets the broker's report on its disks and links.
func (r *Controller) Report(report zklayout.Report) {
	r.step(func(c *controller.Controller) { c.Report(report) })
}

// TolerateStalls sets whether brokers with stalled disks keep their leaderships, and the controller role, for now.
func (r *Controller) TolerateStalls(tolerateStalls bool) {
	r.step(func(c *controller.Controller) { c.TolerateStalls(tolerateStalls) })
}

// Active reports whether this broker is the controller.
func (r *Controller) Active() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.core.Role().Active
}

// step calls the core and carries out the effects.
func (r *Controller) step(fn func(*controller.Controller)) {
	r.mu.Lock()
	if r.mu.stopped {
		r.mu.Unlock()
		return
	}
	fn(r.mu.core)
	var todo []controller.Ready
	for rd, ok := r.mu.core.Ready(); ok; rd, ok = r.mu.core.Ready() {
		todo = append(todo, rd)
	}
	r.mu.Unlock()
	for i := range todo {
		r.carryOut(&todo[i])
	}
}

// noSpacePause is the pause after a write for which the ensemble's disks or quotas had no space.
const noSpacePause = 250 * time.Millisecond

// carryOut starts writes and reads, and delivers replies. It does not wait for anything.
func (r *Controller) carryOut(rd *controller.Ready) {
	if rd.Role != nil {
		r.log.Debug("controller", "active", rd.Role.Active, "epoch", rd.Role.Epoch)
	}
	for _, id := range rd.Suspected {
		r.log.Info("a broker refuses connections: other in-sync replicas take over", "suspected", id)
	}
	for _, note := range rd.Notes {
		r.log.Warn("the controller skips a znode or a topic", "reason", note,
			"cure", "correct or delete the znode or the topic that the reason names")
	}
	if rd.Watch { // the core may want other brokers watched
		wake.Up(r.peersChanged)
	}

	for _, reply := range rd.Replies {
		r.mu.Lock()
		ch := r.mu.waiting[reply.Token]
		delete(r.mu.waiting, reply.Token)
		r.mu.Unlock()
		if ch != nil {
			ch <- reply
		}
	}

	for i := range rd.Writes {
		r.startWrite(&rd.Writes[i])
	}
	if paths := rd.Reads; len(paths) > 0 {
		r.wg.Go(func() { r.readAgain(paths) })
	}
}

// startWrite sends a multi, and passes its outcome to the core when that arrives.
func (r *Controller) startWrite(w *controller.Write) {
	id, reason := w.ID, w.Reason
	r.zk.GoMulti(r.ctx, func(_ []zk.OpResult, err error) {
		outcome := OutcomeOf(err)
		if outcome != zklayout.Committed {
			r.log.Debug("controller write", "reason", reason, "outcome", outcome.String(), "err", err)
		}
		// Unlike other refusals this one is temporary, so the core must not give the topic up.
		if errors.Is(err, zk.ErrQuotaExceeded) {
			r.log.Warn("the ensemble has no space for a change, which will be retried", "change", reason, "err", err,
				"cure", "free space on the ZooKeeper servers' disks, delete topics or znodes, or raise TreeBytesMax in zk.Config, "+
					"which is NodeConfig.Server of StartNode")
			time.AfterFunc(noSpacePause, func() { r.step(func(c *controller.Controller) { c.NoSpace(id) }) })
			return
		}
		r.step(func(c *controller.Controller) { c.Done(id, outcome) })
	}, Ops(r.cfg, w.Ops)...)
}

// readAgain reads znodes for the core, after a sync.
func (r *Controller) readAgain(paths []string) {
	synced := r.zk.Sync(r.ctx, "/") == nil
	for _, path := range paths {
		ok := synced && r.readZnode(path) == nil
		if !ok { // the core repeats a failed read at once, so the pause must be here
			_ = retry.Sleep(r.ctx, RetryPause)
		}
		if r.ctx.Err() != nil {
			return
		}
		r.step(func(c *controller.Controller) { c.ReadDone(path, ok) })
	}
}

// readZnode tells the core a znode's value, or that the znode does not exist.
func (r *Controller) readZnode(path string) error {
	data, st, err := r.zk.Get(r.ctx, path)
	if errors.Is(err, zk.ErrNoNode) {
		r.remove(path)
		return nil
	}
	if err != nil {
		return err
	}
	r.put(controller.Node{Path: path, Data: data, Version: st.Version, Mzxid: st.Mzxid, Owner: st.EphemeralOwner})
	return nil
}

// Ask passes a request to the core and waits for its reply.
func (r *Controller) Ask(ctx context.Context, fn func(c *controller.Controller, token uint64)) controller.Reply {
	ch := make(chan controller.Reply, 1)
	r.mu.Lock()
	if r.mu.stopped {
		r.mu.Unlock()
		return controller.Reply{Code: kerr.NotController}
	}
	r.mu.token++
	token := r.mu.token
	r.mu.waiting[token] = ch
	r.mu.Unlock()
	r.step(func(c *controller.Controller) { fn(c, token) })
	select {
	case reply := <-ch:
		return reply
	case <-ctx.Done():
	case <-r.ctx.Done():
	}
	r.mu.Lock()
	delete(r.mu.waiting, token)
	r.mu.Unlock()
	return controller.Reply{Token: token, Code: kerr.RequestTimedOut, Text: "the outcome is unknown"}
}
