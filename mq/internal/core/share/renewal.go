package share

import (
	"encoding/binary"

	"github.com/vivarium-go/vivarium/internal/base/binread"
)

// A client may have thousands of idle receivers, each a member of a share group that must send heartbeats. Renewals
// replace those heartbeats by one request:
//
//  1. The coordinator's response to a full heartbeat has a stamp: a hash of everything that the response depends on.
//  2. From then on the client sends a Renewal with that stamp, for many members at once, in a tagged field.
//  3. If the stamp is still the same, a heartbeat would bring no news, and the coordinator extends the member's
//     session. Otherwise it does not grant the renewal, and the member goes back to full heartbeats.
//
// This file has the encodings of the request and the response.

// RenewalsMax bounds the Renewals of one request.
const RenewalsMax = 2000

// renewalTextMax bounds each text of a Renewal.
const renewalTextMax = 1024

// Renewal asks a coordinator to extend a member's session, provided that Stamp is still current.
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
