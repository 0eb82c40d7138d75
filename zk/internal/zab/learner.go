package zab

// learnerPhase is how far a leader has come with a learner. A session goes through the phases in order, and skips the
// two waits if the entries that the learner lacks are in memory.
type learnerPhase uint8

const (
	learnerGone           learnerPhase = iota // no session
	learnerWaiting                            // FOLLOWERINFO seen
	learnerInvited                            // LEADERINFO sent
	learnerEpochAcked                         // ACKEPOCH seen
	learnerAwaitsLog                          // waits for the caller's reading of the log
	learnerAwaitsSnapshot                     // waits for the caller's snapshot
	learnerSyncing                            // NEWLEADER sent
	learnerSynced                             // NEWLEADER acknowledged: its acknowledgements count
)

// learner is a leader's record of its session with one follower or observer. Positions, such as sentPos, count the
// entries of the leader's history.
type learner struct {
	session   uint64
	phase     learnerPhase
	heardAt   uint64 // the tick of its last message
	pongRound uint64 // the latest ping round that it has answered

	// These fields serve discovery and synchronization.
	voter         bool   // false for a server whose disk was wiped, until it is synchronized (R3)
	promised      bool   // it has accepted the epoch from this very leader, so its ACKEPOCH counts
	acceptedEpoch uint32 // as reported in its FOLLOWERINFO
	logBase       Zxid   // start of its log
	epochTails    []Zxid // last zxid of each epoch of its log
	truncateAfter Zxid   // the learner removes the entries above this zxid before it installs a snapshot
	confirmRound  uint64 // for a non-voter, the ping round that a quorum must answer first; 0: not asked yet

	// These fields track the broadcast.
	sentPos        uint64 // position up to which history was sent
	ackedPos       uint64 // position up to which it is durable there, once synced
	newLeaderPos   uint64 // position of its NEWLEADER
	knownCommitPos uint64 // position up to which the learner knows the history to be committed
	infersCommits  bool   // its last ACK shows that it infers commits itself, so it needs no COMMIT

	// Flow control counts bytes, but an ACK names only an entry. Instead of keeping a byte count for each entry, the
	// leader keeps one checkpoint. When the learner acknowledges the checkpoint, bytesAcked catches up with it.
	bytesSent       int
	bytesAcked      int    // a lower bound
	checkpointPos   uint64 // an earlier value of sentPos
	checkpointBytes int    // bytesSent at that time
}

// lagFactor bounds a learner's unacknowledged data, as a multiple of InFlightBytesMax. A learner with a stalled disk
// holds that data in memory, while the others keep committing.
const lagFactor = 16

// noteAck records that the learner's log is durable up to pos.
func (l *learner) noteAck(pos uint64) {
	l.ackedPos = pos
	if pos >= l.checkpointPos {
		l.bytesAcked = l.checkpointBytes
		l.checkpointPos = l.sentPos
		l.checkpointBytes = l.bytesSent
	}
	if pos >= l.sentPos {
		l.bytesAcked = l.bytesSent
	}
}
