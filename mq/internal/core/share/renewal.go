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
		b = append(b, 0)
		if yes {
			b[len(b)-1] = 1
		}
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

// RegistrySettled reports whether UpdateRegistry has nothing to do, however much time passes, while the membership
// stays as it is.
func (s *Settings) RegistrySettled(members Membership) bool {
	r, keys := s.Registry, s.PlainConfig()
	if r == nil || members.Plain || members.Unknown {
		return false
	}
	if r.Plain || r.Keys != keys.ID() || r.overflow() != nil {
		return false
	}

	listed := map[uint64]bool{}
	for _, l := range r.ReceiverConfigs {
		listed[l.ID()] = true
		if l.Away > 0 || l.Revoked {
			return false
		}
	}

	hasMember := map[uint64]bool{}
	for _, id := range members.ReceiverConfigs {
		hasMember[id] = true
		if !listed[id] {
			return false
		}
	}
	return len(hasMember) == len(listed)
}
