package identity

import (
	crand "crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"

	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// This file finds the id of the ensemble that a server's history, its snapshot and log, belongs to. The id comes from a
// property, a named value that is replicated with the tree but is no znode. There are three cases:
//
//  1. The snapshot's tree has EnsembleProperty or SecretProperty. That gives the id, which is committed (OfTree).
//  2. The tree has seen no transaction. The id is unknown until FindID finds the log entry that sets such a property.
//  3. The tree has data but neither property, because an old version imported it. A hash of the tree stands in, so
//     that equal imports get equal ids, until FindID finds such an entry.

// SecretProperty holds the key from which session passwords are derived. The first leader generates it. It is
// replicated, so that every server can check every password.
const (
	SecretProperty = "session-secret"
	SecretBytes    = 32
)

// EnsembleProperty holds the id of an ensemble that was imported, restored or recovered. An ensemble that began
// empty lacks the property, and derives its id from the session secret.
const EnsembleProperty = "ensemble"

// EnsembleID identifies the ensemble that a history belongs to. It is zero until the history establishes an id.
type EnsembleID [16]byte

// String returns the first bytes in hexadecimal, for messages.
func (id EnsembleID) String() string { return hex.EncodeToString(id[:4]) }

// deriveID hashes parts, each with its length, to an id.
func deriveID(parts ...[]byte) (id EnsembleID) {
	h := sha256.New()
	for _, p := range parts {
		_, _ = h.Write(binary.BigEndian.AppendUint32(nil, uint32(len(p)))) // never fails
		_, _ = h.Write(p)
	}
	copy(id[:], h.Sum(nil))
	return id
}

// State is what a server knows of the ensemble that its history belongs to.
type State struct {
	ID        EnsembleID
	SetAt     zab.Zxid // the entry that sets ID; 0: ID comes from the snapshot
	Committed bool     // that entry is committed, so clients' writes may have followed it
	// Imported means that an older version imported the history without an id. Until an entry sets one, ID is a hash
	// of the tree.
	Imported bool

	// A move changes ID when the servers start at new addresses. moves.go keeps the remaining fields.
	Moves []Move     // the latest committed moves, oldest first
	root  EnsembleID // what ID was before the first move; unset without moves
	// PendingMoves is an encoded list of moves, which waits until its log entry, PendingMovesAt, is known to be
	// committed.
	PendingMoves   []byte
	PendingMovesAt zab.Zxid
}

// PropertyID returns the identity that a property of the tree gives an ensemble.
func PropertyID(name string, value []byte) (id EnsembleID, ok bool) {
	if value == nil {
		return id, false
	}
	switch {
	case name == EnsembleProperty && len(value) == len(id):
		return EnsembleID(value), true
	case name == SecretProperty:
		return deriveID([]byte("secret"), value), true
	}
	return id, false
}

// OfTree returns what a committed tree tells of its ensemble.
func OfTree(t *tree.Tree) State {
	for _, name := range []string{EnsembleProperty, SecretProperty} {
		if id, ok := PropertyID(name, t.Property(name)); ok { // case 1
			i := State{ID: id, Committed: true}
			i.ApplyMoves(t.Property(MovesProperty))
			return i
		}
	}
	if t.Applied() == 0 { // case 2
		return State{}
	}
	return State{ID: HashTree(t), Imported: true} // case 3
}

// HashTree derives an ensemble id from a tree's contents.
func HashTree(t *tree.Tree) EnsembleID {
	state := binary.BigEndian.AppendUint64(nil, uint64(t.Applied()))
	return deriveID([]byte("state"), t.Property(EnsembleProperty), t.Property(SecretProperty), binary.BigEndian.AppendUint64(state, t.Digest()))
}

// FindID scans log entries, for a server whose snapshot has no id. It first looks for the entry that sets the id
// (SetAt), and then for a later entry that proves the first one committed. A further call continues the scan.
func (i *State) FindID(entries []zab.Entry) {
	for k := range entries {
		if i.Committed {
			return
		}
		env, body, err := logentry.CutEnvelope(entries[k].Data)
		if err != nil {
			return // applying the entry reports the error
		}
		if i.SetAt != 0 { // the id is found, so look for a proof that its entry is committed
			fromClient := env.Seq != 0                    // servers accept no client before the id is committed
			leaderHadApplied := env.DigestZxid >= i.SetAt // the leader had applied its log up to DigestZxid
			i.Committed = fromClient || leaderHadApplied
			continue
		}
		var txn tree.Txn
		if tree.DecodeTxn(body, &txn) != nil || txn.Kind != tree.KindSetProperty {
			continue
		}
		if id, ok := PropertyID(txn.Name, txn.Value); ok {
			i.ID = id
			i.SetAt = entries[k].Zxid
		}
	}
}

// RandomBytes returns n cryptographically random bytes.
func RandomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = crand.Read(b) // never fails
	return b
}
