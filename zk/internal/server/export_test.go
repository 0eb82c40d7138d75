package server

import (
	"context"
	"io"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/watch"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// What follows is for the tests of package server_test, which stand outside because their client imports this package.
const (
	EnsembleTickTime  = ensembleTickTime
	EnsembleSyncLimit = ensembleSyncLimit
	DigestsKept       = digestsKept
	GatherRounds      = gatherRounds
	PasswordBytes     = passwordBytes
	PeerNonceBytes    = peerNonceBytes
	SecretProperty    = secretProperty
	SecretBytes       = secretBytes
	StartWait         = startWait
)

var (
	ErrForeign = errForeign

	AppendEnvelope = appendEnvelope
)

// Envelope is what stands before a transaction in the log.
type Envelope = envelope

// SnapshotOf writes a tree as a snapshot has it.
func SnapshotOf(t *tree.Tree) func(io.Writer) error {
	return (&snapshotHandle{snap: t.Snapshot()}).writeTo
}

// SetCounterMax makes an epoch's counters end early.
func (c *Config) SetCounterMax(n uint32) { c.counterMax = n }

// Config is the configuration with its defaults.
func (s *Server) Config() Config { return s.cfg }

// Loop is a server on its loop's goroutine.
type Loop = loop

// OnLoop runs f on the loop's goroutine and waits for it.
func (s *Server) OnLoop(ctx context.Context, f func(*Loop)) bool { return s.onLoop(ctx, f) }

// Peer is the protocol's state.
func (s *loop) Peer() *zab.Peer { return s.peer }

// ProposeAsIs proposes a configuration without mending it, as released servers do.
func (s *loop) ProposeAsIs(m Membership) error {
	return s.proposeAsIs(m, envelope{Origin: zab.ServerID(s.cfg.ID)}, true)
}

// PeerDown tells the server that a connection with a peer has ended.
func (s *Server) PeerDown(id zab.ServerID) { s.peerDown(id) }

// Told returns what the server says of itself to others: whether it holds nothing, and its accepted epoch.
func (s *Server) Told() (empty bool, accepted uint32) {
	c := s.info.Load()
	return c.has(infoEmpty), c.accepted
}

// Request asks for a write.
func (s *loop) Request(txn []byte, done func(jute.Code)) {
	s.onRequest(&submission{kind: workWrite, txn: txn, done: func(o outcome) { done(o.code) }})
}

// MovePeer has the server look for a peer elsewhere.
func (s *loop) MovePeer(to ServerSpec) { s.connect(to, true) }

// Disputed says whether others contradict the state of this leader.
func (s *loop) Disputed() bool { return s.poll.open && s.poll.disputed }

// Gathers is how many more rounds begin by yielding.
func (s *loop) Gathers() int { return s.gathers }

// AppliedBytes is what was applied since the last snapshot.
func (s *loop) AppliedBytes() int { return s.appliedBytes }

// TreeBytes is about what a snapshot would have.
func (s *Server) TreeBytes() int { return s.treeBytes() }

// Write asks for a write and waits for what became of it.
func (s *Server) Write(ctx context.Context, txn []byte) (jute.Code, bool) {
	o, ok := s.ask(ctx, &submission{kind: workWrite, txn: txn})
	return o.code, ok
}

// AskReconfig asks for another configuration, as a client would, and waits for no answer.
func (s *Server) AskReconfig(txn []byte) {
	s.inbox.push(event{kind: eventSubmission, submission: &submission{kind: workReconfig, txn: txn, done: func(outcome) {}}})
}

// Tree is what clients read.
func (s *Server) Tree() *tree.Tree { return s.tree.Load() }

// CopyTree returns a copy of the tree.
func (s *loop) CopyTree() (*tree.Tree, error) {
	t := tree.NewLoader(s.treeConfig())
	if err := (&snapshotHandle{snap: s.tree.Load().Snapshot()}).writeTo(t); err != nil {
		return nil, err
	}
	return t.Finish()
}

// ReplaceTree applies a transaction to t, as if it were the newest one, and makes it the server's tree.
func (s *loop) ReplaceTree(t *tree.Tree, txn *tree.Txn) jute.Code {
	var res tree.Result
	t.Apply(int64(s.applied), txn, &res)
	s.pub.Lock()
	defer s.pub.Unlock()
	t.Publish(int64(s.applied))
	s.tree.Store(t)
	s.noteDigest(s.applied, t.Digest())
	return res.Err
}

// PeerAddresses are where the server hears its peers.
func (s *Server) PeerAddresses() (at []string) {
	s.listeners.mu.Lock()
	defer s.listeners.mu.Unlock()
	for _, e := range s.listeners.peers {
		at = append(at, e.address)
	}
	return at
}

// Held is what a server keeps for its clients.
type Held struct {
	Connections, Requests, Clients, Sessions int
	Watches                                  watch.Stats
}

// Held returns what the server keeps for its clients by now.
func (s *Server) Held() Held {
	s.pub.RLock()
	defer s.pub.RUnlock()
	return Held{s.connections.count(), len(s.outstanding.places), len(s.clients), len(s.bySession), s.watches.Stats()}
}

// PeerHello is what one server says to another at first.
func PeerHello(from, to zab.ServerID, address string, hasSecret bool) []byte {
	h := peerHello{version: peerVersion, from: from, to: to, address: address}
	if hasSecret {
		h.flags = helloHasSecret
	}
	return h.append(nil)
}

// Ticks is how often the loop's timer has woken it.
func (s *loop) Ticks() int { return s.ticks }

// FenceAsOlderLeader repeats the leader's response to the fence, as an earlier release sends it.
func (s *loop) FenceAsOlderLeader() { s.onAnswer(&peerWork{Kind: workFenced, Zxid: s.fence.zxid}) }

// TouchBehindFence hears from every client while the fence is open, and returns how many the leader will be told of.
func (s *loop) TouchBehindFence() (kept int) {
	s.fence.passed = false
	defer s.passFence()
	for _, c := range s.clients {
		c.heard.Store(true)
	}
	s.touchSessions()
	for _, c := range s.clients {
		if c.heard.Load() {
			kept++
		}
	}
	return kept
}

// LagBehindHistory makes the leader act as if it had not applied all entries of earlier epochs.
func (s *loop) LagBehindHistory() { s.lead.history = s.applied + 1000 }

// CatchUpWithHistory ends LagBehindHistory.
func (s *loop) CatchUpWithHistory() { s.lead.history = s.applied }
