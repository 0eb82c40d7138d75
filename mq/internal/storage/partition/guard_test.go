package partition

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

func txnHeader(epoch int16, sequence int32) *batch.Header {
	return &batch.Header{Attributes: batch.Transactional, ProducerID: 7, ProducerEpoch: epoch, BaseSequence: sequence}
}

func TestWhatInvalidatesAGuard(t *testing.T) {
	h := txnHeader(3, 0)
	for name, c := range map[string]struct {
		event func(*txnGuards)
		want  error
	}{
		"a retry":                    {func(g *txnGuards) { g.take(7, 3, 0) }, nil},
		"an older epoch":             {func(g *txnGuards) { g.take(7, 2, 0) }, nil},
		"a newer epoch":              {func(g *txnGuards) { g.take(7, 4, 0) }, ErrTxnState},
		"its batch":                  {func(g *txnGuards) { g.batchAppended(h) }, ErrTxnState},
		"its marker":                 {func(g *txnGuards) { g.markerAppended(7, 3, false) }, ErrTxnState},
		"its strict marker":          {func(g *txnGuards) { g.markerAppended(7, 4, true) }, ErrTxnState},
		"the previous strict marker": {func(g *txnGuards) { g.markerAppended(7, 3, true) }, nil},
		"the drop of another number": {func(g *txnGuards) { g.drop(7, 99) }, nil},
	} {
		var guards txnGuards
		number := guards.take(7, 3, 0)
		c.event(&guards)
		require.ErrorIs(t, guards.check(h, number, true), c.want, name)
	}
}

func TestGuardNumbersAreNotReused(t *testing.T) {
	var guards txnGuards
	old := guards.take(7, 3, 0)
	guards.dropAll()
	guards.take(7, 3, 0)
	require.ErrorIs(t, guards.check(txnHeader(3, 0), old, true), ErrTxnState)
}

func TestGuardOrdersAnUnknownProducerAcrossWraparound(t *testing.T) {
	var guards txnGuards
	guards.take(7, 3, 0)
	number := guards.take(7, 3, math.MaxInt32)
	require.NoError(t, guards.check(txnHeader(3, math.MaxInt32), number, false))
	require.ErrorIs(t, guards.check(txnHeader(3, 0), number, false), ErrOutOfOrderSequence)
}
