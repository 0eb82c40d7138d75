package logentry

import (
	"encoding/binary"
	"fmt"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Envelope is the header of an entry.
//
// Origin is the server that submitted the request, and Seq is its number there, or 0 if no client waits for it.
// DigestZxid is the last entry that the leader had applied when it proposed this one. Digest is the digest of the
// leader's tree at that zxid, which each server compares with its own to detect that the trees have diverged.
type Envelope struct {
	Origin     zab.ServerID
	Seq        uint64
	DigestZxid zab.Zxid
	Digest     uint64
}

// An envelope is a version byte, followed by its four fields with 8 bytes each.
const (
	versionPlain = 1 // of the envelope; the transaction has its own
	// VersionConfig marks an entry that changes the ensemble's membership.
	VersionConfig = 2
	EnvelopeBytes = 1 + 4*8
)

// AppendEnvelope appends the envelope of an ordinary entry.
func AppendEnvelope(dst []byte, e Envelope) []byte {
	return AppendEnvelopeVersion(dst, versionPlain, e)
}

// AppendEnvelopeVersion appends an envelope that begins with the given version byte.
func AppendEnvelopeVersion(dst []byte, version byte, e Envelope) []byte {
	dst = append(dst, version)
	dst = jute.AppendInt64(dst, int64(e.Origin))
	dst = binary.BigEndian.AppendUint64(dst, e.Seq)
	dst = jute.AppendInt64(dst, int64(e.DigestZxid))
	return binary.BigEndian.AppendUint64(dst, e.Digest)
}

// CutEnvelope splits an entry into its envelope and its encoded transaction. txn aliases b.
func CutEnvelope(b []byte) (e Envelope, txn []byte, err error) {
	if len(b) < EnvelopeBytes || (b[0] != versionPlain && b[0] != VersionConfig) {
		return e, nil, fmt.Errorf("zk: entry of %d bytes has no envelope of version %d", len(b), versionPlain)
	}
	e.Origin = zab.ServerID(binary.BigEndian.Uint64(b[1:]))
	e.Seq = binary.BigEndian.Uint64(b[9:])
	e.DigestZxid = zab.Zxid(binary.BigEndian.Uint64(b[17:]))
	e.Digest = binary.BigEndian.Uint64(b[25:])
	return e, b[EnvelopeBytes:], nil
}

// DecodeTxn decodes the transaction of an entry into txn, and skips the envelope.
func DecodeTxn(entry []byte, txn *tree.Txn) error {
	_, body, err := CutEnvelope(entry)
	if err != nil {
		return err
	}
	return tree.DecodeTxn(body, txn)
}

// Time returns when an entry was proposed, in ms since 1970.
func Time(e *zab.Entry) (ms int64, ok bool) {
	if len(e.Data) < EnvelopeBytes {
		return 0, false
	}
	return tree.TxnTime(e.Data[EnvelopeBytes:])
}

// CommittedIn returns the highest zxid that entries prove to be committed, and at least base. Each entry names a zxid
// that its leader had already applied.
func CommittedIn(base zab.Zxid, entries []zab.Entry) zab.Zxid {
	z := base
	for i := range entries {
		env, _, err := CutEnvelope(entries[i].Data)
		if err != nil || env.DigestZxid >= entries[i].Zxid {
			continue // a malformed entry proves nothing
		}
		z = max(z, env.DigestZxid)
	}
	return z
}
