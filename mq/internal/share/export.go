package share

// StateTag is a tagged field that carries a whole State between a client and a broker, where Kafka has only the start
// offset. In a request of DescribeShareGroupOffsets it asks for states, which come in the partitions of the response.
// In a partition of AlterShareGroupOffsets it replaces the start offset, and the response has it to confirm that.
const StateTag = 10_001

// Encode returns what ParseState reads.
func (s *State) Encode() []byte { return appendState(begin(), s) }

// ParseState reads the value of StateTag. It drops the tickets of dead letters, which mean nothing in another cluster,
// and with which a client could have a broker's batch pass for a duplicate.
func ParseState(b []byte) (State, error) {
	r := newReader(b)
	in := r.state()
	if r.err != nil || len(r.b) > 0 {
		return State{}, errFormat
	}
	out := State{Next: in.Next, Recall: in.Recall}
	for _, run := range in.Runs {
		if run.Fate == Done {
			return State{}, errFormat
		}
		if run.Fate != Open {
			run.Due = 0
		}
		out.add(run)
	}
	return out, nil
}
