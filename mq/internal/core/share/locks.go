package share

import (
	"hash/fnv"
	"math"
)

// ReclaimWait is how long a leader reserves records, in milliseconds, unless locks are shorter.
const ReclaimWait = 5000

// Claimant identifies a member to all brokers. It is 0 for a member that reclaims no locks.
type Claimant uint32

// AnyClaimant lets any member reclaim a record. A leader may hand out a window of new records before it saves them
// (sharepartition/suspect_window.go), so the next leader does not know who has those.
const AnyClaimant Claimant = 1

// ClaimantOf returns the Claimant of a member id.
func ClaimantOf(member string) Claimant {
	h := fnv.New32a()
	_, _ = h.Write([]byte(member))
	return max(Claimant(h.Sum32()), AnyClaimant+1)
}

// Lock is what a member has to remember of a delivery to reclaim it. It is zero if that is not possible.
type Lock struct {
	LeaderEpoch int32
	// Count numbers the delivery, from 1. Crashes is the record's count of crashes at that delivery.
	Count   int16
	Crashes Crashes
}

// Reclaimable reports whether the lock can outlive its leader.
func (l Lock) Reclaimable() bool { return l.Count > 0 }

// Reclaim asks for the lock of one record.
type Reclaim struct {
	Part
	Offset int64
	Lock
}

// The outcome of a Reclaim is one of these, or else the leader epoch in which it was granted.
const (
	ReclaimRefused int32 = -1
	ReclaimLater   int32 = -2 // the broker cannot tell yet, or does not lead
)

// ReclaimsMax bounds the Reclaims of one request.
const ReclaimsMax = 1000

// EncodeReclaims returns what ParseReclaims reads.
func EncodeReclaims(list []Reclaim) []byte {
	b := appendNumbers(newBuffer(), int64(len(list)))
	for _, r := range list {
		b = appendPart(b, r.Part)
		b = appendNumbers(b, r.Offset, int64(r.LeaderEpoch), int64(r.Count), int64(r.Crashes))
	}
	return b
}

// ParseReclaims reads the value of wire.ReclaimTag in a request.
func ParseReclaims(b []byte) (list []Reclaim, err error) {
	r := newReader(b)
	for n := r.UpTo(ReclaimsMax); n > 0 && r.Err() == nil; n-- {
		one := Reclaim{
			Part: r.part(), Offset: r.int64(),
			LeaderEpoch: r.int32(), Count: int16(r.UpTo(math.MaxInt16)), Crashes: Crashes(r.UpTo(math.MaxUint8)),
		}
		list = append(list, one)
	}
	return list, r.Err()
}

// EncodeOutcomes returns what ParseOutcomes reads.
func EncodeOutcomes(outcomes []int32) []byte {
	b := newBuffer()
	for _, outcome := range outcomes {
		b = appendNumbers(b, int64(outcome)-int64(ReclaimLater)) // shifted, so that no number is negative
	}
	return b
}

// ParseOutcomes reads the response to n Reclaims. Those without an outcome are refused.
func ParseOutcomes(b []byte, n int) []int32 {
	r := newReader(b)
	outcomes := make([]int32, n)
	for i := range outcomes {
		outcomes[i] = r.int32() + ReclaimLater
		if r.Err() != nil {
			outcomes[i] = ReclaimRefused
		}
	}
	return outcomes
}
