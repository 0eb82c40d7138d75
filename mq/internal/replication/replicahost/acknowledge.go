package replicahost

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// The core, a replica's state machine, runs under the replica's mutex and does no I/O. Invariant: no producer's
// callback and no request to ZooKeeper runs under that mutex.
//
//  1. After each call of the core, drainLocked collects what the core asks for.
//  2. The caller releases the mutex.
//  3. carryOut responds to producers, and starts the other work.

// effects is the work that a call of the core leaves for after the mutex is released.
type effects struct {
	acks              []ackWaiter
	write             *replicastate.StateWrite
	readState         bool
	roleChanged       bool
	suspensionChanged bool // a suspension has begun or ended
	watermarkMoved    bool // the high watermark has moved
	markDirty         bool // the replica follows, and its fetch position may have changed
}

// drainLocked collects the core's pending effects.
func (p *Replica) drainLocked() effects {
	var fx effects
	for rd, ok := p.mu.core.Ready(); ok; rd, ok = p.mu.core.Ready() {
		if rd.Role != nil {
			role := *rd.Role
			p.mu.role = &role
			fx.roleChanged = true
		}
		if rd.SuspensionMoved {
			p.suspensionChanges.Add(1)
			fx.suspensionChanged = true
		}
		if rd.Role != nil || rd.SuspensionMoved {
			p.leads.Store(p.mu.core.Role().Kind == replicastate.Leader && !p.mu.core.Suspended())
		}
		if rd.Write != nil {
			w := *rd.Write
			w.State = w.State.Clone()
			w.Joins = slices.Clone(w.Joins)
			fx.write = &w
		}
		fx.readState = fx.readState || rd.Read
		fx.watermarkMoved = fx.watermarkMoved || rd.HighWatermarkMoved
		for _, a := range rd.Acks {
			if w, ok := p.mu.acks[a.Token]; ok {
				delete(p.mu.acks, a.Token)
				if a.Code != kerr.None {
					w.res = backend.AppendResult{Code: a.Code, BaseOffset: -1, LogAppendTime: -1, LogStart: -1}
				}
				fx.acks = append(fx.acks, w)
			}
		}
	}

	_, version := p.mu.core.State()
	all := fx.roleChanged || fx.suspensionChanged || version != p.mu.wokenAtVersion // also wakes followers that have left the ISR
	p.mu.wokenAtVersion = version
	if fx.watermarkMoved || all {
		p.wakeLocked(all || p.mu.followersServeReads)
	}

	fx.markDirty = p.mu.core.Role().Kind == replicastate.Follower
	if !p.mu.behind && p.mu.core.Behind() {
		p.mu.behind = true
		p.shared.behind.Add(p)
	}
	if fx.watermarkMoved {
		p.shared.watermarks.dirty.Store(true)
	}
	return fx
}

// wakeLocked wakes the consumers that wait for the high watermark. If all is set, it wakes the followers too.
func (p *Replica) wakeLocked(all bool) {
	for _, w := range p.mu.watchers {
		if all || !w.follower {
			w.w.Wake()
		} else {
			w.w.Note()
		}
	}
}

// carryOut performs effects. It needs neither the log's lock nor the mutex, except in goroutines that it starts.
func (p *Replica) carryOut(fx *effects) {
	for _, ack := range fx.acks {
		ack.done(ack.res)
	}
	if fx.roleChanged {
		p.shared.wg.Go(func() { // whoever locks the log next applies the role; this makes sure that somebody does
			p.lockLog()
			p.unlockLog()
		})
	}
	if fx.suspensionChanged {
		p.announceSuspension()
	}
	if fx.write != nil {
		p.writeState(fx.write)
	}
	if fx.markDirty {
		p.markDirty()
	}
	if fx.readState {
		p.shared.readState(p)
	}
}

// refused returns the result of an append that was rejected.
func refused(code kerr.Code) backend.AppendResult {
	return backend.AppendResult{Code: code, BaseOffset: -1, LogAppendTime: -1, LogStart: -1}
}
