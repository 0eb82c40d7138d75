package share

import (
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Op is the operation of a Call. The numbers are part of the inter-broker protocol.
type Op uint8

const (
	// Claim makes Owner the only writer, and returns the state (State if there is none yet), truncated at End.
	// Number is 0, or the result of IfSavedIn.
	Claim Op = iota
	// Save applies State, the owner's change of this Number.
	Save
	// Reset replaces the state by State, and fences its owner.
	Reset
	// Delete removes the group's states in Part.Topic, or all of them if that is zero.
	Delete
	// List returns the group's Progress.
	List
	// Read returns the State, and the epoch for Response.SavedIn.
	Read
)

// Call is a request to a sharepartition.Store. Its sender may repeat it.
type Call struct {
	Op          Op
	Group       string
	Part        Part
	LeaderEpoch int32
	Owner       uint64 // drawn at random for each attempt to claim; not 0
	Number      int64
	End         int64 // of the records that the state may cover; later ones may have taken the offsets of lost ones
	State       State
}

// IfSavedIn returns the Number of a Claim whose End depends on the epoch that a Read has reported. That claim fails
// with FencedStateEpoch if the state's epoch has changed since.
func IfSavedIn(epoch wire.OptionalEpoch) int64 { return int64(epoch) + 1 }

// Response is the response to a Call.
type Response struct {
	Code     kerr.Code
	State    State
	Progress []Progress // ascending
}

// SavedIn returns the leader epoch of the state that a Read has returned.
func (a *Response) SavedIn() wire.OptionalEpoch {
	if len(a.Progress) == 0 {
		return wire.UnknownEpoch
	}
	return wire.EpochOf(a.Progress[0].LeaderEpoch)
}

// Progress summarizes a State. The group's lag is the log end offset minus Finished.
type Progress struct {
	Part
	LeaderEpoch     int32
	Start, Finished int64
}
