package fetchlimit

import (
	"context"
	"sync/atomic"
)

// ClientBytesMax is the bound for one client.
const ClientBytesMax = 16 << 20

// Limit counts fetched bytes. Its methods are safe for concurrent use.
type Limit struct {
	BytesMax int64
	Parent   *Limit // counts the same bytes; may be nil
	OnFull   func() // is called when this limit refuses a fetch, and must not call the client; may be nil

	bytes atomic.Int64
}

// Add counts bytes, or frees them if the number is negative.
func (l *Limit) Add(bytes int64) {
	l.bytes.Add(bytes)
	if l.Parent != nil {
		l.Parent.Add(bytes)
	}
}

// Bytes returns what the limit counts.
func (l *Limit) Bytes() int64 { return l.bytes.Load() }

// AdmitFetch reports whether the limit and its parent have any space left. The fetch may then be of any size.
func (l *Limit) AdmitFetch() bool {
	if l.Bytes() < l.BytesMax {
		return l.Parent == nil || l.Parent.AdmitFetch()
	}
	if l.OnFull != nil {
		l.OnFull()
	}
	return false
}

type contextKey struct{}

// NewContext returns a context that gives a limit to the client that connects with it.
func NewContext(ctx context.Context, l *Limit) context.Context {
	return context.WithValue(ctx, contextKey{}, l)
}

// FromContext returns the context's limit, or else a new one of ClientBytesMax.
func FromContext(ctx context.Context) *Limit {
	if l, ok := ctx.Value(contextKey{}).(*Limit); ok {
		return l
	}
	return &Limit{BytesMax: ClientBytesMax}
}
