package listen

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/accepting"
	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// moveRetryPause is the time between attempts to listen at a newly configured address.
const moveRetryPause = time.Second

// Set holds one server's listeners. Open binds the initial addresses, and AcceptClients and AcceptPeers begin to serve
// them. When a reconfiguration changes the server's addresses, FollowMembership moves the listeners in the background.
//
// It is safe for concurrent use once Open and AcceptClients have returned.
type Set struct {
	ctx     context.Context
	cfg     *servercfg.Config
	log     *slog.Logger
	members *membership.View
	accept  Acceptors

	mu            sync.Mutex
	clients       []listener // in the order of Config.Clients
	peers         []listener
	wanted        addresses // where the latest configuration wants the server
	moving        bool      // a goroutine is moving the listeners to wanted
	clientsClosed bool      // no more clients are accepted
	closed        bool
}

// Acceptors take the connections of a server's listeners. Clients and Peers return when their listener closes.
type Acceptors struct {
	Clients func(net.Listener, servercfg.Endpoint)
	Peers   func(net.Listener)
	Go      func(func()) // starts a goroutine that the server waits for when it stops
}

// New returns a Set that has no listener until Open is called. ctx ends when the server stops.
func New(ctx context.Context, cfg *servercfg.Config, log *slog.Logger, members *membership.View, accept Acceptors) *Set {
	return &Set{ctx: ctx, cfg: cfg, log: log, members: members, accept: accept}
}

// PeerAddrs returns the addresses at which the server listens for peers.
func (s *Set) PeerAddrs() (at []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.peers {
		at = append(at, l.address)
	}
	return at
}

type listener struct {
	address string
	*accepting.Listener
}

// Fault returns why one of the listeners accepts no connections, or nil.
func (s *Set) Fault() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range slices.Concat(s.clients, s.peers) {
		if err := l.Fault(); err != nil {
			return err
		}
	}
	return nil
}

// addresses are where a server is to listen.
type addresses struct {
	clients []string // in the order of Config.Clients
	peers   []string
}

func (a *addresses) equal(b *addresses) bool {
	return slices.Equal(a.clients, b.clients) && slices.Equal(a.peers, b.peers)
}

// Addrs returns the client listeners' addresses, in the order of Config.Clients. A reconfiguration may change them.
func (s *Set) Addrs() []net.Addr {
	s.mu.Lock()
	defer s.mu.Unlock()
	var addrs []net.Addr
	for _, l := range s.clients {
		addrs = append(addrs, l.Addr())
	}
	return addrs
}

// Open opens the listeners of the initial configuration.
func (s *Set) Open(ctx context.Context) error {
	tlsrenew.LogTo(s.cfg.PeerTLS, s.log)
	for i := range s.cfg.Clients {
		tlsrenew.LogTo(s.cfg.Clients[i].TLS, s.log)
		l, err := s.listenClients(ctx, i, s.cfg.Clients[i].Address)
		if err != nil {
			return err
		}
		s.clients = append(s.clients, l)
		s.wanted.clients = append(s.wanted.clients, l.address)
	}
	if s.cfg.IsStandalone() {
		return nil
	}
	s.warnOfOpenJoining()
	for _, address := range s.cfg.PeerListenAddresses(s.cfg.Self()) {
		l, err := s.listenPeers(ctx, address)
		if err != nil {
			return err
		}
		s.peers = append(s.peers, l)
		s.wanted.peers = append(s.wanted.peers, address)
	}
	return nil
}

// warnOfOpenJoining logs a warning if a certificate is all that a new server needs to join. The peers' certificate
// authority may also issue certificates to others, which this server cannot know.
func (s *Set) warnOfOpenJoining() {
	if s.cfg.ReconfigEnabled && s.cfg.PeerTLS != nil && !s.cfg.PeersProveSecret() && !s.cfg.JoiningBypassesLogins() {
		loglimit.IfSet(s.log).Warn("any process with a certificate from the servers' authority, even a client, can join the ensemble and read every znode",
			"cure", "set peerJoinSecretPath (Config.PeerJoinSecret), or on nodes zookeeper.set.acl")
	}
}

func (s *Set) listenClients(ctx context.Context, i int, address string) (listener, error) {
	e := &s.cfg.Clients[i]
	return s.listenAt(ctx, e.Network, "client", address, servercfg.AuthenticatesClients(e.TLS))
}

func (s *Set) listenPeers(ctx context.Context, address string) (listener, error) {
	return s.listenAt(ctx, s.cfg.Peers, "peer", address, s.cfg.PeerTLS != nil)
}

// listenAt opens a listener. whose is "client" or "peer", and authenticated says that TLS verifies whoever connects.
// Without that, an address that other machines can reach needs AllowInsecure.
func (s *Set) listenAt(ctx context.Context, n servercfg.Network, whose, address string, authenticated bool) (listener, error) {
	l, err := n.Listen(ctx, "tcp", address)
	if err != nil && ctx.Err() != nil { // cancelled: do not blame the address
		return listener{}, fmt.Errorf("zk: server %d was stopped while it started: %w", s.cfg.ID, ctx.Err())
	}
	if err != nil {
		return listener{}, &AddressError{whose, address, err}
	}

	if !authenticated {
		err = s.checkListener(whose, l.Addr())
	}
	if err != nil {
		if _, plain := l.(*net.TCPListener); plain {
			return listener{}, errors.Join(&AddressError{whose, address, err}, l.Close())
		}
		// A program that has wrapped the listener may protect it in a way that the server cannot see.
		s.log.Error("INSECURE: the server listens at an open address", "of", whose, "address", l.Addr().String(), "err", err)
	}
	s.log.Info("listening", "for", whose+"s", "address", l.Addr().String())
	return listener{address, accepting.Watch(l, s.log)}, nil
}

// AddressError is an address at which a server cannot listen.
type AddressError struct {
	Whose   string // client or peer
	Address string
	Err     error
}

// Error implements error.
func (e *AddressError) Error() string {
	return "zk: " + e.Whose + " address " + e.Address + ": " + e.Err.Error()
}

// Unwrap returns the cause.
func (e *AddressError) Unwrap() error { return e.Err }

// checkListener checks the address that a listener really has, whatever its Network is. It logs one warning if other
// machines can reach that address.
func (s *Set) checkListener(whose string, at net.Addr) error {
	if !loopback.IsExposed(at) {
		return nil
	}
	if !s.cfg.AllowInsecure {
		return servercfg.ErrExposed
	}
	loglimit.IfSet(s.log).Warn("INSECURE: other machines reach this address without TLS that authenticates them", "of", whose, "address", at.String())
	return nil
}

// AcceptClients starts the accepting goroutines of the initial client listeners.
func (s *Set) AcceptClients() {
	for i, l := range s.clients {
		s.accept.Go(func() { s.accept.Clients(l, s.cfg.Clients[i]) })
	}
}

// AcceptPeers starts the accepting goroutines of the initial peer listeners.
func (s *Set) AcceptPeers() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.peers {
		s.accept.Go(func() { s.accept.Peers(l) })
	}
}

// FollowMembership moves the listeners to the currently configured addresses. The server's event loop calls it, so it
// does not wait: resolving a host can take arbitrarily long.
func (s *Set) FollowMembership() {
	at := s.configuredAddresses()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cfg.IsStandalone() || at.equal(&s.wanted) {
		return
	}
	s.wanted = at
	if !s.moving {
		s.moving = true
		s.accept.Go(s.move)
	}
}

// configuredAddresses returns the peer addresses of the committed and the pending configurations, and the client
// addresses of the committed one.
func (s *Set) configuredAddresses() addresses {
	initial := s.cfg.Self()
	var at addresses
	for _, m := range *s.members.AddressSources.Load() { // the configuration in force, and any newer ones
		if spec, ok := m.Member(s.cfg.ID); ok {
			for _, address := range s.cfg.PeerListenAddresses(spec) {
				if !slices.Contains(at.peers, address) {
					at.peers = append(at.peers, address)
				}
			}
		}
	}

	active, ok := s.members.Active.Load().Member(s.cfg.ID)
	if !ok {
		active = initial
	}
	// With Config.Relocate, a server may be started at other addresses than the ensemble's history has. Until that is
	// settled, the addresses given at the start count, which AddressBook holds.
	if s.members.Relocation.Load() != membership.InPlace {
		active, _ = s.members.AddressBook.Load().Member(s.cfg.ID)
		at.peers = s.cfg.PeerListenAddresses(active)
	}
	if len(at.peers) == 0 { // the server is no member, and may become one again
		at.peers = s.cfg.PeerListenAddresses(initial)
	}

	// An endpoint at the member's original client port follows a reconfiguration of that port. The others stay.
	for _, e := range s.cfg.Clients {
		at.clients = append(at.clients, membership.FollowPort(e.Address, s.cfg.ClientAddress(), active.Client))
	}
	return at
}

// move is a goroutine that retries until the server listens at the wanted addresses. Nothing else replaces listeners
// meanwhile.
func (s *Set) move() {
	for s.ctx.Err() == nil {
		s.mu.Lock()
		at := s.wanted
		s.mu.Unlock()
		if err := s.moveTo(&at); err != nil {
			s.log.Warn("the configuration has this server at an address where it cannot listen", "err", err,
				"cure", "free that port, or reconfigure the server with an address of this machine")
			_ = retry.Sleep(s.ctx, moveRetryPause)
			continue
		}
		finished := s.finishMove(&at)
		if finished {
			return
		}
	}
}

// finishMove ends the move. It returns false if the configured addresses have changed again.
func (s *Set) finishMove(at *addresses) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.moving = !at.equal(&s.wanted)
	return !s.moving
}

// moveTo opens the new listeners before it closes the old ones, whose connections stay open.
func (s *Set) moveTo(at *addresses) error {
	var errs []error
	for i, address := range at.clients {
		if s.clients[i].address == address {
			continue
		}
		l, err := s.listenClients(s.ctx, i, address)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		s.replaceClientListener(i, l)
		s.accept.Go(func() { s.accept.Clients(l, s.cfg.Clients[i]) })
	}
	for _, address := range at.peers {
		if slices.ContainsFunc(s.peers, func(e listener) bool { return e.address == address }) {
			continue
		}
		l, err := s.listenPeers(s.ctx, address)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		s.addPeerListener(l)
		s.accept.Go(func() { s.accept.Peers(l) })
	}
	if len(errs) == 0 {
		s.closePeersExcept(at.peers)
	}
	return errors.Join(errs...)
}

func (s *Set) replaceClientListener(i int, l listener) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.clients[i].Close()
	s.clients[i] = l
	if s.clientsClosed {
		_ = l.Close() // the listeners were closed meanwhile
	}
}

func (s *Set) addPeerListener(l listener) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.peers = append(s.peers, l)
	if s.closed {
		_ = l.Close()
	}
}

// closePeersExcept closes the peer listeners at all other addresses.
func (s *Set) closePeersExcept(but []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.peers = slices.DeleteFunc(s.peers, func(l listener) bool {
		if slices.Contains(but, l.address) {
			return false
		}
		_ = l.Close()
		return true
	})
}

// CloseClients stops accepting clients.
func (s *Set) CloseClients() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clientsClosed = true
	for _, l := range s.clients {
		_ = l.Close() // it may be closed already
	}
}

// Close closes all listeners, including any that a move opens later.
func (s *Set) Close() {
	s.CloseClients()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for _, l := range s.peers {
		_ = l.Close()
	}
}
