package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
)

// moveRetryPause is the time between attempts to listen at a newly configured address.
const moveRetryPause = time.Second

// listeners are a server's listening sockets. Their ports follow reconfigurations while the server runs, since others
// dial the configured addresses.
type listeners struct {
	mu            sync.Mutex
	clients       []listener // in the order of Config.Clients
	peers         []listener
	wanted        addresses // the newest
	moving        bool      // a goroutine is moving the listeners to wanted
	clientsClosed bool      // no more clients are accepted
	closed        bool
}

type listener struct {
	address string
	net.Listener
}

// addresses are where a server is to listen.
type addresses struct {
	clients []string // in the order of Config.Clients
	peers   []string
}

func (a *addresses) equal(b *addresses) bool {
	return slices.Equal(a.clients, b.clients) && slices.Equal(a.peers, b.peers)
}

// addresses returns the peer addresses of the committed and the pending configurations, and the client addresses of the
// committed one.
func (s *Server) addresses() addresses {
	own := s.cfg.self()
	var at addresses
	for _, m := range *s.places.Load() {
		if spec, ok := m.member(s.cfg.ID); ok {
			for _, address := range s.cfg.peerListens(spec) {
				if !slices.Contains(at.peers, address) {
					at.peers = append(at.peers, address)
				}
			}
		}
	}
	active, ok := s.active.Load().member(s.cfg.ID)
	if !ok {
		active = own
	}
	if s.placing.Load() != placeKnown {
		active, _ = s.addressBook.Load().member(s.cfg.ID)
		at.peers = s.cfg.peerListens(active)
	}
	if len(at.peers) == 0 { // it is no member, and may become one again
		at.peers = s.cfg.peerListens(own)
	}
	for _, e := range s.cfg.Clients {
		at.clients = append(at.clients, Moved(e.Address, s.cfg.clientAddress(), active.Client))
	}
	return at
}

// Addrs returns the client listeners' addresses, in the order of Config.Clients. A reconfiguration may change them.
func (s *Server) Addrs() []net.Addr {
	s.listeners.mu.Lock()
	defer s.listeners.mu.Unlock()
	var addrs []net.Addr
	for _, l := range s.listeners.clients {
		addrs = append(addrs, l.Addr())
	}
	return addrs
}

// listen opens the listeners of the initial configuration.
func (s *Server) listen(ctx context.Context) error {
	tlsrenew.LogTo(s.cfg.PeerTLS, s.log)
	for i := range s.cfg.Clients {
		tlsrenew.LogTo(s.cfg.Clients[i].TLS, s.log)
		l, err := s.listenClients(ctx, i, s.cfg.Clients[i].Address)
		if err != nil {
			return err
		}
		s.listeners.clients = append(s.listeners.clients, l)
		s.listeners.wanted.clients = append(s.listeners.wanted.clients, l.address)
	}
	if s.standalone() {
		return nil
	}
	s.warnOfOpenJoining()
	for _, address := range s.cfg.peerListens(s.cfg.self()) {
		l, err := s.listenPeers(ctx, address)
		if err != nil {
			return err
		}
		s.listeners.peers = append(s.listeners.peers, l)
		s.listeners.wanted.peers = append(s.listeners.wanted.peers, address)
	}
	return nil
}

// warnOfOpenJoining logs a warning if a certificate is all that a new server needs. The server cannot know to whom else
// the peers' authority issues certificates, even if its own clients have another.
func (s *Server) warnOfOpenJoining() {
	hasSecret := len(s.cfg.PeerJoinSecret) > 0 || len(s.cfg.PeerSecret) > 0
	if s.cfg.ReconfigEnabled && s.cfg.PeerTLS != nil && !hasSecret {
		s.log.Warn("whoever has a certificate of the servers' authority can join the ensemble and read every znode, also a client",
			"remedy", "set peerJoinSecretPath (Config.PeerJoinSecret), or on nodes zookeeper.set.acl")
	}
}

func (s *Server) listenClients(ctx context.Context, i int, address string) (listener, error) {
	e := &s.cfg.Clients[i]
	return s.listenAt(ctx, e.Network, "client", address, authenticatesClients(e.TLS))
}

func (s *Server) listenPeers(ctx context.Context, address string) (listener, error) {
	return s.listenAt(ctx, s.cfg.Peers, "peer", address, s.cfg.PeerTLS != nil)
}

func (s *Server) listenAt(ctx context.Context, n Network, whose, address string, authenticated bool) (listener, error) {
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
	return listener{address, l}, nil
}

// AddressError is an address at which a server cannot listen.
type AddressError struct {
	Whose   string // client or peer
	Address string
	Err     error
}

func (e *AddressError) Error() string {
	return "zk: " + e.Whose + " address " + e.Address + ": " + e.Err.Error()
}
func (e *AddressError) Unwrap() error { return e.Err }

// checkListener checks the address that a listener really has, whatever its Network is. It logs one warning if other
// machines can reach that address.
func (s *Server) checkListener(whose string, at net.Addr) error {
	if !loopback.IsExposed(at) {
		return nil
	}
	if !s.cfg.AllowInsecure {
		return errExposed
	}
	s.log.Warn("INSECURE: other machines reach this address without TLS that authenticates them", "of", whose, "address", at.String())
	return nil
}

// hearClients starts the accepting goroutines of the initial client listeners.
func (s *Server) hearClients() {
	for i, l := range s.listeners.clients {
		s.goroutines.Go(func() { s.acceptClients(l, s.cfg.Clients[i]) })
	}
}

// hearPeers starts those of the initial peer listeners.
func (s *Server) hearPeers() {
	s.listeners.mu.Lock()
	defer s.listeners.mu.Unlock()
	for _, l := range s.listeners.peers {
		s.goroutines.Go(func() { s.acceptPeers(l) })
	}
}

// follow moves the listeners to the currently configured addresses. The loop calls it, so it does not wait: resolving a
// host can take arbitrarily long.
func (s *loop) follow() {
	at := s.addresses()
	s.listeners.mu.Lock()
	defer s.listeners.mu.Unlock()
	if s.standalone() || at.equal(&s.listeners.wanted) {
		return
	}
	s.listeners.wanted = at
	if !s.listeners.moving {
		s.listeners.moving = true
		s.goroutines.Go(s.move)
	}
}

// move is a goroutine that retries until the server listens at the wanted addresses. Nothing else replaces listeners
// meanwhile.
func (s *Server) move() {
	for s.ctx.Err() == nil {
		s.listeners.mu.Lock()
		at := s.listeners.wanted
		s.listeners.mu.Unlock()
		if err := s.moveTo(&at); err != nil {
			s.log.Warn("the configuration has this server at an address where it cannot listen", "err", err)
			_ = retry.Sleep(s.ctx, moveRetryPause)
		} else if s.listeners.arrived(&at) {
			return
		}
	}
}

// arrived ends the move. It returns false if the configured addresses have changed again.
func (e *listeners) arrived(at *addresses) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.moving = !at.equal(&e.wanted)
	return !e.moving
}

// moveTo opens the new listeners before it closes the old ones, whose connections stay open.
func (s *Server) moveTo(at *addresses) error {
	var errs []error
	for i, address := range at.clients {
		if s.listeners.clients[i].address == address {
			continue
		}
		l, err := s.listenClients(s.ctx, i, address)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		s.listeners.replaceClients(i, l)
		s.goroutines.Go(func() { s.acceptClients(l, s.cfg.Clients[i]) })
	}
	for _, address := range at.peers {
		if slices.ContainsFunc(s.listeners.peers, func(e listener) bool { return e.address == address }) {
			continue
		}
		l, err := s.listenPeers(s.ctx, address)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		s.listeners.addPeers(l)
		s.goroutines.Go(func() { s.acceptPeers(l) })
	}
	if len(errs) == 0 {
		s.listeners.leavePeers(at.peers)
	}
	return errors.Join(errs...)
}

func (e *listeners) replaceClients(i int, l listener) {
	e.mu.Lock()
	defer e.mu.Unlock()
	_ = e.clients[i].Close()
	e.clients[i] = l
	if e.clientsClosed {
		_ = l.Close() // the listeners were closed meanwhile
	}
}

func (e *listeners) addPeers(l listener) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.peers = append(e.peers, l)
	if e.closed {
		_ = l.Close()
	}
}

// leavePeers closes the peer listeners at all other addresses.
func (e *listeners) leavePeers(but []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.peers = slices.DeleteFunc(e.peers, func(l listener) bool {
		if slices.Contains(but, l.address) {
			return false
		}
		_ = l.Close()
		return true
	})
}

// closeClients stops accepting clients.
func (e *listeners) closeClients() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.clientsClosed = true
	for _, l := range e.clients {
		_ = l.Close() // it may be closed already
	}
}

func (e *listeners) close() {
	e.closeClients()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.closed = true
	for _, l := range e.peers {
		_ = l.Close()
	}
}
