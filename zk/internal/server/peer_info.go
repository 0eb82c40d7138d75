package server

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// errForeign refuses a peer of another ensemble. Synchronizing with it would destroy the writes of one side.
var errForeign = errors.New("zk: the data of another ensemble")

// peerInfo describes a server's history. The server sends it in the handshake, and again after a change:
//
//	length(2) flags(1) incarnation(8) serial(4) ensemble(16) electorate(8) accepted(4) current(4) last(8)
//	voters(1) id(1)… directory [moves(1) move… [features(1)]]
//
// Later versions may add flags, or append fields, which length includes.
type peerInfo struct {
	flags       byte
	incarnation uint64 // of the process; serials count within it
	serial      uint32
	ensemble    ensembleID
	electorate  uint64 // a hash of who votes by the server's own configuration
	// accepted, current and last are the sender's epochs and last zxid. They matter only for servers that look for a
	// leader or have no data.
	accepted, current uint32
	last              zab.Zxid
	// voters are the servers whose votes have counted for the sender's history. A single other server means that the
	// history came from that server, which knows the voters. The field is valid only with infoVoters.
	voters    []zab.ServerID
	directory string // for error messages
	moves     []move // that have led to ensemble
	features  byte
}

const (
	infoSure       = 1 << iota // ensemble is committed
	infoEmpty                  // there is no history
	infoVoters                 // voters is known
	infoConfigured             // the history names the voters, see Config.ReconfigEnabled
	infoPart                   // the server has copied only a part of another server's history
	infoRepairing              // it has set damaged files aside; for older releases it also says infoPart
	infoMoving                 // it may join a move of its ensemble, see moveState

	infoJoinSecret = 1 << 7 // the server has a Config.PeerJoinSecret

	featureClocks = 1 // it reads reports of clocks among the heartbeats

	infoHead         = 1 + 8 + 4 + 16 + 8 + 4 + 4 + 8 + 1 // bytes behind the length, at least
	infoBytesMax     = 8 << 10
	infoDirectoryMax = 4 << 10
)

func (c *peerInfo) has(flag byte) bool { return c.flags&flag != 0 }

func (c *peerInfo) append(dst []byte) []byte {
	start := len(dst)
	dst = append(dst, 0, 0, c.flags)
	dst = binary.BigEndian.AppendUint64(dst, c.incarnation)
	dst = binary.BigEndian.AppendUint32(dst, c.serial)
	dst = append(dst, c.ensemble[:]...)
	dst = binary.BigEndian.AppendUint64(dst, c.electorate)
	dst = binary.BigEndian.AppendUint32(dst, c.accepted)
	dst = binary.BigEndian.AppendUint32(dst, c.current)
	dst = binary.BigEndian.AppendUint64(dst, uint64(c.last))
	dst = append(dst, byte(len(c.voters)))
	for _, id := range c.voters {
		dst = append(dst, byte(id))
	}
	directory := c.directory[:min(len(c.directory), infoDirectoryMax)]
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(directory)))
	dst = append(dst, directory...)
	if len(c.moves) > 0 || c.features != 0 {
		dst = appendMoves(append(dst, byte(len(c.moves))), c.moves)
	}
	if c.features != 0 {
		dst = append(dst, c.features)
	}
	binary.BigEndian.PutUint16(dst[start:], uint16(len(dst)-start-2))
	return dst
}

// readInfo reads exactly one peerInfo.
func readInfo(r io.Reader) (*peerInfo, error) {
	var head [2]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	n := int(binary.BigEndian.Uint16(head[:]))
	if n < infoHead || n > infoBytesMax {
		return nil, fmt.Errorf("%w: peer information of %d bytes", errPeerFrame, n)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, err
	}
	return decodeInfo(b)
}

// decodeInfo decodes the bytes after the length.
func decodeInfo(b []byte) (*peerInfo, error) {
	short := fmt.Errorf("%w: peer information of %d bytes", errPeerFrame, len(b))
	if len(b) < infoHead {
		return nil, short
	}
	c := &peerInfo{
		flags: b[0], incarnation: binary.BigEndian.Uint64(b[1:]), serial: binary.BigEndian.Uint32(b[9:]),
		ensemble: ensembleID(b[13:29]), electorate: binary.BigEndian.Uint64(b[29:]),
		accepted: binary.BigEndian.Uint32(b[37:]), current: binary.BigEndian.Uint32(b[41:]), last: zab.Zxid(binary.BigEndian.Uint64(b[45:])),
	}
	n := int(b[infoHead-1])
	if b = b[infoHead:]; len(b) < n+2 {
		return nil, short
	}
	for _, id := range b[:n] {
		c.voters = append(c.voters, zab.ServerID(id))
	}
	b = b[n:]
	if n = int(binary.BigEndian.Uint16(b)); len(b) < 2+n {
		return nil, short
	}
	c.directory = string(b[2 : 2+n])
	if b = b[2+n:]; len(b) > 0 {
		end := min(len(b), 1+int(b[0])*moveBytes)
		c.moves = decodeMoves(b[1:end])
		if end < len(b) {
			c.features = b[end]
		}
	}
	return c, nil
}

// sameAs reports whether c has no change from o that peers need to learn.
func (c *peerInfo) sameAs(o *peerInfo) bool {
	return c.flags == o.flags && c.ensemble == o.ensemble && c.electorate == o.electorate && slices.Equal(c.voters, o.voters) &&
		(!c.has(infoEmpty) || c.accepted == o.accepted)
}

// foreign reports whether the two servers have committed different ensemble ids.
func (c *peerInfo) foreign(o *peerInfo) bool {
	return c.ensemble != o.ensemble && c.has(infoSure) && o.has(infoSure)
}

// movedFrom returns the zxid at which the server's ensemble gave up that identity by a move, or 0.
func (c *peerInfo) movedFrom(id ensembleID) zab.Zxid {
	if i := slices.IndexFunc(c.moves, func(m move) bool { return m.from == id }); i >= 0 {
		return c.moves[i].at
	}
	return 0
}

// vote returns the vote that the server casts for itself, without its id.
func (c *peerInfo) vote() zab.Vote { return zab.Vote{Epoch: c.current, Zxid: c.last} }

// holdsAll reports whether the sender, whose id is given, holds every acknowledged write. That is certain only if it
// was the sole voter, or no server has voted yet. One of several voters may lack writes, and a newcomer's vote could
// make it the leader.
func (c *peerInfo) holdsAll(id int64) bool {
	return c.has(infoVoters) && (len(c.voters) == 0 || (len(c.voters) == 1 && c.voters[0] == zab.ServerID(id)))
}

// electorateHash returns a hash that is equal for configurations with the same voters.
func electorateHash(m *Membership) uint64 {
	servers := slices.Clone(m.Servers)
	slices.SortFunc(servers, func(a, b ServerSpec) int { return int(a.ID - b.ID) })
	h := fnv.New64a()
	for _, s := range servers {
		fmt.Fprintf(h, "%d %t %d %d;", s.ID, s.Observer, s.Group, s.Weight)
	}
	return h.Sum64()
}

// checkInfo refuses a peer whose history belongs to another ensemble. Both sides report the refusal. If a move has
// replaced the identity of one side, the side with the former identity decides whether to follow.
func (s *Server) checkInfo(from zab.ServerID, theirs *peerInfo) error {
	mine := s.info.Load()
	left, consent := theirs.movedFrom(mine.ensemble), s.consent.Load()
	peerMayFollow := theirs.has(infoMoving) && mine.movedFrom(theirs.ensemble) != 0
	mayFollowPeer := left != 0 && 0 <= consent && consent <= int64(left.Epoch())
	switch {
	case !mine.foreign(theirs), peerMayFollow, mayFollowPeer:
		s.foreign.Delete(from)
		return nil
	case left != 0 && consent < 0 && mine.has(infoMoving):
		return errPeerAgain // once it is invited
	}
	address, _ := s.said.Load(from)
	if spec, ok := s.member(int64(from)); ok {
		address = spec.Peer
	}
	err := fmt.Errorf("%w: server %d at %s has it in %s, this server's is in %s", errForeign, from, address, theirs.directory, mine.directory)
	s.foreign.Store(from, err.Error())
	if left != 0 || mine.movedFrom(theirs.ensemble) != 0 {
		s.foreign.Store(from, err.Error()+" (one side has moved, or is a copy at new addresses: a server that is to follow it needs the new list of servers)")
	}
	if s.refusals.due(fmt.Sprintf("server %d", from)) {
		s.log.Error("two servers hold the data of two ensembles, and neither takes the other's", "peer", from, "address", address,
			"its directory", theirs.directory, "this directory", mine.directory, "what to do", foreignRemedy)
	}
	return err
}

const foreignRemedy = "decide whose data stay; stop each server that has the others, move its directory away and start it again: it takes what is there"

// hearInfo passes a peerInfo to the loop. c is nil for a peer of version 2.
func (s *Server) hearInfo(from zab.ServerID, c *peerInfo) {
	s.inbox.push(event{kind: eventPeerInfo, peer: from, info: c})
}
