package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
)

// histLog is a history that is being made: sessions use registers, znodes that
// stay, ephemerals and watches, and what they heard is written down. A session
// has one goroutine; its watches' callbacks are another.
type histLog struct {
	t     testing.TB
	start time.Time

	mu       sync.Mutex
	ops      []histOp
	sessions int
	armed    int
	acked    int
}

const (
	histMadeDir = "/made" // what stays
	histLiveDir = "/live" // the ephemerals, one a session
)

func histPath(key int) string { return fmt.Sprintf("/r%d", key) }

func newHistLog(t testing.TB, first *zk.Client) *histLog {
	l := &histLog{t: t, start: time.Now()}
	for key := range histKeys {
		_, err := first.Create(t.Context(), histPath(key), nil, zk.Persistent)
		require.NoError(t, err)
	}
	for _, dir := range []string{histMadeDir, histLiveDir} {
		_, err := first.Create(t.Context(), dir, nil, zk.Persistent)
		require.NoError(t, err)
	}
	return l
}

func (l *histLog) now() int64 { return int64(time.Since(l.start)) }

func (l *histLog) add(op histOp) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ops = append(l.ops, op)
	if op.writes() && !op.unknown {
		l.acked++
	}
}

// written is how many writes were acknowledged.
func (l *histLog) written() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.acked
}

// histSession is one client's session in a history.
type histSession struct {
	*histLog
	cl   *zk.Client
	rng  *rand.Rand
	id   int
	n    int
	name string // in front of every value, and of the ephemeral
}

// session begins one, with a watch on everything and an ephemeral; nil if it has
// ended at once.
func (l *histLog) session(cl *zk.Client, rng *rand.Rand) *histSession {
	l.mu.Lock()
	l.sessions++
	s := &histSession{histLog: l, cl: cl, rng: rng, id: l.sessions, name: fmt.Sprint(l.sessions)}
	l.mu.Unlock()
	if s.failed("watch", cl.AddWatch(l.t.Context(), "/", zk.WatchRecursive, s.hear)) {
		return nil
	}
	s.add(histOp{session: s.id, kind: histResync, call: s.now()})
	s.make(histBorn, histLiveDir, zk.Ephemeral)
	return s
}

// hear writes down what the recursive watch tells of registers.
func (s *histSession) hear(ev zk.Event) {
	op := histOp{session: s.id, kind: histHeard, zxid: ev.Zxid, call: s.now()}
	switch ev.Type {
	case zk.EventResync:
		op.kind, op.zxid = histResync, 0
	case zk.EventDataChanged:
		var key int
		if n, _ := fmt.Sscanf(ev.Path, "/r%d", &key); n != 1 || ev.Zxid <= 0 { // what a one-shot watch has missed comes here, too
			return
		}
		op.keys = []int{key}
	default:
		return
	}
	s.add(op)
}

// failed says whether there was no answer, and complains about one that should not be.
func (s *histSession) failed(what string, err error) bool {
	if err != nil && !errors.Is(err, zk.ErrConnectionLoss) && !errors.Is(err, zk.ErrSessionExpired) {
		s.t.Errorf("session %d: %s: %v", s.id, what, err)
	}
	return err != nil
}

// end ends the session as its client would, or as the death of its client does.
func (s *histSession) end() {
	if s.rng.IntN(2) == 0 {
		s.cl.Abandon()
		return
	}
	op := histOp{session: s.id, kind: histClosed, call: s.now()}
	if s.cl.Close() == nil {
		op.ret = s.now()
		s.add(op)
	}
}

// do does something.
func (s *histSession) do() {
	s.n++
	key := s.rng.IntN(histKeys)
	other := (key + 1) % histKeys
	switch s.rng.IntN(13) {
	case 0, 1:
		s.write(-1, key)
	case 2:
		s.write(-1, key, other)
	case 3:
		if seen, ok := s.read(histRead, key); ok {
			s.write(seen.version, key)
		}
	case 4: // all or nothing: the second may be refused
		if seen, ok := s.read(histRead, other); ok {
			s.write(seen.version, key, other)
		}
	case 5, 6:
		s.read(histRead, key)
	case 7:
		s.read(histSync, key)
	case 8:
		s.snapshot()
	case 9:
		s.children(s.rng.IntN(2) == 0)
	case 10:
		s.arm(key)
	case 11:
		s.make(histMade, histMadeDir, zk.Persistent)
	case 12:
		s.burst()
	}
}

func (s *histSession) value() string { return fmt.Sprintf("%s-%d", s.name, s.n) }

// write sets registers; expect is the version that the last of them must have.
func (s *histSession) write(expect int32, keys ...int) {
	op := histOp{session: s.id, kind: histSet, keys: keys, value: s.value(), expect: expect, call: s.now()}
	var err error
	var res []zk.OpResult
	if len(keys) == 1 {
		var one zk.OpResult
		one, err = s.cl.Do(s.t.Context(), zk.SetOp(histPath(keys[0]), []byte(op.value), expect))
		res, op.zxid = []zk.OpResult{one}, one.Zxid
	} else {
		ops := []zk.Op{zk.SetOp(histPath(keys[0]), []byte(op.value), -1), zk.SetOp(histPath(keys[1]), []byte(op.value), expect)}
		res, err = s.cl.Multi(s.t.Context(), ops...)
	}
	if s.wrote(&op, err, res...) {
		s.add(op)
	}
}

// wrote notes what became of a write; false if it was not sent.
func (s *histSession) wrote(op *histOp, err error, res ...zk.OpResult) bool {
	op.ret = s.now()
	switch {
	case err == nil:
		op.zxid = res[0].Stat.Mzxid
		for j := range res {
			op.seen = append(op.seen, histValue{version: res[j].Stat.Version})
		}
	case errors.Is(err, zk.ErrBadVersion):
		op.refused = true
	case errors.Is(err, zk.ErrConnectionLoss):
		op.unknown, op.ret, op.zxid = true, histNever, 0
	default:
		s.failed("write", err)
		return false
	}
	return true
}

// burst writes without waiting for the answers: they are done in their order.
func (s *histSession) burst() {
	ops, sent := make([]histOp, 2+s.rng.IntN(4)), make([]bool, 6)
	var wg sync.WaitGroup
	for i := range ops {
		op := &ops[i]
		s.n++
		*op = histOp{session: s.id, kind: histSet, keys: []int{s.rng.IntN(histKeys)}, value: s.value(), expect: -1, call: s.now()}
		wg.Add(1)
		s.cl.Go(s.t.Context(), zk.SetOp(histPath(op.keys[0]), []byte(op.value), -1), func(res zk.OpResult) {
			defer wg.Done()
			sent[i] = s.wrote(op, res.Err, res)
		})
	}
	wg.Wait()
	for i := range ops {
		if sent[i] {
			s.add(ops[i])
		}
	}
}

// make makes a znode whose name is the value.
func (s *histSession) make(kind histKind, dir string, mode zk.CreateMode) {
	op := histOp{session: s.id, kind: kind, value: s.value(), call: s.now()}
	res, err := s.cl.Do(s.t.Context(), zk.CreateOp(dir+"/"+op.value, nil, mode))
	op.ret, op.zxid = s.now(), res.Zxid
	if s.failed("create", err) {
		if !errors.Is(err, zk.ErrConnectionLoss) {
			return // it was not sent
		}
		op.unknown, op.ret, op.zxid = true, histNever, 0
	}
	s.add(op)
}

func (s *histSession) read(kind histKind, key int) (histValue, bool) {
	op := histOp{session: s.id, kind: kind, keys: []int{key}, call: s.now()}
	if kind == histSync && s.failed("sync", s.cl.Sync(s.t.Context(), "/")) {
		return histValue{}, false
	}
	res, err := s.cl.Do(s.t.Context(), zk.GetOp(histPath(key)))
	if s.failed("get", err) {
		return histValue{}, false
	}
	op.ret, op.zxid = s.now(), res.Zxid
	op.seen = []histValue{{string(res.Data), res.Stat.Version, res.Stat.Mzxid}}
	s.add(op)
	return op.seen[0], true
}

func (s *histSession) snapshot() {
	op := histOp{session: s.id, kind: histSnap, call: s.now()}
	var ops []zk.Op
	for key := range histKeys {
		op.keys = append(op.keys, key)
		ops = append(ops, zk.GetOp(histPath(key)))
	}
	res, err := s.cl.MultiRead(s.t.Context(), ops...)
	if s.failed("multiRead", err) {
		return
	}
	op.ret = s.now()
	for _, one := range res {
		op.seen = append(op.seen, histValue{string(one.Data), one.Stat.Version, one.Stat.Mzxid})
	}
	s.add(op)
}

// children reads which ephemerals there are; it returns nil if that failed.
func (s *histSession) children(synced bool) []string {
	op := histOp{session: s.id, kind: histLive, synced: synced, call: s.now()}
	if synced && s.failed("sync", s.cl.Sync(s.t.Context(), "/")) {
		return nil
	}
	res, err := s.cl.Do(s.t.Context(), zk.ChildrenOp(histLiveDir))
	if s.failed("children", err) {
		return nil
	}
	op.ret, op.zxid, op.names = s.now(), res.Zxid, append([]string{}, res.Children...)
	s.add(op)
	return op.names
}

// arm leaves a one-shot watch at a register.
func (s *histSession) arm(key int) {
	s.mu.Lock()
	s.armed++
	armed := s.armed
	s.mu.Unlock()
	op := histOp{session: s.id, kind: histRead, keys: []int{key}, armed: armed, call: s.now()}
	data, stat, err := s.cl.Get(s.t.Context(), histPath(key), zk.Watch(func(ev zk.Event) {
		if ev.Type != zk.EventSession {
			s.add(histOp{session: s.id, kind: histFired, keys: []int{key}, armed: armed, zxid: ev.Zxid, call: s.now()})
		}
	}))
	if s.failed("get and watch", err) {
		return
	}
	op.ret, op.seen = s.now(), []histValue{{string(data), stat.Version, stat.Mzxid}}
	s.add(op)
}

// settle reads on one server what everybody must agree on at the end: when the
// sessions that were given up have ended, there is no ephemeral left.
func (l *histLog) settle(cl *zk.Client, patience time.Duration) {
	l.mu.Lock()
	l.sessions++
	s := &histSession{histLog: l, cl: cl, id: l.sessions}
	l.mu.Unlock()
	for key := range histKeys {
		_, ok := s.read(histSync, key)
		require.True(l.t, ok)
	}
	l.checkMade(cl)
	for begun := time.Now(); ; <-time.After(20 * time.Millisecond) {
		names := s.children(true)
		if names != nil && len(names) == 0 {
			return
		}
		require.Less(l.t, time.Since(begun), patience, "ephemerals of dead sessions: %v", names)
	}
}

// checkMade demands that all that was made and acknowledged is there, and no more
// than was tried.
func (l *histLog) checkMade(cl *zk.Client) {
	names, _, err := cl.Children(l.t.Context(), histMadeDir)
	require.NoError(l.t, err)
	there := make(map[string]bool, len(names))
	for _, name := range names {
		there[name] = true
	}
	tried := 0
	for i := range l.ops {
		op := &l.ops[i]
		if op.kind != histMade {
			continue
		}
		tried++
		require.True(l.t, op.unknown || there[op.value], "%s/%s was acknowledged and is not there", histMadeDir, op.value)
		delete(there, op.value)
	}
	require.Empty(l.t, there, "of %d", tried)
}

// counts says how much of what a history holds.
func (l *histLog) counts() map[string]int {
	n := map[string]int{"sessions": l.sessions}
	for i := range l.ops {
		op := &l.ops[i]
		n["operations"]++
		switch {
		case op.unknown:
			n["unknown"]++
		case op.refused && len(op.keys) > 1:
			n["refused multis"]++
		}
		n[op.kind.String()]++
	}
	return n
}

// lives connects one client after the other, until stop, and has each live a life.
func (l *histLog) lives(stop <-chan struct{}, rng *rand.Rand, cfg func() zk.ClientConfig, pause func()) {
	for {
		ctx, cancel := context.WithTimeout(l.t.Context(), time.Minute)
		cl, err := zk.Connect(ctx, cfg())
		cancel()
		if err != nil {
			l.t.Errorf("connect: %v", err)
			return
		}
		s := l.session(cl, rng)
		if s == nil {
			cl.Close()
			continue
		}
		for life := 20 + rng.IntN(200); life > 0 && cl.Err() == nil; life-- {
			select {
			case <-stop:
				s.end()
				return
			default:
				pause()
				s.do()
			}
		}
		s.end()
	}
}
