package callback

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

type testRole struct{ name string }

func onAnotherGoroutine(f func()) {
	var wg sync.WaitGroup
	wg.Go(f)
	wg.Wait()
}

func TestRolesBelongToOneGoroutine(t *testing.T) {
	outer, inner := &testRole{"outer"}, &testRole{"inner"}
	outerEntry := new(Entry).Enter(outer)
	var runner Runner
	runner.Run(func() {
		defer new(Entry).Enter(inner).Leave()
		require.Equal(t, []*testRole{inner, outer}, Roles[testRole]())
		require.True(t, runner.IsCaller())

		var others []*testRole
		var isCaller bool
		onAnotherGoroutine(func() {
			others = Roles[testRole]()
			isCaller = runner.IsCaller()
		})
		require.Empty(t, others)
		require.False(t, isCaller)

		onAnotherGoroutine(outerEntry.Leave) // as when a stop ends a loop whose body still runs
		require.Equal(t, []*testRole{inner}, Roles[testRole]())
	})

	require.False(t, runner.IsCaller())
	require.Empty(t, registry.innermost)
}
