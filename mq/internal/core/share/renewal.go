package share

import (
	"encoding/binary"

	"github.com/vivarium-go/vivarium/internal/base/binread"
)

// A client may have thousands of idle receivers, each a member that must send heartbeats. A response to a heartbeat has
// a stamp, which stands for everything that the response depends on. The client then sends only the stamps of all its
// members, in one request. A member whose renewal is not granted goes back to full heartbeats.

// RenewalsMax bounds the Renewals of one request.
const RenewalsMax = 2000

// renewalTextMax bounds each text of a Renewal.
const renewalTextMax = 1024

// Renewal asks a coordinator to extend a member's session, provided that its Agreement.Stamp still holds.
type Renewal struct {
	Group, Member string
	Topic         string // that of the member's ReceiverConfig
	Stamp         uint64
}

// AppendTo appends the renewal's encoding.
func (n *Renewal) AppendTo(b []byte) []byte {
	return binary.AppendUvarint(appendText(appendText(appendText(b, n.Group), n.Member), n.Topic), n.Stamp)
}

// ParseRenewals reads the value of wire.MemberRenewalTag in a request.
func ParseRenewals(b []byte) (list []Renewal, err error) {
	r := &reader{binread.New(b, errFormat)}
	for r.Len() > 0 && len(list) < RenewalsMax {
		list = append(list, Renewal{r.text(renewalTextMax), r.text(renewalTextMax), r.text(renewalTextMax), r.Uvarint()})
	}
	if r.Err() != nil || r.Len() > 0 {
		return nil, errFormat
	}
	return list, nil
}

// EncodeRenewed encodes the coordinator's time, and for each Renewal whether it was granted.
func EncodeRenewed(now int64, granted []bool) []byte {
	b := appendNumbers(make([]byte, 0, binary.MaxVarintLen64+len(granted)), now)
	for _, yes := range granted {
		b = append(b, byte(numberOf(yes)))
	}
	return b
}

// ParseRenewed reads the response to n Renewals. If it is malformed, none is granted.
func ParseRenewed(b []byte, n int) (now int64, granted []bool) {
	r := &reader{binread.New(b, errFormat)}
	now = r.int64()
	granted = make([]bool, n)
	for i, mark := range r.Bytes(int64(n)) {
		granted[i] = mark == 1
	}
	return now, granted
}
