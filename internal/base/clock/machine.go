package clock

import (
	"crypto/rand"
	"encoding/binary"
	"sync/atomic"
	"time"
)

// Machine is the wall clock of one computer. A real process has one, Process. A test that runs several servers in one
// process can give each its own Machine, and make that wrong with Set.
type Machine struct {
	id          uint64
	errorMillis atomic.Int64 // by how much Set has made the clock wrong
	// simulated replaces time.Now, unless it is nil.
	simulated func() time.Time
}

// Process is the wall clock of this process.
var Process = NewMachine()

// NewMachine returns a wall clock that shows the system's time, under a new random id. Servers send each other Reports
// of their clocks, so that a majority can outvote a wrong clock. The id shows which Reports come from the same clock.
func NewMachine() *Machine {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return &Machine{id: binary.BigEndian.Uint64(b[:])}
}

// NewSimulated is like NewMachine, but the clock reads a simulator's time from now instead of time.Now.
func NewSimulated(now func() time.Time) *Machine {
	m := NewMachine()
	m.simulated = now
	return m
}

// now returns the time without the error that Set adds.
func (m *Machine) now() time.Time {
	if m.simulated != nil {
		return m.simulated()
	}
	return time.Now()
}

// Set makes the clock wrong by d. Set(0) corrects it.
func (m *Machine) Set(d time.Duration) { m.errorMillis.Store(d.Milliseconds()) }

// Machines has the clocks of brokers and servers, by their ids. A test attaches it to their network.
type Machines map[int64]*Machine

// Report is what one process tells another of its wall clock.
type Report struct {
	Machine uint64 // the clock's id
	Millis  int64
}

// ReportAgeMax bounds the time from a request to the report in its response. The caller must discard a slower report.
const ReportAgeMax = time.Second

// ReportBytes is the length of an encoded Report.
const ReportBytes = 16

// AppendTo appends the report's two numbers, big-endian.
func (r Report) AppendTo(b []byte) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, r.Machine), uint64(r.Millis))
}

// millisMax bounds the time of a report, so that no difference overflows.
const millisMax = 1 << 60

// ParseReport returns false if b is not an encoded Report.
func ParseReport(b []byte) (Report, bool) {
	if len(b) != ReportBytes {
		return Report{}, false
	}
	r := Report{Machine: binary.BigEndian.Uint64(b), Millis: int64(binary.BigEndian.Uint64(b[8:]))}
	return r, -millisMax < r.Millis && r.Millis < millisMax
}
