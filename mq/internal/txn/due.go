package txn

import "math"

// Due implements fsm.Timed.
func (m *Transactions) Due() int64 {
	if len(m.all) == 0 {
		return math.MaxInt64
	}
	return m.lookAt
}
