package queueadmin

import (
	"errors"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Selector chooses the messages that an operation finds or cancels. At most one field is set, and the zero value
// chooses all messages.
type Selector struct {
	// ID is the value of share.HeaderID to look for.
	ID Name `json:"id,omitempty"`
	// Key is the record key to look for.
	Key Name `json:"key,omitempty"`
}

// Selects reports whether the selector chooses a record.
func (s Selector) Selects(r *share.Record) bool {
	if s.Key != "" {
		return string(r.Key) == string(s.Key)
	}
	return s.ID == "" || r.HasID(string(s.ID))
}

// byKeySuffix ends the operation's name in a request with Selector.Key, as in "findByKey". So a request that has
// lost its key is refused, and does not choose every message.
const byKeySuffix = "ByKey"

func (r *Request) hasKey() bool {
	return slices.ContainsFunc(r.Queues, func(q Queue) bool { return q.Key != "" })
}

// onWire returns the request as it is sent.
func (r *Request) onWire() *Request {
	if !r.hasKey() {
		return r
	}
	return &Request{r.Op + byKeySuffix, r.Queues}
}

// fromWire undoes onWire.
func (r *Request) fromWire() error {
	plain, byKey := strings.CutSuffix(string(r.Op), byKeySuffix)
	if byKey != r.hasKey() {
		return errors.New("a key needs an operation by key, and such an operation needs a key")
	}
	r.Op = Op(plain)
	return nil
}
