//go:build integration

package server

import (
	"context"
	"encoding/binary"
	"io"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/snapshot"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/watch"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// What follows is for the tests of package server_test, which stand outside because their client imports this package.
const (
	GatherRounds   = yieldsAfterBatch
	PasswordBytes  = passwordBytes
	PeerNonceBytes = 16
	StartWait      = startWait
)

// SnapshotOf writes a tree as a snapshot has it.
func SnapshotOf(t *tree.Tree) func(io.Writer) error {
	return snapshot.Take(t, nil, nil).Stream
}

// Config is the configuration with its defaults.
func (s *Server) Config() servercfg.Config { return s.cfg }

// Loop is a server on its loop's goroutine.
type Loop = loop

// OnLoop runs f on the loop's goroutine and waits for it.
func (s *Server) OnLoop(ctx context.Context, f func(*Loop)) bool { return s.onLoop(ctx, f) }

// Peer is the protocol's state.
func (s *loop) Peer() *zab.Peer { return s.zab }

// ProposeAsIs proposes a configuration without mending it, as released servers do.
func (s *loop) ProposeAsIs(m membership.Membership) error {
	return s.proposeAsIs(m, logentry.Envelope{Origin: zab.ServerID(s.cfg.ID)}, true)
}

// PeerDown tells the server that a connection with a peer has ended.
func (s *Server) PeerDown(id zab.ServerID) {
	s.inbox.pushFromPeers([]peer.Event{{Kind: peer.EventUnreachable, Peer: id}})
}

// Told returns what the server says of itself to others: whether it holds nothing, and its accepted epoch.
func (s *Server) Told() (empty bool, accepted uint32) {
	c := s.peers.Info()
	return c.Has(peer.InfoEmpty), c.Accepted
}

// Request asks for a write.
func (s *loop) Request(txn []byte, done func(jute.Code)) {
	s.onRequest(&submission{kind: peer.WorkWrite, txn: txn, done: func(o outcome) { done(o.code) }})
}

// MovePeer has the server look for a peer elsewhere.
func (s *loop) MovePeer(to membership.ServerSpec) { s.peers.Connect(to, true) }

// Disputed says whether others contradict the state of this leader.
func (s *loop) Disputed() bool { return s.digests.Disputed() }

// Gathers is how many more rounds begin by yielding.
func (s *loop) Gathers() int { return s.yieldsLeft }

// AppliedBytes is what was applied since the last snapshot.
func (s *loop) AppliedBytes() int { return s.snapshots.bytesSinceSnapshot }

// TreeBytes is about what a snapshot would have.
func (s *Server) TreeBytes() int { return s.treeBytes() }

// Write asks for a write and waits for what became of it.
func (s *Server) Write(ctx context.Context, txn []byte) (jute.Code, bool) {
	o, ok := s.front.submitAndWait(ctx, &submission{kind: peer.WorkWrite, txn: txn})
	return o.code, ok
}

// AskReconfig asks for another configuration, as a client would, and waits for no answer.
func (s *Server) AskReconfig(txn []byte) {
	s.inbox.push(event{kind: eventSubmission, submission: &submission{kind: peer.WorkReconfig, txn: txn, done: func(outcome) {}}})
}

// Tree is what clients read.
func (s *Server) Tree() *tree.Tree { return s.tree.Load() }

// CopyTree returns a copy of the tree.
func (s *loop) CopyTree() (*tree.Tree, error) {
	t := tree.NewLoader(s.cfg.TreeConfig())
	if err := snapshot.Take(s.tree.Load(), nil, nil).Stream(t); err != nil {
		return nil, err
	}
	return t.Finish()
}

// ReplaceTree applies a transaction to t, as if it were the newest one, and makes it the server's tree.
func (s *loop) ReplaceTree(t *tree.Tree, txn *tree.Txn) jute.Code {
	var res tree.Result
	t.Apply(int64(s.applied), txn, &res)
	s.front.publishMu.Lock()
	defer s.front.publishMu.Unlock()
	t.Publish(int64(s.applied))
	s.tree.Store(t)
	s.digests.Record(s.applied, t.Digest())
	return res.Err
}

// PeerAddresses are where the server hears its peers.
func (s *Server) PeerAddresses() []string { return s.Listeners.PeerAddrs() }

// Held is what a server keeps for its clients.
type Held struct {
	Connections, Requests, Clients, Sessions int
	Watches                                  watch.Stats
}

// Held returns what the server keeps for its clients by now.
func (s *Server) Held() Held {
	s.front.publishMu.RLock()
	defer s.front.publishMu.RUnlock()
	return Held{s.front.connections.Count(), s.front.outstanding.InUse(), len(s.front.clients), len(s.front.bySession), s.front.watches.Stats()}
}

// PeerHello is what one server says to another at first.
func PeerHello(from, to zab.ServerID, address string, hasSecret bool) []byte {
	b := []byte("VVZB\x03\x00")
	if hasSecret {
		b[5] = 1
	}
	b = binary.BigEndian.AppendUint64(b, uint64(from))
	b = binary.BigEndian.AppendUint64(b, uint64(to))
	b = append(b, make([]byte, PeerNonceBytes)...)
	return append(append(b, byte(len(address))), address...)
}

// Ticks is how often the loop's timer has woken it.
func (s *loop) Ticks() int { return s.ticks }

// LagBehindHistory makes the leader act as if it had not applied all entries of earlier epochs.
func (s *loop) LagBehindHistory() { s.lead.inheritedZxid = s.applied + 1000 }

// CatchUpWithHistory ends LagBehindHistory.
func (s *loop) CatchUpWithHistory() { s.lead.inheritedZxid = s.applied }

// WakeAfter acts as if the process were paused while pause runs, and the timer fired then. It returns how far the
// session clock has moved.
func (s *loop) WakeAfter(pause func()) time.Duration {
	before := s.sessionClock.Load()
	pause()
	s.countSleptTicks()
	s.onTick()
	return time.Duration(s.sessionClock.Load() - before)
}
