package server

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"

	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// ensembleProperty holds the id of an ensemble that was imported, restored or recovered. An ensemble that began
// empty lacks the property, and derives its id from the session secret.
const ensembleProperty = "ensemble"

// ensembleID identifies the ensemble that a history belongs to. It is zero until the history establishes an id.
type ensembleID [16]byte

func (id ensembleID) String() string { return hex.EncodeToString(id[:4]) }

func deriveID(parts ...[]byte) (id ensembleID) {
	h := sha256.New()
	for _, p := range parts {
		_, _ = h.Write(binary.BigEndian.AppendUint32(nil, uint32(len(p)))) // never fails
		_, _ = h.Write(p)
	}
	copy(id[:], h.Sum(nil))
	return id
}

// identity is what a server knows of the ensemble that its history belongs to.
type identity struct {
	id   ensembleID
	at   zab.Zxid // the entry that sets id; 0: id comes from the snapshot
	sure bool     // that entry is committed, so clients' writes may have followed it
	// imported means that an older version imported the history without an id. Until an entry sets one, id is a hash
	// of the tree.
	imported bool

	moves []move     // the last ones, which have led to id
	root  ensembleID // what id was before the first move; unset without moves
	// unproven is the value of movesProperty in the entry unprovenAt of the log, which may not be committed.
	unproven   []byte
	unprovenAt zab.Zxid
}

// movesProperty records the moves of an ensemble (Config.Relocate):
//
//	root(16) move…     move = from(16) to(16) zxid(8)
//
// It counts only while root is the identity that the other properties give, so a restored or recovered state has none.
const (
	movesProperty = "moves"
	moveBytes     = 2*len(ensembleID{}) + 8
	movesMax      = 16
)

// move is the change of identity by which servers at new addresses part from any that remain at the old ones.
type move struct {
	from, to ensembleID
	at       zab.Zxid
}

func appendMoves(dst []byte, moves []move) []byte {
	for _, m := range moves {
		dst = binary.BigEndian.AppendUint64(append(append(dst, m.from[:]...), m.to[:]...), uint64(m.at))
	}
	return dst
}

// decodeMoves reads as many moves as b holds, up to movesMax.
func decodeMoves(b []byte) (moves []move) {
	for ; len(b) >= moveBytes && len(moves) < movesMax; b = b[moveBytes:] {
		moves = append(moves, move{ensembleID(b), ensembleID(b[16:]), zab.Zxid(binary.BigEndian.Uint64(b[32:]))})
	}
	return moves
}

// origin returns the identity before any move.
func (i *identity) origin() ensembleID {
	if len(i.moves) == 0 {
		return i.id
	}
	return i.root
}

// movedAt returns the zxid of the last move, or 0.
func (i *identity) movedAt() zab.Zxid {
	if len(i.moves) == 0 {
		return 0
	}
	return i.moves[len(i.moves)-1].at
}

// withMove returns the value of movesProperty after one more move.
func (i *identity) withMove(to ensembleID, at zab.Zxid) []byte {
	root := i.origin()
	kept := i.moves[max(0, len(i.moves)+1-movesMax):]
	return appendMoves(appendMoves(root[:], kept), []move{{i.id, to, at}})
}

// takeMoves adopts a committed value of movesProperty, unless it is void or a later one is known.
func (i *identity) takeMoves(value []byte) {
	root := i.origin()
	rest, ours := bytes.CutPrefix(value, root[:])
	if moves := decodeMoves(rest); ours && len(moves) > 0 && moves[len(moves)-1].at > i.movedAt() {
		i.root, i.moves, i.id = root, moves, moves[len(moves)-1].to
	}
	if bytes.Equal(value, i.unproven) {
		i.unproven = nil
	}
}

// findMoves looks for moves in log entries. A move counts once a later entry proves that the move was applied.
func (i *identity) findMoves(entries []zab.Entry) {
	for k := range entries {
		env, body, err := cutEnvelope(entries[k].Data)
		if err != nil {
			return // applying the entry reports the error
		}
		if i.unproven != nil && env.DigestZxid >= i.unprovenAt {
			i.takeMoves(i.unproven)
		}
		if env.Seq != 0 {
			continue // a client's
		}
		var txn tree.Txn
		if tree.DecodeTxn(body, &txn) == nil && txn.Kind == tree.KindSetProperty && txn.Name == movesProperty {
			i.unproven, i.unprovenAt = bytes.Clone(txn.Value), entries[k].Zxid
		}
	}
}

// propertyID returns the identity that a property of the tree gives an ensemble.
func propertyID(name string, value []byte) (id ensembleID, ok bool) {
	switch {
	case value == nil:
	case name == ensembleProperty && len(value) == len(id):
		return ensembleID(value), true
	case name == secretProperty:
		return deriveID([]byte("secret"), value), true
	}
	return id, false
}

// treeIdentity returns the identity of a committed tree. Old versions imported trees without an ensemble id. Such a
// tree's id is a hash of its contents, so equal imports get equal ids. That id is certain only until the first write
// (see announceInfo), after which peers may derive the id from the session secret.
func treeIdentity(t *tree.Tree) identity {
	for _, name := range []string{ensembleProperty, secretProperty} {
		if id, ok := propertyID(name, t.Property(name)); ok {
			i := identity{id: id, sure: true}
			i.takeMoves(t.Property(movesProperty))
			return i
		}
	}
	if t.Applied() == 0 {
		return identity{}
	}
	return identity{id: stateID(t), imported: true}
}

// stateID derives an ensemble id from a tree's contents.
func stateID(t *tree.Tree) ensembleID {
	state := binary.BigEndian.AppendUint64(nil, uint64(t.Applied()))
	return deriveID([]byte("state"), t.Property(ensembleProperty), t.Property(secretProperty), binary.BigEndian.AppendUint64(state, t.Digest()))
}

// find looks for the ensemble id in log entries, for a server whose snapshot has none. A later entry of a client
// proves that the id is committed, because servers accept no client before that.
func (i *identity) find(entries []zab.Entry) {
	for k := range entries {
		if i.sure {
			return
		}
		env, body, err := cutEnvelope(entries[k].Data)
		if err != nil {
			return // applying the entry reports the error
		}
		if i.at != 0 {
			i.sure = env.Seq != 0 || env.DigestZxid >= i.at
			continue
		}
		var txn tree.Txn
		if tree.DecodeTxn(body, &txn) != nil || txn.Kind != tree.KindSetProperty {
			continue
		}
		if id, ok := propertyID(txn.Name, txn.Value); ok {
			i.id, i.at = id, entries[k].Zxid
		}
	}
}

// committedIn returns how far entries prove the history to be committed: each bears the
// zxid that its proposer had applied.
func committedIn(base zab.Zxid, entries []zab.Entry) zab.Zxid {
	z := base
	for i := range entries {
		if env, _, err := cutEnvelope(entries[i].Data); err == nil && env.DigestZxid < entries[i].Zxid {
			z = max(z, env.DigestZxid)
		}
	}
	return z
}
