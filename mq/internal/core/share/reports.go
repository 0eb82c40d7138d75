package share

// Tally counts the unfinished records that a group has read in a partition.
type Tally struct {
	// Ready records could be delivered now, Retrying ones wait for their next delivery, and Blocked ones wait behind a
	// record of the same key, or an older version. Dying ones are given up, but their dead letter is not written yet.
	Ready, Locked, Retrying, Blocked, Dying int64
	// Repeated counts the Ready and Locked records that a handler has had before, except the Unwanted ones.
	Repeated int64
	// Unwanted counts the Ready jobs that no filter matches, and that wait for a worker to start.
	Unwanted int64
	// RetryMillis is the time until the first Retrying record is due.
	RetryMillis int64
	// First is the offset of the first record that is not given up, or -1. The group has not read from Next on.
	First, Next int64
	// LockMillis is the age of the oldest lock.
	LockMillis int64
	// Handled and Failed count the deliveries under this leader. Dropped counts the records that were given up without
	// a dead letter, or left the log unfinished.
	Handled, Failed, Dropped int64
	// AtLimit says that the group tracks as many unfinished records as it can, and reads no new ones.
	AtLimit bool
}

// Counts tallies the unfinished records that a group has read in a partition.
type Counts struct {
	Locked   int `json:"locked"`
	Retrying int `json:"retrying"` // wait for their next delivery
	Blocked  int `json:"blocked"`  // wait behind a record of the same key
	Dying    int `json:"dying"`    // their dead letter is not written yet
	// RetryMillis is the time until the first retrying record is due.
	RetryMillis int64 `json:"retryMillis"`
	// The oldest lock, if there is any: its record, its age and its member.
	LockOffset int64  `json:"lockOffset,string"`
	LockMillis int64  `json:"lockMillis"`
	LockMember string `json:"lockMember"`
}

// ReasonTurn is what users are told of a record that no limit of its key holds back.
const ReasonTurn = "waits for its key's turn"

// Status is the state of a record, as users see it. The texts are part of the protocol.
type Status string

// See mq.MessageState.
const (
	StatusFinished  Status = "" // or not for this group
	StatusReady     Status = "ready"
	StatusBlocked   Status = "blocked"
	StatusRunning   Status = "running"
	StatusRetrying  Status = "retrying"
	StatusCancelled Status = "cancelled"
	StatusDying     Status = "dying"
)
