package share

// Preference says whether a fetch takes retries or new records. All deliverable records but retries count as new. The
// numbers are part of the protocol.
type Preference uint8

const (
	// InTurn lets each partition alternate between the two kinds.
	InTurn Preference = iota
	// RetriesFirst takes new records only if no partition has a retry.
	RetriesFirst
	// NewFirst takes retries only if no partition has a new record.
	NewFirst
	// NewOnly takes no retries.
	NewOnly
)

// Passes calls pass until the fetch has got records, or has tried each kind that it may take. pass goes over all
// partitions, and reports whether it has got records, and whether it has left retries behind. Within a single pass,
// RetriesFirst takes only retries, and NewFirst only new records.
//
//	prefers       first pass   second pass           third pass
//	InTurn        either kind  retries, if any left
//	RetriesFirst  retries      new records           retries, if any left
//	NewFirst      new records  retries, if any left
//	NewOnly       new records
//
// A partition may hold its retries back even from a pass that wants them (requeuedComesFirst). So they get a last pass
// if the fetch would otherwise stay empty.
func (prefers Preference) Passes(pass func(Preference) (got, retriesLeft bool)) {
	got, retriesLeft := pass(prefers)
	if !got && prefers == RetriesFirst {
		got, retriesLeft = pass(NewFirst)
	}
	if !got && retriesLeft && prefers != NewOnly {
		pass(RetriesFirst)
	}
}

const (
	// CrashWaitMin is the shortest wait of a suspect, in milliseconds.
	CrashWaitMin = 5000
	// CrashesToWait is the count of crashes from which a record waits.
	CrashesToWait = 2
)

// Crashes counts the crashes during which a record may have been in flight. It is stored and sent as two counts of four
// bits. Release 7e23e7a3 raises the upper one when a record has run by itself, and gives the record up at 3. This
// release raises the lower one, and fills the upper one at the last crash. Either way a crash raises the value.
type Crashes uint8

const (
	// CrashCountMax is where each of the two counts stops.
	CrashCountMax = 15
	// crashUpper is the unit of the upper count.
	crashUpper Crashes = CrashCountMax + 1
	// CrashesFatal is the lowest value at which a job queue gives a record up.
	CrashesFatal = CrashCountMax * crashUpper
)

// Lower returns the lower of the two counts.
func (c Crashes) Lower() uint8 { return uint8(c % crashUpper) }

func (c Crashes) upper() uint8 { return uint8(c / crashUpper) }

// Count returns the number of crashes.
func (c Crashes) Count() int { return int(c.Lower() + c.upper()) }

// Mode says how a fetch treats suspects. The numbers are part of the protocol.
type Mode uint8

const (
	// Plain is the mode of clients that do not know of suspects. As in Kafka, they get suspects like any record, and a
	// delivery that ends with the connection counts.
	Plain Mode = iota
	// StopAtSuspect stops at a last try whose wait is over, and reports it.
	StopAtSuspect
	// SkipSuspects skips last tries. A receiver uses it while it knows of one, but cannot run it yet.
	SkipSuspects
	// Alone takes one last try, and nothing else.
	Alone
	// Relaying is for gateways, which only forward records. It is like Plain, but the member is told which records are
	// suspects, and any change of leader makes suspects of the records that the member holds.
	Relaying
)

// CountsCrashes reports whether the member's crashes are counted, and its suspects wait.
func (m Mode) CountsCrashes() bool { return m != Plain && m != Relaying }

// Worker is what a member reports of itself with its Mode.
type Worker struct {
	JobQueue bool  // its configuration is that of a job queue
	Uptime   int64 // for how many milliseconds its client has run
	// OnlyForwards says that it is a gateway, which gets every copy of a record (sharepartition/coalesce.go).
	OnlyForwards bool
}
