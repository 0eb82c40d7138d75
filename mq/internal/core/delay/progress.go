package delay

// Delayed messages wait in a log, and a message "leaves" when the log's leader takes it for delivery. Messages leave as
// they become due, and not in the order of their offsets, so one offset cannot say which have left.
//
// The leader therefore works in rounds. A round picks a Cut, such as "below offset 100 and due by 12:00", and takes the
// messages within it in offset order. Each Cut includes the one before it. If that round is done, and the next one,
// "below 120 and due by 12:01", has reached offset 50:
//
//	offset 70, due 11:59  has left, in the finished round
//	offset 30, due 12:01  has left, in the current round
//	offset 70, due 12:01  leaves later in the current round
//	offset 30, due 12:05  waits for a later round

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
