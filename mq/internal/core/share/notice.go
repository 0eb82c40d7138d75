package share

// Notice is what a broker tells our client in a response to a fetch or to verdicts, in the tagged field
// wire.NoticeTag.
type Notice struct {
	// NoLetterTopic reports dead letters that wait because their topic is missing or refuses dead letters.
	NoLetterTopic bool
	// Suspects reports that a record which may have crashed its receiver waits for a fetch in the mode Alone.
	Suspects bool
	// DeliveriesMax is the group's limit if the session has not been told it yet, or the request reports a failed
	// delivery. Otherwise it is 0.
	DeliveriesMax int16
	// Retries reports that retries are due which the fetch has not taken.
	Retries bool
	// Reserved reports that a new leader may be keeping records for their former holders, so the queue may not be
	// empty.
	Reserved bool
	// AcceptDelay is how long the member may hold back its accepts of the response's records, in milliseconds.
	AcceptDelay uint8
}

// The flags of an encoded Notice.
const (
	noticeNoLetterTopic = 1 << iota
	noticeSuspects
	noticeRetries
	noticeReserved
)

// Encode returns a byte of flags and two of DeliveriesMax, and then AcceptDelay unless that is 0.
func (n Notice) Encode() []byte {
	b := []byte{0, byte(n.DeliveriesMax >> 8), byte(n.DeliveriesMax)}
	if n.NoLetterTopic {
		b[0] |= noticeNoLetterTopic
	}
	if n.Suspects {
		b[0] |= noticeSuspects
	}
	if n.Retries {
		b[0] |= noticeRetries
	}
	if n.Reserved {
		b[0] |= noticeReserved
	}
	if n.AcceptDelay > 0 {
		b = append(b, n.AcceptDelay)
	}
	return b
}

// ParseNotice reads the value of wire.NoticeTag. Missing bytes count as zeros.
func ParseNotice(value []byte) Notice {
	var b [4]byte
	copy(b[:], value)
	return Notice{
		NoLetterTopic: b[0]&noticeNoLetterTopic != 0,
		Suspects:      b[0]&noticeSuspects != 0,
		Retries:       b[0]&noticeRetries != 0,
		Reserved:      b[0]&noticeReserved != 0,
		DeliveriesMax: int16(b[1]&0x7f)<<8 | int16(b[2]),
		AcceptDelay:   b[3],
	}
}
