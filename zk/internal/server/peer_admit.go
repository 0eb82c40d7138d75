package server

import (
	"fmt"
	"net"

	"github.com/vivarium-go/vivarium/zk/internal/admission"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// openAdmission sets up the check of Config.PeerJoinSecret, if there is one.
func (s *Server) openAdmission() {
	if len(s.cfg.PeerJoinSecret) == 0 {
		return
	}
	s.admission = admission.Open(admission.Config{
		Secret: s.cfg.PeerJoinSecret, FS: s.cfg.FS, Dir: s.cfg.DataDir, Logger: s.log,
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
func (s *Server) admitPeer(conn net.Conn, h *peerHello, theirs *peerCard) error {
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
		HasSecret: theirs != nil && theirs.has(cardJoinSecret),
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
