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

// Admit counts a fetch of any size if the limit and its parent have any space left, and reports whether it did. It
// counts before it checks, so that only one of several concurrent fetches can take the last space.
func (l *Limit) Admit(bytes int64) bool {
	before := l.bytes.Add(bytes) - bytes
	full := before >= l.BytesMax
	if !full && (l.Parent == nil || l.Parent.Admit(bytes)) {
		return true
	}

	l.bytes.Add(-bytes)
	if full && l.OnFull != nil {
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
