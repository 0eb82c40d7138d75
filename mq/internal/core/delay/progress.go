package delay

// A message "leaves" the log when the leader takes it for delivery. Messages leave in the order of their due times, so
// one offset cannot say which have left. Each round of delivery instead takes all messages within a Cut, and each Cut
// includes the one before it.

// Cut selects the messages that lie below the offset End and are due by Time, in milliseconds.
type Cut struct{ End, Time int64 }

func (c Cut) includes(offset, due int64) bool { return offset < c.End && due <= c.Time }

// Progress says which messages have left the log for delivery. It is stored field by field.
type Progress struct {
	Floor int64 // all messages below this offset have left
	Done  Cut   // of the last finished round: all its messages have left
	Round Cut   // of the current round: its messages below At have left
	At    int64 // the offset that the current round has reached
}

func (p *Progress) wasTaken(offset, due int64) bool {
	inRound := offset < p.At && p.Round.includes(offset, due)
	return offset < p.Floor || p.Done.includes(offset, due) || inRound
}
