package txn

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A producer that asks for a new epoch while its transaction is open goes on in that epoch (KIP-360), unless another
// has taken over.
func TestProducerGoesOnAfterAnError(t *testing.T) {
	for _, bumps := range []bool{false, true} {
		d := newDesk(t, nil)
		p := d.init(None, None)
		require.Equal(t, kerr.None, d.join(p, bumps, one))
		require.Equal(t, kerr.ConcurrentTransactions, d.init(p.Producer, p.Epoch).Code)
		d = d.next()
		require.Equal(t, []Markers{{"a", p.Producer, p.Epoch + 1, false, bumps, []Partition{one}}}, d.mark())
		require.Equal(t, Granted{kerr.None, p.Producer, p.Epoch + 1}, d.init(p.Producer, p.Epoch))
		d.init(None, None)
		require.Equal(t, kerr.ProducerFenced, d.init(p.Producer, p.Epoch).Code)
	}
}
