package sicknode

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
)

const registerPath = "/register"

// registerState is a znode's version, and the id of its data.
type registerState struct {
	version int32
	id      int
}

// registerOp is a read that returned state, or a write of state.id on the condition of state.version.
type registerOp struct {
	write   bool
	state   registerState
	outcome outcome // refused: the version was another
}

var registerModel = porcupine.Model{
	Init: func() any { return registerState{} },
	Step: func(state, input, _ any) (bool, any) {
		s, op := state.(registerState), input.(registerOp)
		switch {
		case !op.write:
			return s == op.state, s
		case s.version != op.state.version:
			return op.outcome != acknowledged, s
		default: // an unknown write that never happened takes its turn after all others
			return op.outcome != refused, registerState{s.version + 1, op.state.id}
		}
	},
}

// operation places op in time. A write with an unknown outcome may take effect at any later time.
func operation(op registerOp, call, done int64) porcupine.Operation {
	if op.outcome == unknown {
		done = math.MaxInt64
	}
	return porcupine.Operation{Input: op, Call: call, Return: done}
}

// checkRegister demands that the history is linearizable. A check that times out has failed.
func checkRegister(ops []porcupine.Operation) error {
	if result := porcupine.CheckOperationsTimeout(registerModel, ops, 2*patience); result != porcupine.Ok {
		return fmt.Errorf("the register's history of %d operations is not shown to be linearizable: %s", len(ops), result)
	}
	return nil
}

// register is one znode that a client at each server reads, and writes on the condition of the version that it read.
type register struct {
	servers []string
	began   time.Time
	spreads atomic.Int64 // the calls of spreadSessions
	lastID  atomic.Int64

	mu  sync.Mutex
	ops []porcupine.Operation
}

func startRegister(r *run, l *load) *register {
	g := &register{began: time.Now()}
	for _, n := range r.nodes {
		g.servers = append(g.servers, n.address(n.ports.zookeeper))
	}
	g.atServer(r, g.servers[0], func(ctx context.Context, session *zk.Client) error {
		if _, err := session.Create(ctx, registerPath, payload(0), zk.Persistent); !errors.Is(err, zk.ErrNodeExists) {
			return err
		}
		return nil
	})
	for i, server := range g.servers {
		c := &registerClient{register: g, home: server, writes: r.meter.flow("register", "write", i)}
		l.repeat(r, func(round int) { c.step(r.ctx, round) })
		l.readers.Go(func() {
			l.writers.Wait()
			c.close()
		})
	}
	return g
}

// atServer calls f with a session at one server, until it succeeds.
func (g *register) atServer(r *run, server string, f func(context.Context, *zk.Client) error) {
	r.awaitCall("the register at "+server, func(ctx context.Context) error {
		session, err := zk.Connect(ctx, zk.ClientConfig{Servers: []string{server}})
		if err != nil {
			return err
		}
		defer session.Close()
		return f(ctx, session)
	})
}

// spreadSessions sends every client back to its own server, so that the next victim has one.
func (g *register) spreadSessions() { g.spreads.Add(1) }

func (g *register) now() int64 { return int64(time.Since(g.began)) }

func (g *register) record(op registerOp, call int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.ops = append(g.ops, operation(op, call, g.now()))
}

func (g *register) read(ctx context.Context, session *zk.Client) (registerState, error) {
	call := g.now()
	if err := session.Sync(ctx, registerPath); err != nil {
		return registerState{}, err
	}
	data, stat, err := session.Get(ctx, registerPath)
	if err != nil {
		return registerState{}, err
	}
	state := registerState{stat.Version, entryOf(0, 0, nil, data).id}
	g.record(registerOp{state: state}, call)
	return state, nil
}

// write returns nil also if the version was another: the ensemble has then served the request.
func (g *register) write(ctx context.Context, session *zk.Client, version int32) error {
	op, call := registerOp{write: true, state: registerState{version, int(g.lastID.Add(1))}}, g.now()
	_, err := session.Set(ctx, registerPath, payload(op.state.id), version)
	if errors.Is(err, zk.ErrBadVersion) {
		op.outcome, err = refused, nil
	} else if err != nil {
		op.outcome = unknown
	}
	g.record(op, call)
	return err
}

// finish reads the register at every server, and checks the history.
func (g *register) finish(r *run) {
	var last registerState
	for _, server := range g.servers {
		g.atServer(r, server, func(ctx context.Context, session *zk.Client) (err error) {
			last, err = g.read(ctx, session)
			return err
		})
	}
	g.mu.Lock()
	ops := slices.Clone(g.ops)
	g.mu.Unlock()
	if err := checkRegister(ops); err != nil || last.version == 0 {
		r.t.Fatalf("at version %d: %v", last.version, err)
	}
	r.logf("register: %d operations, %d of them writes that took effect; linearizable", len(ops), last.version)
}

// registerClient belongs to one goroutine. It starts a new session when the last has expired, as a program would.
type registerClient struct {
	*register
	home   string
	writes *flow

	session *zk.Client
	spread  int64 // register.spreads when the session began
	version int32 // the last that it read
}

// step reads in even rounds and writes in odd ones, so that other clients come between.
func (c *registerClient) step(ctx context.Context, round int) {
	if spread := c.spreads.Load(); c.session == nil || c.session.Err() != nil || c.spread != spread {
		c.close()
		session, err := zk.Connect(ctx, zk.ClientConfig{Servers: c.servers, Network: &homeFirst{home: c.home, until: time.Now().Add(time.Second)}})
		if err != nil {
			c.writes.note(err)
			return
		}
		c.session, c.spread = session, spread
	}
	if round%2 == 1 {
		c.writes.note(c.write(ctx, c.session, c.version))
	} else if state, err := c.read(ctx, c.session); err != nil {
		c.writes.note(err)
	} else {
		c.version = state.version
	}
}

func (c *registerClient) close() {
	if c.session != nil {
		_ = c.session.Close() // otherwise the session expires
		c.session = nil
	}
}

// homeFirst is TCP, but for a moment it dials only one server.
type homeFirst struct {
	harness.TCPNetwork
	home  string
	until time.Time
}

func (h *homeFirst) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if address != h.home && time.Now().Before(h.until) {
		return nil, errors.New("not the client's own server")
	}
	return h.TCPNetwork.DialContext(ctx, network, address)
}
