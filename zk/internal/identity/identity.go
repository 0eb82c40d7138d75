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

// A "history" is a server's snapshot and log. A "property" is a named value that is replicated with the tree, but is no
// znode. A "move" changes the ensemble id, to separate servers at new addresses from any that remain at the old ones.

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

	Moves []Move     // the latest moves, oldest first
	root  EnsembleID // what ID was before the first move; unset without moves
	// PendingMoves is the value of MovesProperty in the entry PendingMovesAt of the log, which may not be committed.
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

// OfTree returns the identity of a committed tree. Old versions imported trees without an ensemble id. Such a
// tree's id is a hash of its contents, so equal imports get equal ids. That id is certain only until the first write,
// after which peers may derive the id from the session secret.
func OfTree(t *tree.Tree) State {
	for _, name := range []string{EnsembleProperty, SecretProperty} {
		if id, ok := PropertyID(name, t.Property(name)); ok {
			i := State{ID: id, Committed: true}
			i.ApplyMoves(t.Property(MovesProperty))
			return i
		}
	}
	if t.Applied() == 0 {
		return State{}
	}
	return State{ID: HashTree(t), Imported: true}
}

// HashTree derives an ensemble id from a tree's contents.
func HashTree(t *tree.Tree) EnsembleID {
	state := binary.BigEndian.AppendUint64(nil, uint64(t.Applied()))
	return deriveID([]byte("state"), t.Property(EnsembleProperty), t.Property(SecretProperty), binary.BigEndian.AppendUint64(state, t.Digest()))
}

// FindID looks for the ensemble id in log entries, for a server whose snapshot has none. A later entry of a client
// proves that the id is committed, because servers accept no client before that.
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
			fromClient := env.Seq != 0
			leaderHadApplied := env.DigestZxid >= i.SetAt // the entry carries the leader's digest of the tree at DigestZxid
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
