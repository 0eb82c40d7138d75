package peer

import (
	"encoding/binary"
	"fmt"
	"io"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Info describes a server's history, which is its snapshot and log. The server sends it in the handshake, and again
// after a change:
//
//	length(2) flags(1) incarnation(8) serial(4) ensemble(16) votersHash(8) accepted(4) current(4) last(8)
//	voters(1) id(1)… directoryLength(2) directory [moves(1) move… [1 [release(2) committed(8) marks(1) mark…]]]
//
// Releases before 732397c end with the byte 1 at the latest.
//
// Later versions may add flags, or append fields, which length includes.
type Info struct {
	Flags       byte
	Incarnation uint64 // a random id of the process, whose Infos are numbered by Serial
	Serial      uint32
	Ensemble    identity.EnsembleID
	VotersHash  uint64 // a hash of who votes by the server's own configuration
	// Accepted, Current and Last are the sender's epochs and last zxid. They matter only for servers that look for a
	// leader or have no data.
	Accepted, Current uint32
	Last              zab.Zxid
	// Voters are the servers whose votes have ever counted for the sender's history. The field is valid only with
	// InfoVoters. One case is special: a single id that is not the sender's names the server from which the sender has
	// copied its history, and which knows the real voters.
	Voters    []zab.ServerID
	Directory string          // for error messages
	Moves     []identity.Move // the changes of the ensemble's id, one for each move to new addresses
	Release   release.Number  // 0 before 732397c
	Lineage   identity.Lineage
}

// The bits of Info.Flags.
const (
	InfoCommitted  = 1 << iota // the log entry that sets the id in Ensemble is committed
	InfoEmpty                  // there is no history
	InfoVoters                 // Voters is known
	InfoConfigured             // the history names the voters, see Config.ReconfigEnabled
	InfoPartial                // the server has copied only a part of another server's history
	InfoRepairing              // it has set damaged files aside, and also says InfoPartial
	InfoMoving                 // it may join a move of its ensemble (Config.Relocate)

	InfoJoinSecret = 1 << 7 // the server has a Config.PeerJoinSecret
)

const (
	infoHead         = 1 + 8 + 4 + 16 + 8 + 4 + 4 + 8 + 1 // the least number of bytes after the length
	infoBytesMax     = 8 << 10
	infoDirectoryMax = 4 << 10
)

// Has reports whether one of the flags, such as InfoEmpty, is set.
func (info *Info) Has(flag byte) bool { return info.Flags&flag != 0 }

func (info *Info) append(dst []byte) []byte {
	start := len(dst)
	dst = append(dst, 0, 0, info.Flags) // the length is filled in at the end
	dst = binary.BigEndian.AppendUint64(dst, info.Incarnation)
	dst = binary.BigEndian.AppendUint32(dst, info.Serial)
	dst = append(dst, info.Ensemble[:]...)
	dst = binary.BigEndian.AppendUint64(dst, info.VotersHash)
	dst = binary.BigEndian.AppendUint32(dst, info.Accepted)
	dst = binary.BigEndian.AppendUint32(dst, info.Current)
	dst = binary.BigEndian.AppendUint64(dst, uint64(info.Last))
	dst = append(dst, byte(len(info.Voters)))
	for _, id := range info.Voters {
		dst = append(dst, byte(id))
	}
	directory := info.Directory[:min(len(info.Directory), infoDirectoryMax)]
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(directory)))
	dst = append(dst, directory...)
	if len(info.Moves) > 0 || info.Release != 0 {
		dst = identity.AppendMoves(append(dst, byte(len(info.Moves))), info.Moves)
	}
	if info.Release != 0 {
		dst = append(dst, 1)
		dst = binary.BigEndian.AppendUint16(dst, uint16(info.Release))
		dst = binary.BigEndian.AppendUint64(dst, uint64(info.Lineage.Committed))
		dst = identity.AppendMarks(append(dst, byte(len(info.Lineage.Marks))), info.Lineage.Marks)
	}
	binary.BigEndian.PutUint16(dst[start:], uint16(len(dst)-start-2))
	return dst
}

// readInfo reads exactly one Info.
func readInfo(r io.Reader) (*Info, error) {
	var head [2]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	n := int(binary.BigEndian.Uint16(head[:]))
	if n == refusalMark {
		return nil, readRefusal(r)
	}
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
func decodeInfo(b []byte) (*Info, error) {
	short := fmt.Errorf("%w: peer information of %d bytes", errPeerFrame, len(b))
	if len(b) < infoHead {
		return nil, short
	}
	info := &Info{
		Flags: b[0], Incarnation: binary.BigEndian.Uint64(b[1:]), Serial: binary.BigEndian.Uint32(b[9:]),
		Ensemble: identity.EnsembleID(b[13:29]), VotersHash: binary.BigEndian.Uint64(b[29:]),
		Accepted: binary.BigEndian.Uint32(b[37:]), Current: binary.BigEndian.Uint32(b[41:]), Last: zab.Zxid(binary.BigEndian.Uint64(b[45:])),
	}
	voterCount := int(b[infoHead-1])
	b = b[infoHead:]
	if len(b) < voterCount+2 {
		return nil, short
	}
	for _, id := range b[:voterCount] {
		info.Voters = append(info.Voters, zab.ServerID(id))
	}
	b = b[voterCount:]

	directoryEnd := 2 + int(binary.BigEndian.Uint16(b))
	if len(b) < directoryEnd {
		return nil, short
	}
	info.Directory = string(b[2:directoryEnd])
	b = b[directoryEnd:]

	if len(b) > 0 {
		end := min(len(b), 1+int(b[0])*identity.MoveBytes)
		info.Moves = identity.DecodeMoves(b[1:end])
		b = b[end:]
	}
	if len(b) <= 1 {
		return info, nil
	}
	b = b[1:]

	const releaseBytes, lineageHead = 2, 8 + 1
	if len(b) < releaseBytes+lineageHead {
		return nil, short
	}
	info.Release = release.Number(binary.BigEndian.Uint16(b))
	if info.Release == 0 {
		return nil, fmt.Errorf("%w: no release has the number 0", errPeerFrame)
	}
	b = b[releaseBytes:]
	marksEnd := lineageHead + int(b[lineageHead-1])*identity.MarkBytes
	if len(b) < marksEnd {
		return nil, short
	}
	info.Lineage = identity.Lineage{Committed: zab.Zxid(binary.BigEndian.Uint64(b)), Marks: identity.DecodeMarks(b[lineageHead:marksEnd])}
	return info, nil
}

// SameAs reports whether info has no change from o that peers need to learn.
func (info *Info) SameAs(o *Info) bool {
	sameVoters := info.VotersHash == o.VotersHash && slices.Equal(info.Voters, o.Voters)
	// Peers use the accepted epoch only of a server without data; see MayVoteWithoutData.
	epochChanged := info.Has(InfoEmpty) && info.Accepted != o.Accepted
	sameHistory := info.Ensemble == o.Ensemble && slices.Equal(info.Lineage.Marks, o.Lineage.Marks)
	return info.Flags == o.Flags && sameHistory && sameVoters && !epochChanged
}

// isForeignTo reports whether the two servers have committed different ensemble ids.
func (info *Info) isForeignTo(o *Info) bool {
	return info.Ensemble != o.Ensemble && info.Has(InfoCommitted) && o.Has(InfoCommitted)
}

// MovedFrom returns the zxid at which the server's ensemble gave up that identity by a move, or 0.
func (info *Info) MovedFrom(id identity.EnsembleID) zab.Zxid {
	if i := slices.IndexFunc(info.Moves, func(m identity.Move) bool { return m.From == id }); i >= 0 {
		return info.Moves[i].At
	}
	return 0
}

// vote returns the vote that the server casts for itself, without its id.
func (info *Info) vote() zab.Vote { return zab.Vote{Epoch: info.Current, Zxid: info.Last} }

// HoldsAll reports whether the sender, whose id is given, is certain to hold every acknowledged write: it was the sole
// voter, or no server has voted yet. One of several voters may lack writes that the others have acknowledged.
func (info *Info) HoldsAll(id int64) bool {
	return info.Has(InfoVoters) && (len(info.Voters) == 0 || info.isSoleVoter(zab.ServerID(id)))
}

// isSoleVoter reports whether only the vote of the sender, whose id is given, counts for its history.
func (info *Info) isSoleVoter(id zab.ServerID) bool {
	return len(info.Voters) == 1 && info.Voters[0] == id
}
