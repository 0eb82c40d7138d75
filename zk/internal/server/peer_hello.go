package server

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/zk/internal/admission"
	"github.com/vivarium-go/vivarium/zk/internal/heartbeat"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A connection between servers begins, inside TLS if PeerTLS is set, with
//
//	→ "VVZB" version=3 flags(1) from(8) to(8) nonce(16) length(1) address   flags: 1 a secret is there, 2 confined
//	← nonce(16) mac(32)                                                     with a secret only
//	→ mac(32)                                                               with a secret only
//	→ peerInfo
//	← peerInfo
//	⇄ proofs                                                                if both peerInfos ask; see admission
//
// address is the sender's peer address, so that the receiver can respond to a server that is not in the configuration.
// A mac is an HMAC-SHA256, keyed with the secret, of its sender's role and everything that both sides have sent, so it
// cannot be replayed or reflected. A server reads and allocates only these few bytes before it has identified the other
// side. Later frames carry no mac: only TLS protects against an attacker on the path.
//
// A server at a new address is confined (moveState). Releases that do not know that flag hang up on it, so a copy of a
// directory cannot disturb them either.
//
// Version 2 has no peerInfos. A server that knows only version 2 hangs up on version 3. The dialer then retries with
// version 2 and a downgrade mark at the end of the nonce, as in TLS 1.3. A server that knows version 3 hangs up on that
// mark, so a broken connection cannot make two servers do without peerInfos.
const (
	peerMagic      = 0x56565a42 // "VVZB"
	peerVersion    = 3
	peerVersionOld = 2
	peerNonceBytes = 16
	peerDowngrade  = "VVZBDOWN"
	helloBytes     = 4 + 1 + 1 + 8 + 8 + peerNonceBytes + 1
	helloAddressAt = helloBytes

	helloHasSecret = 1
	helloConfined  = 2

	// holderPatience is how long the holder of an id has to show that it lives, when another process claims the id.
	holderPatience = heartbeat.Period * 3 / 2
	holderPoll     = 10 * time.Millisecond

	macDialer   = "vivarium zk peer dialer"
	macAcceptor = "vivarium zk peer acceptor"
)

var (
	errPeerRefused = errors.New("zk: peer refused")
	errPeerOld     = errors.New("zk: peer hung up on this version's hello")
	errPeerAgain   = errors.New("zk: peer is to dial again") // the loop has to hear of it first
)

// peerHello is the dialer's first message.
type peerHello struct {
	version  byte
	flags    byte
	from, to zab.ServerID
	nonce    [peerNonceBytes]byte
	address  string
}

func (h *peerHello) append(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, peerMagic)
	dst = append(dst, h.version, h.flags)
	dst = binary.BigEndian.AppendUint64(dst, uint64(h.from))
	dst = binary.BigEndian.AppendUint64(dst, uint64(h.to))
	dst = append(dst, h.nonce[:]...)
	address := h.address[:min(len(h.address), 255)]
	return append(append(dst, byte(len(address))), address...)
}

// readHello reads exactly one peerHello.
func readHello(r io.Reader) (h peerHello, err error) {
	var b [helloBytes + 255]byte
	if _, err := io.ReadFull(r, b[:helloBytes]); err != nil {
		return h, err
	}
	if binary.BigEndian.Uint32(b[:]) != peerMagic {
		return h, fmt.Errorf("%w: not a hello: %x", errPeerFrame, b[:8])
	}
	if h.version = b[4]; h.version != peerVersion && h.version != peerVersionOld {
		return h, fmt.Errorf("%w: version %d, neither %d nor %d", errPeerFrame, b[4], peerVersionOld, peerVersion)
	}
	if h.flags = b[5]; h.flags&^(helloHasSecret|helloConfined) != 0 {
		return h, fmt.Errorf("%w: flags %x", errPeerFrame, h.flags)
	}
	h.from, h.to = zab.ServerID(binary.BigEndian.Uint64(b[6:])), zab.ServerID(binary.BigEndian.Uint64(b[14:]))
	copy(h.nonce[:], b[22:])
	n := int(b[helloBytes-1])
	if _, err := io.ReadFull(r, b[helloAddressAt:helloAddressAt+n]); err != nil {
		return h, err
	}
	h.address = string(b[helloAddressAt : helloAddressAt+n])
	return h, nil
}

// mac returns the proof of the secret for the side that sent the other nonce.
func (s *Server) mac(who string, h *peerHello, response []byte) []byte {
	m := hmac.New(sha256.New, s.cfg.PeerSecret)
	_, _ = m.Write(h.append([]byte(who))) // never fails
	_, _ = m.Write(response)
	return m.Sum(nil)
}

// helloInfos are the peerInfos that a handshake has exchanged.
type helloInfos struct{ sent, received *peerInfo }

// dialHello runs the dialer's side of the handshake in the given version. It returns errPeerOld if the other side may
// know only an older version. It also returns the peerInfos, which are nil in the old version.
func (s *Server) dialHello(ctx context.Context, conn net.Conn, to zab.ServerID, address string, version byte) (net.Conn, *helloInfos, error) {
	if err := conn.SetDeadline(time.Now().Add(peerDialTimeout)); err != nil {
		return nil, nil, err
	}
	if s.cfg.PeerTLS != nil {
		cfg := s.cfg.PeerTLS.Clone()
		host, _, err := net.SplitHostPort(address)
		if err != nil {
			return nil, nil, err
		}
		cfg.ServerName = host
		if cfg, err = tlsrenew.Dialing(cfg, conn, address); err != nil {
			return nil, nil, err
		}
		cfg.MinVersion = max(cfg.MinVersion, tls.VersionTLS12)
		t := tls.Client(conn, cfg)
		if err := t.HandshakeContext(ctx); err != nil {
			return nil, nil, err
		}
		conn = t
	}
	h := peerHello{version: version, from: zab.ServerID(s.cfg.ID), to: to, address: s.ownPeerAddress()}
	copy(h.nonce[:], s.randomBytes(peerNonceBytes))
	if version == peerVersionOld {
		copy(h.nonce[peerNonceBytes-len(peerDowngrade):], peerDowngrade)
	}
	if len(s.cfg.PeerSecret) > 0 {
		h.flags = helloHasSecret
	}
	if s.placing.Load() == placeConfined {
		h.flags |= helloConfined
	}
	if _, err := conn.Write(h.append(nil)); err != nil {
		return nil, nil, err
	}
	if len(s.cfg.PeerSecret) > 0 {
		var response [peerNonceBytes + sha256.Size]byte
		if _, err := io.ReadFull(conn, response[:]); err != nil {
			return nil, nil, asOldPeer(err)
		}
		nonce := response[:peerNonceBytes]
		if !hmac.Equal(response[peerNonceBytes:], s.mac(macAcceptor, &h, nonce)) {
			return nil, nil, fmt.Errorf("%w: server %d at %s does not know the secret", errPeerRefused, to, address)
		}
		if _, err := conn.Write(s.mac(macDialer, &h, nonce)); err != nil {
			return nil, nil, err
		}
	}
	if version == peerVersionOld {
		if err := s.admitPeer(conn, &h, nil); err != nil {
			return nil, nil, err
		}
		s.hearInfo(to, nil)
		return conn, nil, conn.SetDeadline(time.Time{})
	}
	mine := s.info.Load()
	if _, err := conn.Write(mine.append(nil)); err != nil {
		return nil, nil, asOldPeer(err)
	}
	theirs, err := readInfo(conn)
	if err != nil {
		return nil, nil, asOldPeer(err)
	}
	if err := s.acceptInfo(conn, &h, to, theirs); err != nil {
		return nil, nil, err
	}
	s.hearInfo(to, theirs)
	return conn, &helloInfos{mine, theirs}, conn.SetDeadline(time.Time{})
}

// asOldPeer wraps err to say that the peer may have an older version, unless err is a timeout or a bad frame.
func asOldPeer(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, errPeerFrame) {
		return err
	}
	return fmt.Errorf("%w: %w", errPeerOld, err)
}

// acceptHello runs the acceptor's side of the handshake, which identifies and authorizes the dialer. With an error, the
// id is only the dialer's unverified claim, if it made one.
func (s *Server) acceptHello(conn net.Conn) (net.Conn, zab.ServerID, *peerInfo, error) {
	if err := conn.SetDeadline(time.Now().Add(peerHelloTimeout)); err != nil {
		return nil, 0, nil, err
	}

	var shown *tls.Conn
	if s.cfg.PeerTLS != nil {
		cfg := s.cfg.PeerTLS.Clone()
		cfg.ClientAuth = tls.RequireAndVerifyClientCert
		cfg.MinVersion = max(cfg.MinVersion, tls.VersionTLS12)
		shown = tls.Server(conn, tlsrenew.Serving(cfg))
		if err := shown.HandshakeContext(s.ctx); err != nil {
			return nil, 0, nil, err
		}
		if err := tlsrenew.CheckClient(cfg, new(shown.ConnectionState())); err != nil {
			return nil, 0, nil, fmt.Errorf("%w: %w", errPeerRefused, err)
		}
		conn = shown
	}

	h, err := readHello(conn)
	if err != nil {
		return nil, 0, nil, err
	}
	spec, err := s.mayJoin(&h)
	if err != nil {
		return nil, h.from, nil, err
	}
	if shown != nil {
		if err := checkCertificate(shown, spec); err != nil {
			return nil, h.from, nil, fmt.Errorf("%w: server %d: %w", errPeerRefused, h.from, err)
		}
	}
	if err := s.demandSecret(conn, &h); err != nil {
		return nil, h.from, nil, err
	}

	info, err := s.exchangeInfos(conn, &h)
	if err != nil {
		return nil, h.from, nil, err
	}
	s.said.Store(h.from, h.address)
	s.connect(spec, false)
	return conn, h.from, info, conn.SetDeadline(time.Time{})
}

// exchangeInfos ends the handshake on the acceptor's side. It returns the dialer's peerInfo, or nil if the dialer has
// an older version.
func (s *Server) exchangeInfos(conn net.Conn, h *peerHello) (*peerInfo, error) {
	if h.version == peerVersionOld {
		return nil, cmp.Or(s.admitPeer(conn, h, nil), s.checkAddress(h.from, h.address))
	}
	theirs, err := readInfo(conn)
	if err == nil {
		err = s.checkHolder(h, theirs)
	}
	if err != nil {
		return nil, err
	}
	if _, err := conn.Write(s.info.Load().append(nil)); err != nil {
		return nil, err
	}
	return theirs, s.acceptInfo(conn, h, h.from, theirs)
}

// acceptInfo ends a hello with peerInfos, on either side. A peer's peerInfo counts only once the peer is admitted.
func (s *Server) acceptInfo(conn net.Conn, h *peerHello, peer zab.ServerID, theirs *peerInfo) error {
	if err := s.admitPeer(conn, h, theirs); err != nil {
		return err
	}
	if peer == h.from {
		if err := s.meet(h, theirs); err != nil {
			return err
		}
	}
	return s.checkInfo(peer, theirs)
}

// meet tells the loop if an authenticated dialer invites this server to a move, or has reached this server at its new
// address. It refuses a dialer that a confined server must not talk to.
func (s *Server) meet(h *peerHello, theirs *peerInfo) error {
	mine, placing := s.info.Load(), s.placing.Load()
	same, later := theirs.has(infoSure) && theirs.ensemble == mine.ensemble, theirs.movedFrom(mine.ensemble) != 0
	moved := s.addressBook.Load().has(int64(h.from), h.address) && !s.isAt(h.from, h.address)
	invites := moved && (same || later)
	peerInPlace := func() bool { return theirs.has(infoConfigured) && !theirs.has(infoMoving) }
	switch {
	case placing == placeOpen && invites:
		s.inbox.push(event{kind: eventInvited})
		if h.flags&helloConfined != 0 {
			return errPeerAgain
		}
	case placing == placeConfined && same && peerInPlace():
		s.inbox.push(event{kind: eventReached})
	case placing != placeConfined && moved && h.flags&helloConfined != 0:
		return errPeerAgain // mayJoin took it for an invitation
	}
	return s.checkAddress(h.from, h.address)
}

// isAt reports whether this server dials a member at that address.
func (s *Server) isAt(id zab.ServerID, address string) bool {
	spec, ok := s.member(int64(id))
	return ok && slices.Contains(peerAddresses(spec), address)
}

// checkAddress refuses a peer at an address that a confined server was not given.
func (s *Server) checkAddress(id zab.ServerID, address string) error {
	if s.placing.Load() == placeConfined && !s.addressBook.Load().has(int64(id), address) {
		return fmt.Errorf("%w: server %d is at %s, and this server was started with another address for it", errPeerRefused, id, address)
	}
	return nil
}

// checkHolder refuses a second process under a member's id. The id belongs to the process that answers at the member's
// address. That one may have vanished without closing its connections, so it has to show a sign of life: a heartbeat,
// a frame or, since earlier releases may send neither, the handshake of a new connection.
func (s *Server) checkHolder(h *peerHello, theirs *peerInfo) error {
	spec, member := s.member(int64(h.from))
	l := s.link(h.from)
	if !member || l == nil || l.holder.Load() == theirs.incarnation {
		return nil
	}
	refusal := fmt.Errorf("%w: a second server %d, with its data in %s: that id is held at %s", errPeerRefused, h.from, theirs.directory, spec.Peer)
	servesInPlace := func() bool { return s.placing.Load() == placeKnown && s.serving.isOpen() }
	if s.cfg.Relocate && servesInPlace() && !s.isAt(h.from, h.address) {
		return refusal
	}
	signs := l.signs.Load()
	for waited := time.Duration(0); waited < 2*holderPatience; waited += holderPoll {
		switch holder := l.holder.Load(); {
		case holder == theirs.incarnation, holder == 0 && waited <= holderPatience:
			return nil
		case holder != 0 && l.signs.Load() != signs:
			return refusal
		case waited == holderPatience:
			l.redial()
		}
		if err := retry.Sleep(s.ctx, holderPoll); err != nil {
			return err
		}
	}
	return nil
}

// checkSender ends an incoming connection that a handshake would refuse by now. info is nil for a peer of version 2.
func (s *Server) checkSender(id zab.ServerID, info *peerInfo) error {
	if l := s.link(id); l != nil && info != nil {
		if holder := l.holder.Load(); holder != 0 && holder != info.incarnation {
			if _, member := s.member(int64(id)); member {
				return fmt.Errorf("%w: another process answers as server %d", errPeerRefused, id)
			}
		}
	}
	if s.placing.Load() != placeConfined {
		return nil
	}
	said, _ := s.said.Load(id)
	address, _ := said.(string)
	return s.checkAddress(id, address)
}

// mayJoin returns the server that the dialer claims to be: a member or, if reconfiguration is enabled, one that wants
// to join.
func (s *Server) mayJoin(h *peerHello) (ServerSpec, error) {
	badSender := h.from == h.to || h.from < 1 || h.from > ServerIDMax
	if h.to != zab.ServerID(s.cfg.ID) || badSender {
		return ServerSpec{}, fmt.Errorf("%w: hello from server %d to server %d, this is %d", errPeerRefused, h.from, h.to, s.cfg.ID)
	}
	if h.version == peerVersionOld && string(h.nonce[peerNonceBytes-len(peerDowngrade):]) == peerDowngrade {
		return ServerSpec{}, fmt.Errorf("%w: server %d can do better than version %d", errPeerRefused, h.from, h.version)
	}
	placing, book := s.placing.Load(), s.addressBook.Load()
	spec, member := s.member(int64(h.from))
	switch confined := h.flags&helloConfined != 0; {
	case placing != placeKnown && book.has(int64(h.from), h.address):
		if (member && !s.isAt(h.from, h.address)) || placing == placeConfined {
			spec, _ = book.member(int64(h.from))
			return spec, nil
		}
	case confined && member && !s.isAt(h.from, h.address):
		return spec, fmt.Errorf("%w: server %d has come to %s, and belongs at %s", errPeerRefused, h.from, h.address, spec.Peer)
	case placing == placeConfined:
		if spec, ok := s.active.Load().member(int64(h.from)); ok && !confined {
			return spec, nil // for meet, which then refuses it
		}
		return spec, s.checkAddress(h.from, h.address)
	}
	if member {
		return spec, nil
	}
	_, _, err := net.SplitHostPort(h.address)
	if !s.cfg.ReconfigEnabled || err != nil {
		return ServerSpec{}, fmt.Errorf("%w: server %d is not in the configuration", errPeerRefused, h.from)
	}
	m := Membership{Servers: []ServerSpec{{ID: int64(h.from), Peer: h.address, Observer: true}}}
	m.nameWildcards(s.initial.Load())
	return m.Servers[0], nil
}

// checkCertificate requires the peer's certificate to name a host of the server's addresses.
func checkCertificate(conn *tls.Conn, spec ServerSpec) error {
	certs := conn.ConnectionState().PeerCertificates
	if len(certs) == 0 {
		return errors.New("no certificate")
	}
	var err error
	for _, a := range peerAddresses(spec) {
		host, _, splitErr := net.SplitHostPort(a)
		if err = splitErr; err == nil {
			err = certs[0].VerifyHostname(host)
		}
		if err == nil {
			return nil
		}
	}
	return err
}

// demandSecret proves the secret to the other side, and requires the same of it.
func (s *Server) demandSecret(conn net.Conn, h *peerHello) error {
	if has := h.flags&helloHasSecret != 0; has != (len(s.cfg.PeerSecret) > 0) {
		return fmt.Errorf("%w: server %d has a secret: %t, this one: %t", errPeerRefused, h.from, has, !has)
	}
	if len(s.cfg.PeerSecret) == 0 {
		return nil
	}
	nonce := s.randomBytes(peerNonceBytes)
	if _, err := conn.Write(append(nonce, s.mac(macAcceptor, h, nonce)...)); err != nil {
		return err
	}
	var mac [sha256.Size]byte
	if _, err := io.ReadFull(conn, mac[:]); err != nil {
		return err
	}
	if !hmac.Equal(mac[:], s.mac(macDialer, h, nonce[:peerNonceBytes])) {
		return fmt.Errorf("%w: server %d does not know the secret", errPeerRefused, h.from)
	}
	return nil
}

func (s *Server) ownPeerAddress() string {
	if spec, ok := s.addressBook.Load().member(s.cfg.ID); ok && s.placing.Load() != placeKnown {
		return spec.Peer
	}
	for _, m := range []*Membership{s.active.Load(), s.initial.Load()} {
		if spec, ok := m.member(s.cfg.ID); ok {
			return spec.Peer
		}
	}
	return ""
}

// link returns the sending side towards a server, nil if that is not known.
func (s *Server) link(id zab.ServerID) *link { return (*s.links.Load())[id] }

// connect ensures that there is a link to a server. If member is false, spec is the server's own claim, which is used
// only if no configuration lists the server.
func (s *Server) connect(spec ServerSpec, member bool) {
	id := zab.ServerID(spec.ID)
	if spec.ID == s.cfg.ID {
		return
	}
	s.linksMu.Lock()
	defer s.linksMu.Unlock()
	if m, ok := s.member(spec.ID); ok && !member {
		spec = m // it became a member meanwhile
	}
	old := s.link(id)
	if old != nil && old.goesTo(peerAddresses(spec)) {
		return
	}
	l := newLink(s, spec)
	ctx, stop := context.WithCancel(s.ctx)
	l.stop = stop
	links := maps.Clone(*s.links.Load())
	links[id] = l
	s.links.Store(&links)
	if old != nil {
		old.stop()
		s.peerDown(id) // what it had not delivered is lost
	}
	s.goroutines.Go(func() { defer stop(); l.run(ctx) })
}

// disconnectBut closes the links to addresses that m does not list.
func (s *Server) disconnectBut(m *Membership) {
	s.linksMu.Lock()
	defer s.linksMu.Unlock()
	links := maps.Clone(*s.links.Load())
	for id, l := range links {
		if spec, ok := m.member(int64(id)); !ok || !l.leadsTo(peerAddresses(spec)) {
			delete(links, id)
			l.stop()
			s.said.Delete(id)
			s.receivers.drop(id)
			s.peerDown(id)
		}
	}
	s.links.Store(&links)
}

// openAdmission sets up the check of Config.PeerJoinSecret, if there is one.
func (s *Server) openAdmission() {
	if len(s.cfg.PeerJoinSecret) == 0 {
		return
	}
	s.admission = admission.Open(admission.Config{
		Secret: s.cfg.PeerJoinSecret, FS: s.files, Dir: s.cfg.DataDir, Logger: s.log,
		Learned: func(id uint8) { s.receivers.drop(zab.ServerID(id)) },
		Others: func() (ids []uint8) {
			for _, spec := range s.active.Load().Servers {
				if spec.ID != s.cfg.ID {
					ids = append(ids, uint8(spec.ID))
				}
			}
			return ids
		},
	})
}

// admitPeer applies Config.PeerJoinSecret to the other end of a hello, on either side. theirs is nil for a peer of
// version 2.
func (s *Server) admitPeer(conn net.Conn, h *peerHello, theirs *peerInfo) error {
	if s.admission == nil {
		return nil
	}
	id, dialed := h.from, h.from == zab.ServerID(s.cfg.ID)
	if dialed {
		id = h.to
	}
	_, listed := s.member(int64(id))
	err := s.admission.Admit(admission.Peer{
		Conn: conn, ID: uint8(id), Hello: h.append(nil), Dialed: dialed, Listed: listed,
		HasSecret: theirs != nil && theirs.has(infoJoinSecret),
	})
	if err != nil {
		return fmt.Errorf("%w: server %d: %w", errPeerRefused, id, err)
	}
	return nil
}

// drop closes a peer's incoming connection, so that the peer says hello again.
func (r *receivers) drop(from zab.ServerID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c := r.conns[from]; c != nil {
		_ = c.Close()
	}
}
