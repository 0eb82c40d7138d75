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
	firstAck          ackWaiter // apart from the others, to save an allocation; done is nil if there is none
	laterAcks         []ackWaiter
	write             *replicastate.StateWrite
	readState         bool
	roleChanged       bool
	suspensionChanged bool // a leader that may have been replaced has begun or ceased to refuse clients
	watermarkMoved    bool // the high watermark has moved
	notifyFetcher     bool // the replica follows, and its fetch position may have changed
}

// drainLocked collects the core's pending effects.
func (p *Replica) drainLocked() effects {
	var fx effects
	for rd, ok := p.mu.core.Ready(); ok; rd, ok = p.mu.core.Ready() {
		if rd.Role != nil {
			role := *rd.Role
			p.mu.pendingRole = &role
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
			waiter, waits := p.mu.acks[a.Token]
			if !waits {
				continue
			}
			delete(p.mu.acks, a.Token)
			if a.Code != kerr.None {
				waiter.res = refused(a.Code)
			}
			if fx.firstAck.done == nil {
				fx.firstAck = waiter
			} else {
				fx.laterAcks = append(fx.laterAcks, waiter)
			}
		}
	}

	_, version := p.mu.core.State()
	stateChanged := fx.roleChanged || fx.suspensionChanged || version != p.mu.wokenAtVersion
	p.mu.wokenAtVersion = version
	switch {
	case stateChanged: // a follower may have left the ISR, for example
		p.wakeAllLocked()
	case fx.watermarkMoved && p.mu.followersServeReads: // their consumers need the new high watermark at once
		p.wakeAllLocked()
	case fx.watermarkMoved:
		p.wakeConsumersLocked()
	}

	fx.notifyFetcher = p.mu.core.Role().Kind == replicastate.Follower
	if !p.mu.queuedForTick && p.mu.core.Behind() { // the core runs a timeout, as for a lagging follower
		p.mu.queuedForTick = true
		p.shared.toTick.Add(p)
	}
	if fx.watermarkMoved {
		p.shared.watermarks.dirty.Store(true)
	}
	return fx
}

// wakeAllLocked wakes the waiting fetches of consumers and followers.
func (p *Replica) wakeAllLocked() {
	for _, w := range p.mu.watchers {
		w.w.Wake()
	}
}

// wakeConsumersLocked wakes the waiting fetches of consumers. A follower's fetch only notes the change, which is not
// worth a response of its own.
func (p *Replica) wakeConsumersLocked() {
	for _, w := range p.mu.watchers {
		if w.follower {
			w.w.Note()
		} else {
			w.w.Wake()
		}
	}
}

// queueAckLocked makes w wait until the log is as safe up to end as acks demands, or the leader epoch ends. The core
// knows the waiter only by a token, which it hands back to drainLocked.
func (p *Replica) queueAckLocked(epoch int32, end int64, acks int16, w ackWaiter) {
	p.mu.lastAckToken++
	token := p.mu.lastAckToken
	p.mu.acks[token] = w
	switch acks {
	case acksOwn: // the broker's own write: like acks=all, but it waits on if the ISR gets too small
		p.mu.core.WaitReplicated(epoch, end, token)
	case acksAll:
		p.mu.core.WaitAll(epoch, end, token)
	default:
		p.mu.core.WaitSynced(epoch, end, token)
	}
}

// carryOut performs effects. It needs neither the log's lock nor the mutex, except in goroutines that it starts.
func (p *Replica) carryOut(fx *effects) {
	if fx.firstAck.done != nil {
		fx.firstAck.done(fx.firstAck.res)
	}
	for _, ack := range fx.laterAcks {
		ack.done(ack.res)
	}
	if fx.roleChanged {
		p.shared.wg.Go(func() { // locking the log applies the new role to it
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
	if fx.notifyFetcher {
		p.notifyFetcher()
	}
	if fx.readState {
		p.shared.readState(p)
	}
}

// refused returns the result of an append that was rejected.
func refused(code kerr.Code) backend.AppendResult {
	return backend.AppendResult{Code: code, BaseOffset: -1, LogAppendTime: -1, LogStart: -1}
}
