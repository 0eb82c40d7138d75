package peer

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// The peer protocol is ours: ensembles are not mixed with Apache's servers.
//
// Each server dials each other one and sends frames on that connection only, so that a pair has two connections. Only
// heartbeats come back, see package heartbeat. A connection begins with a hello; after it frames follow: a length (4
// bytes, of what comes after it), a kind (1 byte) and a body.
//
//	hello      the handshake, which identifies the sender (hello.go)
//	frameZab   a zab message
//	frameSnap  a zab SNAP message; the snapshot follows in chunks, and an empty chunk ends it
//	frameChunk bytes of a snapshot
//	frameWork  work between a server and its leader, see Work
//	frameInfo  the sender's description of its history (Info), when that has changed since the hello
const (
	frameZab   = 1
	frameSnap  = 2
	frameChunk = 3
	frameWork  = 4
	frameInfo  = 5

	peerFrameHead     = 5         // bytes before the body
	peerFrameBytesMax = 128 << 20 // a PROPOSAL is bounded by the batch limit and one largest request
)

var errPeerFrame = errors.New("zk: malformed frame of a peer")

// beginPeerFrame appends space for the length, and the kind.
func beginPeerFrame(dst []byte, kind byte) []byte { return append(dst, 0, 0, 0, 0, kind) }

// endPeerFrame fills in the length of the frame that begins at dst[start].
func endPeerFrame(dst []byte, start int) []byte {
	binary.BigEndian.PutUint32(dst[start:], uint32(len(dst)-start-4))
	return dst
}

// WorkKind is the type of a message between servers that is not part of Zab.
type WorkKind uint8

// These are the kinds of Work. An arrow to the right marks a request, and one to the left a response.
const (
	WorkFence    WorkKind = iota + 1 // → leader: drop the sender's work from now on unless it carries Nonce
	WorkFenced                       // ← leader: earlier work was proposed up to Zxid, or never will be
	WorkWrite                        // → leader: propose Data, a transaction, as Seq
	WorkSync                         // → leader: confirm that you lead
	WorkRejected                     // ← leader: Seq was not proposed, because of Code
	WorkSynced                       // ← leader: Seq is answered once Zxid is applied
	WorkTouch                        // → leader: the clients of Sessions are alive; Seq is the sender's time
	WorkReconfig                     // → leader: like WorkWrite, but Data holds a reconfiguration request
	WorkPoll                         // → anybody: asks for the tree's digest at Zxid; Seq is the sender's digest
	WorkDigest                       // ← anybody: the digest at Zxid is Seq
	WorkNoDigest                     // ← anybody: the digest at Zxid is forgotten
	WorkMembers                      // → a looking server with an older configuration: Data is the one in force
	WorkRenewed                      // ← leader: Sessions were renewed by the touch Seq, and a quorum has followed since

	workKindEnd
)

// Work is a message between servers that is not part of Zab. A server picks a new Nonce whenever it has
// synchronized with a leader, and the leader drops work with another nonce. Seq numbers one server's requests. Index
// counts the messages under a nonce, so that the leader accepts none after a lost one.
type Work struct {
	Kind     WorkKind
	Nonce    uint64
	Index    uint64
	Seq      uint64
	Zxid     zab.Zxid
	Session  int64
	Code     jute.Code
	Sessions []int64
	Data     []byte
}

func appendWork(dst []byte, w *Work) []byte {
	dst = append(dst, byte(w.Kind))
	dst = binary.BigEndian.AppendUint64(dst, w.Nonce)
	dst = binary.BigEndian.AppendUint64(dst, w.Index)
	dst = binary.BigEndian.AppendUint64(dst, w.Seq)
	dst = jute.AppendInt64(dst, int64(w.Zxid))
	dst = jute.AppendInt64(dst, w.Session)
	dst = jute.AppendInt32(dst, int32(w.Code))
	dst = jute.AppendInt32(dst, int32(len(w.Sessions)))
	for _, s := range w.Sessions {
		dst = jute.AppendInt64(dst, s)
	}
	return append(dst, w.Data...)
}

// decodeWork decodes the output of appendWork. Data aliases b.
func decodeWork(b []byte) (w Work, err error) {
	if len(b) == 0 || b[0] == 0 || WorkKind(b[0]) >= workKindEnd {
		return w, fmt.Errorf("%w: kind of work", errPeerFrame)
	}
	r := jute.NewReader(b[1:])
	w = Work{
		Kind: WorkKind(b[0]), Nonce: uint64(r.Int64()), Index: uint64(r.Int64()), Seq: uint64(r.Int64()), Zxid: zab.Zxid(r.Int64()),
		Session: r.Int64(), Code: jute.Code(r.Int32()),
	}
	for range r.Count(8) { // a session id has 8 bytes
		w.Sessions = append(w.Sessions, r.Int64())
	}
	w.Data = r.Rest()
	return w, r.Err()
}
