package replicas

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/replica"
)

// effects is what a call of the core wants done after the mutex is released.
type effects struct {
	acks  []ackWaiter
	write *replica.StateWrite
	read  bool
	role  bool
	hw    bool
	stir  bool // it follows, and may have something else to ask its leader
}

// drainLocked takes what the core wants.
func (p *Replica) drainLocked() effects {
	var fx effects
	for rd, ok := p.mu.core.Ready(); ok; rd, ok = p.mu.core.Ready() {
		if rd.Role != nil {
			role := *rd.Role
			p.mu.role, fx.role = &role, true
			p.leads.Store(role.Kind == replica.Leader)
		}
		if rd.Write != nil {
			w := *rd.Write
			w.State, w.Joins = w.State.Clone(), slices.Clone(w.Joins)
			fx.write = &w
		}
		fx.read = fx.read || rd.Read
		fx.hw = fx.hw || rd.HighWatermarkMoved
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
	all := fx.role || version != p.mu.version // also followers that have left the in-sync replicas
	if p.mu.version = version; fx.hw || all {
		p.wakeLocked(all || p.mu.referred)
	}
	fx.stir = p.mu.core.Role().Kind == replica.Follower
	if !p.mu.behind && p.mu.core.Behind() {
		p.mu.behind = true
		p.host.behind.add(p)
	}
	if fx.hw {
		p.host.moved.Store(true)
	}
	return fx
}

// wakeLocked wakes consumers that wait for the high watermark, and followers too if all.
func (p *Replica) wakeLocked(all bool) {
	for _, w := range p.mu.watchers {
		if all || !w.follower {
			w.w.Wake()
		} else {
			w.w.Note()
		}
	}
}

// carryOut does what the core wants. What it calls needs neither the log's lock nor the mutex, except on goroutines of its own.
func (p *Replica) carryOut(fx *effects) {
	for _, ack := range fx.acks {
		ack.done(ack.res)
	}
	if fx.role {
		p.host.wg.Go(func() { // the next to lock the log settles it; this makes sure that there is one
			p.lockLog()
			p.unlockLog()
		})
	}
	if fx.write != nil {
		p.writeState(fx.write)
	}
	if fx.stir {
		p.stir()
	}
	if fx.read {
		p.readState()
	}
}

// refused is the result of an append that did not happen.
func refused(code kerr.Code) backend.AppendResult {
	return backend.AppendResult{Code: code, BaseOffset: -1, LogAppendTime: -1, LogStart: -1}
}
