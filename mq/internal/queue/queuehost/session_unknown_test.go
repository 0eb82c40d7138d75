package queuehost

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
)

func TestUnknownPartitionsAreBoundedInSum(t *testing.T) {
	request := &backend.ShareRequest{Epoch: backend.ShareOpen, Parts: make([]backend.ShareAcks, 2*unknownPartsMax)}
	for i := range request.Parts {
		request.Parts[i].Part.Index = int32(i)
	}
	img := &metadata.Image{}

	var borrowed atomic.Int64
	borrowed.Store(unknownPartsShared - unknownPartsMax + unknownPartsOwn) // by other sessions
	first, second := &session{unknownParts: &borrowed}, &session{unknownParts: &borrowed}
	require.Len(t, first.updateParts(request, img), unknownPartsMax)
	require.Len(t, first.updateParts(request, img), unknownPartsMax)

	parts := second.updateParts(request, img)
	require.Len(t, parts, unknownPartsOwn)
	require.Less(t, cap(parts), 2*unknownPartsOwn)

	first.end(endedByBroker)
	require.Len(t, second.updateParts(request, img), unknownPartsMax)
}
