package sharepartition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

func TestFetchesShrinkAfterHalfOfTheDeliveries(t *testing.T) {
	for deliveriesMax, want := range map[int16]int{6: 1, 9: 50, 10: 50, 11: 0, share.Unlimited: 0} {
		p := &Partition{settings: &share.Settings{DeliveriesMax: deliveriesMax}}
		var f Fetch
		p.throttle(&f, &entry{deliveries: 5, firstFetchSize: 100})
		require.Equal(t, want, f.limit, "the sixth of %d deliveries", deliveriesMax)
	}
}
