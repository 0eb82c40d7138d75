package membership

import (
	"slices"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// View is what one server knows of its ensemble's members and their addresses. Only the server's event loop stores
// values, and it never modifies a Membership after storing it. Any goroutine may load the values. The history is the
// ensemble's replicated log, with the configurations that it records.
type View struct {
	Initial        atomic.Pointer[Membership]    // the configuration at the start of the history
	Active         atomic.Pointer[Membership]    // the configuration in force
	AddressSources atomic.Pointer[[]*Membership] // the configurations from which Member takes addresses, newest first

	// The other fields matter only with Config.Relocate, which lets Config.Servers give the servers other addresses
	// than their history does. A majority at new addresses commits a "move": a new ensemble id, which shuts out any
	// servers at the old addresses.

	AddressBook  atomic.Pointer[Membership] // Config.Servers; once relocation is over, the history overrides it
	Relocation   atomic.Int32               // InPlace, MayMove or Confined
	MoveEpochMin atomic.Int64               // the server may join a move that was made in this epoch or later; -1: no move
}

// NewView returns the view of a server that was started with these servers. The caller must call Begin next.
func NewView(servers []ServerSpec) *View {
	v := new(View)
	v.AddressBook.Store(&Membership{Servers: servers})
	v.MoveEpochMin.Store(-1)
	return v
}

// These are the values of View.Relocation. A server without Config.Relocate is always InPlace.
const (
	InPlace  int32 = iota // the history says where the servers are
	MayMove               // the history is empty or Config.Servers contradicts it, so the server may still join a move
	Confined              // the server talks only to the addresses in View.AddressBook, and serves no client
)

// Begin sets the configuration at the start of the history.
func (v *View) Begin(m *Membership) {
	v.Initial.Store(m)
	if active := v.Active.Load(); active == nil || active.Version == 0 { // no configuration from the history is in force yet
		v.Active.Store(m)
		v.AddressSources.Store(&[]*Membership{m})
	}
}

// Member returns the addresses of a current or future member. While the newest configuration is uncommitted, the
// member's addresses in older ones are included.
func (v *View) Member(id int64) (merged ServerSpec, found bool) {
	for _, m := range *v.AddressSources.Load() {
		spec, listed := m.Member(id)
		if !listed {
			continue
		}
		if !found {
			found = true
			merged = spec
			merged.More = slices.Clone(spec.More) // the further addresses; cloned, since older ones are appended below
			continue
		}
		for _, address := range PeerAddresses(spec) {
			if !slices.Contains(PeerAddresses(merged), address) {
				merged.More = append(merged.More, PeerAddress{Peer: address})
			}
		}
	}
	return merged, found
}

// IsAt reports whether this server dials a member at that address.
func (v *View) IsAt(id zab.ServerID, address string) bool {
	spec, ok := v.Member(int64(id))
	return ok && slices.Contains(PeerAddresses(spec), address)
}

// OwnPeerAddress returns the address at which peers should dial the server self, or "" if none is known.
func (v *View) OwnPeerAddress(self int64) string {
	if spec, ok := v.AddressBook.Load().Member(self); ok && v.Relocation.Load() != InPlace {
		return spec.Peer
	}
	for _, m := range []*Membership{v.Active.Load(), v.Initial.Load()} {
		if spec, ok := m.Member(self); ok {
			return spec.Peer
		}
	}
	return ""
}
