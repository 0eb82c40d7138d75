package fetchlimit

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyOneFetchTakesTheLastSpace(t *testing.T) {
	parent := &Limit{BytesMax: 100}
	parent.Add(99)
	clients := make([]*Limit, 8)
	var wg sync.WaitGroup
	for i := range clients {
		clients[i] = &Limit{BytesMax: 100, Parent: parent}
		wg.Go(func() { clients[i].Admit(50) })
	}
	wg.Wait()

	var admitted int64
	for _, client := range clients {
		admitted += client.Bytes()
	}
	require.EqualValues(t, 50, admitted)
	require.EqualValues(t, 149, parent.Bytes())
}
