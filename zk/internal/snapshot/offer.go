package snapshot

import "sync/atomic"

// Offer passes a snapshot from the server's event loop to a caller that may give up waiting. A snapshot pins memory, so
// it must not be left in the channel. If the caller gives up first, the loop takes no snapshot.
type Offer struct {
	Taken   chan *Handle
	decided atomic.Bool // set by Fulfil or Cancel, whichever comes first
}

// NewOffer returns an offer that is neither fulfilled nor canceled.
func NewOffer() *Offer { return &Offer{Taken: make(chan *Handle, 1)} }

// Fulfil sends the result of pin to Taken, unless the offer is canceled. The event loop calls it.
func (o *Offer) Fulfil(pin func() *Handle) {
	if o.decided.CompareAndSwap(false, true) {
		o.Taken <- pin()
	}
}

// Cancel releases the snapshot, or prevents it from being taken. The caller must not have received from Taken.
func (o *Offer) Cancel() {
	if !o.decided.CompareAndSwap(false, true) {
		(<-o.Taken).Release() // Fulfil came first
	}
}
