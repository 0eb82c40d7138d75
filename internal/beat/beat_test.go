package beat

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTimersFireTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const period = 25 * time.Millisecond
		begin, early := time.Now(), New(period)
		<-time.After(7 * time.Millisecond)
		late := New(period)
		for i := range time.Duration(3) {
			require.Equal(t, (i+1)*period, (<-early.C).Sub(begin))
			require.Equal(t, (i+1)*period, (<-late.C).Sub(begin))
			early.Again()
			<-time.After(time.Millisecond)
			late.Again()
		}
	})
}
