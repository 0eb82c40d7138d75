package quorumsync

import "context"

type key struct{}

// Require returns a context with which Sync fails at once, unless the client knows that its servers are ours.
func Require(ctx context.Context) context.Context { return context.WithValue(ctx, key{}, true) }

// Required reports whether ctx comes from Require.
func Required(ctx context.Context) bool { return ctx.Value(key{}) != nil }
