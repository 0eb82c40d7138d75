package zab

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
)

// Defaults of Config.
const (
	DefaultPingTicks          = 1
	DefaultSyncLimitTicks     = 10
	DefaultInitLimitTicks     = 40
	DefaultFinalizeTicks      = 4
	DefaultResendTicks        = 4
	DefaultEpochGapSpread     = 4096
	DefaultBatchBytesMax      = 1 << 20
	DefaultBatchEntriesMax    = 4096
	DefaultWindowEntriesMax   = 16384
	DefaultWindowBytesMax     = 64 << 20
	DefaultInFlightEntriesMax = 16384
	DefaultInFlightBytesMax   = 32 << 20
)

// Config holds a peer's identity, timeouts and limits. A tick is one call of Peer.Tick; the caller chooses its length.
type Config struct {
	// ID is this server.
	ID ServerID
	// Initial is the configuration at the beginning of the history, with Version 0. It applies until the history
	// contains another. A non-member has no vote, but may follow. A server that joined later must have no vote in
	// Initial.
	Initial Membership
	// Membership returns the configuration that an entry's data stand for, nil for all other entries. It is a pure
	// function, called for every entry. The configuration's Version is z. If the function is nil, Initial is the only
	// configuration.
	Membership func(z Zxid, data []byte) *Membership
	// Rand is where session nonces come from. Required; the peer is its only user from now on. Two incarnations of one
	// server must not be given equal streams.
	Rand *rand.Rand

	// PingTicks is the time between two pings of a leader. After two such periods without a quorum, a leader asks every
	// ResendTicks who else leads. 0: DefaultPingTicks.
	PingTicks int
	// SyncLimitTicks is how long a leader leads without hearing from a quorum, and a follower follows without hearing
	// from its leader. 0: DefaultSyncLimitTicks.
	SyncLimitTicks int
	// InitLimitTicks is how long discovery and synchronization may make no progress. 0: DefaultInitLimitTicks. A leader
	// waits for a quorum's FOLLOWERINFO for only FinalizeTicks plus SyncLimitTicks.
	InitLimitTicks int
	// FinalizeTicks is how long a looking server that sees a quorum for its vote waits for a better vote from those
	// voters that have neither voted nor are known to be unreachable. 0: DefaultFinalizeTicks.
	FinalizeTicks int
	// ResendTicks is the time between two notifications of a looking server, and between two attempts of a learner to
	// get a response. 0: DefaultResendTicks.
	ResendTicks int
	// StartWaitTicks is how long a freshly started voter delays an election in order to hear from all other voters. See
	// "After a start" in doc.go. With 0 the voter trusts its disk and does not wait.
	StartWaitTicks int
	// StallTicks is how long a write may be outstanding before the disk counts as stalled. 0: for ever.
	StallTicks int
	// EpochGapSpread bounds the random number of epochs, beyond EpochGapMin, that a server skips after StartWaitTicks
	// have run out. 0: DefaultEpochGapSpread.
	EpochGapSpread int

	// BatchBytesMax and BatchEntriesMax bound one PROPOSAL and one append; a single entry may exceed the former.
	// 0: DefaultBatchBytesMax, DefaultBatchEntriesMax.
	BatchBytesMax, BatchEntriesMax int
	// WindowEntriesMax and WindowBytesMax bound the delivered history kept in memory, from which learners are
	// synchronized by DIFF and TRUNC; a learner that is further behind gets SNAP. 0: DefaultWindowEntriesMax,
	// DefaultWindowBytesMax.
	WindowEntriesMax, WindowBytesMax int
	// WindowEntriesIdle is how many delivered entries are kept while no learner waits for more. 0: WindowEntriesMax.
	WindowEntriesIdle int
	// InFlightEntriesMax and InFlightBytesMax bound what a leader has proposed and not seen committed; beyond, Propose
	// returns ErrFull. InFlightEntriesMax also bounds what a learner that lags behind has been sent and not
	// acknowledged. 0: DefaultInFlightEntriesMax, DefaultInFlightBytesMax.
	InFlightEntriesMax, InFlightBytesMax int
	// PersistFirst makes a leader send a proposal only once it is durable locally, which suits a disk in memory. A
	// follower that forms a quorum with the leader then needs no COMMIT.
	PersistFirst bool
	// LogHistory says that the caller answers Ready.HistoryWanted. Without it, a learner that needs more than the
	// window gets SNAP.
	LogHistory bool
	// CounterMax is the last counter of an epoch; a leader that reached it stops proposing, waits until all is
	// committed and stands for a new epoch. 0: 0xffffffff, all that a zxid holds.
	CounterMax uint32
}

// Recovered is what a server finds on its disk. The zero value is a server with an empty disk. It must not vote, since
// it may have lost entries that it acknowledged.
type Recovered struct {
	// HasVoterMark is the stored Epochs.VoterMark: the server has forgotten nothing that it acknowledged, and may vote.
	// For a server that was wiped and is not yet synchronized, pass the stored epochs but leave HasVoterMark false.
	HasVoterMark bool
	// Bootstrap is the explicit mark that this server is new in a new ensemble and may vote with an empty disk.
	// It is ignored if HasVoterMark is set.
	Bootstrap bool
	// Newcomer means that this server has never had a vote, and joins a single server that holds the whole history. A
	// newcomer votes before it is synchronized, but does not lead. Its log is empty or a prefix of that history. The
	// field is ignored if HasVoterMark or Bootstrap is set.
	Newcomer bool
	// Repairing says that the server has set damaged files aside, and has not been synchronized since. It did have a
	// history, so Bootstrap and Newcomer are ignored.
	Repairing bool
	// NewcomerMinVote is the vote of the server that holds the whole history. A newcomer never votes for a server that
	// is behind it, such as one restored from an older copy.
	NewcomerMinVote Vote
	// AcceptedEpoch and CurrentEpoch are the last durable ones; zero if none.
	AcceptedEpoch, CurrentEpoch uint32
	// EpochStart is where the log ended when CurrentEpoch was written, or where a truncation has cut it since, if that
	// is less; zero if unknown. A log that ends before it has lost synced entries.
	EpochStart Zxid
	// Snapshot is the zxid of the state machine's state; zero for an empty one.
	Snapshot Zxid
	// Membership is the configuration as of Snapshot; nil: Config.Initial.
	Membership *Membership
	// Entries are the log's entries above Snapshot, committed or not, in order. The peer keeps the slice.
	Entries []Entry
	// Committed is a zxid up to which the entries are known to be committed. No leader can make the peer remove them.
	// What a snapshot covers is committed anyway.
	Committed Zxid
}

// Errors of New, Propose, Barrier and of a Failed role.
var (
	// ErrNotLeader is returned by Propose and Barrier unless the peer is an established leader.
	ErrNotLeader = errors.New("zab: not an established leader")
	// ErrFull is returned by Propose when too much is proposed and not committed. Retry after the next commit.
	ErrFull = errors.New("zab: too many proposals in flight")
	// ErrRollover is returned by Propose when the epoch's counters are used up. The leader drains and stands for a new
	// epoch by itself; retry when a role is established again.
	ErrRollover = errors.New("zab: zxid counter exhausted, a new epoch is starting")
	// ErrDiverged is wrapped by DivergedError.
	ErrDiverged = errors.New("zab: leader's history lacks entries committed here")
	// ErrRecovered is wrapped by New when Recovered is not a state that a peer could have left behind.
	ErrRecovered = errors.New("zab: recovered state is inconsistent")
	// ErrConfig is wrapped by New's complaints about Config.
	ErrConfig = errors.New("zab: invalid config")
)

func (c Config) withDefaults() Config {
	def := func(v *int, d int) {
		if *v == 0 {
			*v = d
		}
	}

	def(&c.PingTicks, DefaultPingTicks)
	def(&c.SyncLimitTicks, DefaultSyncLimitTicks)
	def(&c.InitLimitTicks, DefaultInitLimitTicks)
	def(&c.FinalizeTicks, DefaultFinalizeTicks)
	def(&c.ResendTicks, DefaultResendTicks)
	def(&c.EpochGapSpread, DefaultEpochGapSpread)
	def(&c.BatchBytesMax, DefaultBatchBytesMax)
	def(&c.BatchEntriesMax, DefaultBatchEntriesMax)
	def(&c.WindowEntriesMax, DefaultWindowEntriesMax)
	def(&c.WindowBytesMax, DefaultWindowBytesMax)
	def(&c.WindowEntriesIdle, c.WindowEntriesMax)
	def(&c.InFlightEntriesMax, DefaultInFlightEntriesMax)
	def(&c.InFlightBytesMax, DefaultInFlightBytesMax)
	c.CounterMax = cmp.Or(c.CounterMax, math.MaxUint32)
	return c
}

// validate reports every violation at once. It expects defaults.
func (c Config) validate() error {
	var errs []error
	require := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf("%w: "+format, append([]any{ErrConfig}, args...)...))
		}
	}

	require(c.ID > 0, "ID %d is not positive", c.ID)
	if err := c.Initial.Validate(); err != nil {
		errs = append(errs, err)
	}
	require(c.Initial.Version == 0, "initial membership has version %v", c.Initial.Version)
	require(c.Rand != nil, "Rand is nil")

	for _, f := range []struct {
		name  string
		value int
	}{
		{"PingTicks", c.PingTicks},
		{"SyncLimitTicks", c.SyncLimitTicks},
		{"InitLimitTicks", c.InitLimitTicks},
		{"FinalizeTicks", c.FinalizeTicks},
		{"ResendTicks", c.ResendTicks},
		{"EpochGapSpread", c.EpochGapSpread},
		{"BatchBytesMax", c.BatchBytesMax},
		{"BatchEntriesMax", c.BatchEntriesMax},
		{"WindowEntriesMax", c.WindowEntriesMax},
		{"WindowBytesMax", c.WindowBytesMax},
		{"WindowEntriesIdle", c.WindowEntriesIdle},
		{"InFlightEntriesMax", c.InFlightEntriesMax},
		{"InFlightBytesMax", c.InFlightBytesMax},
	} {
		require(f.value > 0, "%s %d is negative", f.name, f.value)
	}

	require(c.StartWaitTicks >= 0, "StartWaitTicks %d is negative", c.StartWaitTicks)
	require(c.StallTicks >= 0, "StallTicks %d is negative", c.StallTicks)
	require(c.WindowEntriesIdle <= c.WindowEntriesMax, "WindowEntriesIdle %d is above WindowEntriesMax %d", c.WindowEntriesIdle, c.WindowEntriesMax)
	require(c.SyncLimitTicks > c.PingTicks, "SyncLimitTicks %d is not above PingTicks %d", c.SyncLimitTicks, c.PingTicks)
	return errors.Join(errs...)
}

func (r Recovered) validate() error {
	last := r.Snapshot
	for i, e := range r.Entries {
		if !follows(last, e.Zxid) {
			return fmt.Errorf("%w: entry %d has zxid %v after %v", ErrRecovered, i, e.Zxid, last)
		}
		last = e.Zxid
	}

	if r.CurrentEpoch > r.AcceptedEpoch {
		return fmt.Errorf("%w: current epoch %d is above accepted epoch %d", ErrRecovered, r.CurrentEpoch, r.AcceptedEpoch)
	}
	if m := r.Membership; m != nil && (m.Version > r.Snapshot || m.Validate() != nil) {
		return fmt.Errorf("%w: membership of %v in a snapshot of %v", ErrRecovered, m.Version, r.Snapshot)
	}

	if r.Committed > last {
		return fmt.Errorf("%w: committed up to %v, and the log ends at %v", ErrRecovered, r.Committed, last)
	}
	if last.Epoch() > r.AcceptedEpoch {
		return fmt.Errorf("%w: last zxid %v is above accepted epoch %d", ErrRecovered, last, r.AcceptedEpoch)
	}
	return nil
}

// follows reports whether an entry with zxid z may come directly after one with zxid prev: it is the next of the same
// epoch, or the first of a later one.
func follows(prev, z Zxid) bool {
	if z.Epoch() == prev.Epoch() {
		return z == prev+1 && z.Counter() != 0
	}
	return z.Epoch() > prev.Epoch() && z.Counter() == 1
}
