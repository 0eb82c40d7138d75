package zab

// A Peer does no I/O. These types describe the work that it hands to its caller.
//
// The window is the newest part of the log, which a Peer keeps in memory. A server is wiped if it has lost its data.
// A Session is not a client's: it is a nonce that a learner picks whenever it joins a leader.

// WriteID numbers the durable writes of one Peer, from 1, without gaps.
type WriteID uint64

// WriteKind says what a Write does.
type WriteKind uint8

// The durable writes.
const (
	// WriteEntries appends Entries to the log.
	WriteEntries WriteKind = iota + 1
	// WriteAcceptedEpoch stores Epochs, whose Accepted is new.
	WriteAcceptedEpoch
	// WriteCurrentEpoch stores Epochs, whose Current is new. After a wipe, its VoterMark is new too.
	WriteCurrentEpoch
	// WriteTruncate removes from the log all entries above Truncate. None of them was ever handed out as committed.
	WriteTruncate
	// WriteSnapshot first removes from the log all entries above Truncate, durably, then makes Snapshot the
	// state machine's durable and live state, then empties the log; the next entry comes after Snapshot.Zxid. A
	// crash between these steps is harmless if recovery takes the newest snapshot and only log entries above it.
	WriteSnapshot
)

var writeNames = [...]string{
	WriteEntries: "entries", WriteAcceptedEpoch: "acceptedEpoch", WriteCurrentEpoch: "currentEpoch",
	WriteTruncate: "truncate", WriteSnapshot: "snapshot",
}

// String returns the kind's name.
func (k WriteKind) String() string {
	if k > 0 && int(k) < len(writeNames) {
		return writeNames[k]
	}
	return "unknown write"
}

// Epochs is the whole content of a server's epoch file. It is replaced atomically.
type Epochs struct {
	// Accepted is the greatest epoch whose leader this server promised to follow.
	Accepted uint32
	// Current is the greatest epoch whose history this server holds.
	Current uint32
	// VoterMark says that the server holds all that it ever acknowledged. A wiped server lacks the
	// mark. It is read back as Recovered.HasVoterMark.
	VoterMark bool
}

// Write is one durable write. The caller performs it whole, makes it durable, and calls Peer.Persisted. At most one
// write is outstanding at a time.
type Write struct {
	ID       WriteID
	Kind     WriteKind
	Entries  []Entry  // WriteEntries: in order, following the log's end; aliases history, never written to again
	Epochs   Epochs   // WriteAcceptedEpoch, WriteCurrentEpoch
	Truncate Zxid     // WriteTruncate, WriteSnapshot
	Snapshot Snapshot // WriteSnapshot
	// Committed is how far the log was known to be committed before a WriteTruncate or WriteSnapshot.
	Committed Zxid
}

// Barrier is the result of Peer.Barrier. It confirms that this peer led at the time of the call, and that no entry
// above Zxid was committed by then.
type Barrier struct {
	Token uint64
	Zxid  Zxid
}

// SnapshotWanted asks the caller for a snapshot of the state machine as it is now, to be handed to
// Peer.SnapshotTaken. Until then nothing is sent to that learner. A response may be late or never come.
type SnapshotWanted struct {
	To      ServerID
	Session uint64
}

// HistoryWanted asks the caller to read the entries below the window that a learner lacks, and to pass them to
// Peer.HistoryRead. Until then nothing is sent to that learner. A response may be late or never come.
//
// The learner's log begins after Base, and Tails has its last zxid in each epoch. The caller reads from the end of the
// common prefix: the highest zxid in its log that shares an epoch with a tail and is not above that tail. If there is
// none, it reads from Base, provided that its log continues there.
type HistoryWanted struct {
	To      ServerID
	Session uint64
	Base    Zxid
	Tails   []Zxid
	UpTo    Zxid // the entries must reach at least this zxid, the window's base
}

// Role is what a peer has become.
type Role struct {
	State  State
	Leader ServerID // Following and Leading; else 0
	Epoch  uint32   // the leader's epoch once known; else 0
	// Established means that a quorum is synchronized, and so is this peer. All entries of earlier epochs that will
	// ever be committed were handed out in Ready.Committed, of this Ready or an earlier one. Serve clients from now on.
	Established bool
	// Err is why a peer is Failed.
	Err error
}

// Ready is the work for the caller. It starts Persist, and sends AfterSync once that is durable. Meanwhile it sends
// Messages, applies Committed, and handles the other fields, in that order.
//
// Messages, Committed, Barriers, SnapshotsWanted and HistoryWanted are valid until the next call of Peer.Ready; Persist
// and AfterSync until Peer.Persisted of that write. What their elements point to (entries, data) is never written to
// again and may be kept.
type Ready struct {
	// Messages may leave at once; in order per destination.
	Messages []Message
	// Persist is the next durable write, nil if none is due. It is handed out once.
	Persist *Write
	// AfterSync holds messages to send once Persist is durable, after all Messages handed out so far. They must not be
	// sent if Persist fails. AfterSync is empty if Persist is nil.
	AfterSync []Message
	// Committed are entries to apply in order. Each is handed out exactly once in a peer's life, is committed
	// for ever and is durable here. An installed snapshot takes the place of those that it covers.
	Committed []Entry
	// Barriers lists the confirmed barriers. Unconfirmed ones are dropped silently when the leadership ends.
	Barriers        []Barrier
	SnapshotsWanted []SnapshotWanted
	HistoryWanted   []HistoryWanted
	// Role is nil unless the role has changed, and Memberships is nil unless the configurations in force have. The
	// first Ready has both. The caller connects to the members of those configurations.
	Role        *Role
	Memberships *Memberships
}

// Status is a peer's state for people and tests.
type Status struct {
	ID            ServerID
	State         State
	Leader        ServerID
	Established   bool
	Voter         bool   // it holds all that it ever acknowledged (Epochs.VoterMark)
	Epoch         uint32 // of the leader led or followed
	AcceptedEpoch uint32 // durable
	CurrentEpoch  uint32 // durable
	Round         uint64 // of the last election
	Vote          Vote   // in the last election
	WindowBase    Zxid   // the entry before the oldest one in memory
	LastZxid      Zxid   // of the newest entry in memory
	Durable       Zxid   // of the newest durable entry
	Committed     Zxid   // of the newest entry known to be committed
	Delivered     Zxid   // of the newest entry handed out as committed, or covered by the snapshot
	Learners      int    // synchronized ones, if leading
	Err           error  // why it failed
}
