package mq

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestStepThatIsResetWhileItRunsIsRepeated(t *testing.T) {
	var once onceOK
	runs := 0
	step := func() error {
		runs++
		if runs == 1 {
			once.reset()
		}
		return nil
	}
	for range 3 {
		require.NoError(t, once.do(step))
	}
	require.Equal(t, 2, runs)
}
