package recipes

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
)

// After a pause of the process, the leader may run before the goroutine that would cancel its context.
func TestGrantsContextWaitsForNoOtherGoroutine(t *testing.T) {
	online, disconnect := context.WithCancel(t.Context())
	inner, cancel := context.WithCancelCause(t.Context())
	leading := &grantContext{inner, cancel, online}
	require.NoError(t, leading.Err())

	disconnect()
	require.ErrorIs(t, leading.Err(), context.Canceled)
	require.ErrorIs(t, context.Cause(leading), ErrInDoubt)
}
