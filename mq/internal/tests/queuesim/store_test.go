package queuesim

import (
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// store is a sharepartition.Store with its log.
type store struct {
	*world
	machine *sharepartition.Store
	log     []fsm.Record
	writes  []fsm.Write
	waiting []func(share.Response) // by token, from 1
}

// failOver gives the log to a new store. Some of what the last one was writing may be in it.
func (s *store) failOver() {
	for _, w := range s.writes[:s.rng.IntN(len(s.writes)+1)] {
		s.log = append(s.log, w.Records...)
	}
	s.machine, s.writes = sharepartition.NewStore(), nil
	for _, r := range s.log {
		s.assert(s.machine.Load(0, r.Key, r.Value) == nil, "a record cannot be loaded")
	}
}

func (s *store) compact() {
	n, last := s.rng.IntN(len(s.log)+1), map[string]int{}
	for i, r := range s.log[:n] {
		last[string(r.Key)] = i
	}
	i := -1
	s.log = slices.DeleteFunc(s.log, func(r fsm.Record) bool { i++; return i < n && last[string(r.Key)] != i })
	s.engine.Mark("compacted")
}

func (s *store) call(c share.Call, done func(share.Response)) {
	c.Group = group
	s.deliverUnreliably(func() {
		parsed, err := share.ParseCall(c.Encode())
		s.assert(err == nil, "a call cannot be read: %+v", c)
		s.waiting = append(s.waiting, done)
		s.machine.Serve(s.now(), fsm.Token(len(s.waiting)), &parsed)
		s.drain()
	})
}

func (s *store) drain() {
	rd, _ := s.machine.Ready()
	for _, w := range rd.Writes {
		s.writes = append(s.writes, w)
		s.engine.After(sim.Exp(s.rng, 3*time.Millisecond), s.replicate)
	}
	for _, r := range rd.Replies {
		a := r.Value.(share.Response)
		a, err := share.ParseResponse(a.Encode())
		s.assert(err == nil, "an answer cannot be read")
		s.deliverUnreliably(func() { s.waiting[r.Token-1](a) })
	}
}

func (s *store) replicate() {
	if len(s.writes) == 0 {
		return
	}
	w, code := s.writes[0], kerr.None
	s.writes = s.writes[1:]
	if s.drawFault(0.03) {
		code = kerr.CoordinatorNotAvailable
		s.engine.Mark("write failed")
	} else {
		s.log = append(s.log, w.Records...)
	}
	if key := w.Records[0].Key; key[len(key)-1] > 0 {
		s.engine.Mark("change in a slot")
	}
	s.machine.Written(w.ID, 0, code)
	s.drain()
}
