package identity

import (
	"bytes"
	"encoding/binary"

	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// MovesProperty records the moves of an ensemble (Config.Relocate). Servers that start at new addresses may be copies
// of servers that still run at the old ones. So they commit a move, which gives their ensemble a new id. The format is:
//
//	root(16) move…     move = from(16) to(16) zxid(8)
//
// root is the id before the first move. The value counts only if root is the id that EnsembleProperty or SecretProperty
// gives. A restore or recovery changes that id, and so drops all moves.
const (
	MovesProperty = "moves"
	MoveBytes     = 2*len(EnsembleID{}) + 8
	movesMax      = 16
)

// Move is a change of the ensemble id. It separates servers at new addresses from any that remain at the old ones.
type Move struct {
	From, To EnsembleID
	At       zab.Zxid
}

// AppendMoves appends moves in the format of MovesProperty.
func AppendMoves(dst []byte, moves []Move) []byte {
	for _, m := range moves {
		dst = binary.BigEndian.AppendUint64(append(append(dst, m.From[:]...), m.To[:]...), uint64(m.At))
	}
	return dst
}

// DecodeMoves reads as many moves as b holds, up to movesMax.
func DecodeMoves(b []byte) (moves []Move) {
	for ; len(b) >= MoveBytes && len(moves) < movesMax; b = b[MoveBytes:] {
		moves = append(moves, Move{EnsembleID(b), EnsembleID(b[16:]), zab.Zxid(binary.BigEndian.Uint64(b[32:]))})
	}
	return moves
}

// origin returns the identity before any move.
func (i *State) origin() EnsembleID {
	if len(i.Moves) == 0 {
		return i.ID
	}
	return i.root
}

// MovedAt returns the zxid of the last move, or 0.
func (i *State) MovedAt() zab.Zxid {
	if len(i.Moves) == 0 {
		return 0
	}
	return i.Moves[len(i.Moves)-1].At
}

// WithMove returns the value of MovesProperty after one more move.
func (i *State) WithMove(to EnsembleID, at zab.Zxid) []byte {
	root := i.origin()
	kept := i.Moves[max(0, len(i.Moves)+1-movesMax):] // drops the oldest move if the list is full
	return AppendMoves(AppendMoves(root[:], kept), []Move{{i.ID, to, at}})
}

// ApplyMoves adopts a committed value of MovesProperty. It ignores a value with another root, or without a newer move.
func (i *State) ApplyMoves(value []byte) {
	root := i.origin()
	rest, ours := bytes.CutPrefix(value, root[:])
	moves := DecodeMoves(rest)
	hasNewerMove := len(moves) > 0 && moves[len(moves)-1].At > i.MovedAt()
	if ours && hasNewerMove {
		i.root = root
		i.Moves = moves
		i.ID = moves[len(moves)-1].To
	}
	if bytes.Equal(value, i.PendingMoves) {
		i.PendingMoves = nil
	}
}

// FindMoves learns of moves from log entries that this server has stored but not applied, as at its start. They may not
// be committed. So a move waits in PendingMoves until a later entry proves that it was: each entry names the last zxid
// that its leader had applied (DigestZxid).
func (i *State) FindMoves(entries []zab.Entry) {
	for k := range entries {
		env, body, err := logentry.CutEnvelope(entries[k].Data)
		if err != nil {
			return // applying the entry reports the error
		}
		if i.PendingMoves != nil && env.DigestZxid >= i.PendingMovesAt {
			i.ApplyMoves(i.PendingMoves)
		}
		if env.Seq != 0 {
			continue // only a client's request has a Seq, and clients submit no moves
		}
		var txn tree.Txn
		if tree.DecodeTxn(body, &txn) == nil && txn.Kind == tree.KindSetProperty && txn.Name == MovesProperty {
			i.PendingMoves = bytes.Clone(txn.Value)
			i.PendingMovesAt = entries[k].Zxid
		}
	}
}
