package share

// The verdicts of members, as the protocol numbers them.
const (
	Gap     int8 = iota // the offset has no record
	Accept              // the record is finished
	Release             // deliver the record again
	Reject              // give the record up
	Renew               // extend the lock
)

// Ack has a member's verdicts on the records from First to Last: one for all, or one for each.
type Ack struct {
	First, Last int64
	Verdicts    []int8
	Remark
}

// Remark is what our client adds to verdicts, in the tagged field wire.RemarkTag, which Apache's brokers ignore.
type Remark struct {
	// Wait is how long a released record waits for its next delivery, in milliseconds.
	Wait int64
	// Untouched says that this delivery of the released record does not count towards the delivery limit.
	// On an accept, it says that the record may not have run, so its copies are still needed
	// (sharepartition/coalesce.go).
	Untouched bool
	// Reason says why the delivery failed, for the dead letter and for Attempt.LastError. One text is special: a Reject
	// with Expired.Message() means that the record's time to live passed before a handler took it.
	Reason string
	// Surplus says that the member fetched the released record, but gave it to no handler. Untouched is then set too.
	Surplus bool
	// Cancelled, on a renewal or an accept, confirms that the member knows of the record's cancellation.
	Cancelled bool
	// Key, on a release, is 0 or the KeyHash of the record. No record of that key then starts during the Wait.
	Key uint64
}

// ReasonReplied begins the Remark.Reason of a request that is released or rejected after its reply.
const ReasonReplied = "after a reply: "

// ReasonBytesMax bounds Remark.Reason.
const ReasonBytesMax = 1024

// Verdict returns the verdict on an offset from First to Last.
func (a *Ack) Verdict(offset int64) int8 {
	if len(a.Verdicts) == 1 {
		return a.Verdicts[0]
	}
	return a.Verdicts[offset-a.First]
}
