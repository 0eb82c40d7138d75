package backupwire

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

func TestRequestBytes(t *testing.T) {
	req := Request{Op: Batches, KeepMillis: 1, KeepBytes: 2, Part: Part{Topic: zklayout.ID{15: 3}, Index: 4}, From: 5}
	encoded := req.AppendTo(nil)
	require.Equal(t, "06"+"0000000000000001"+"0000000000000002"+"00000000000000000000000000000003"+"00000004"+"0000000000000005", hex.EncodeToString(encoded))

	var read Request
	require.NoError(t, read.ReadFrom(encoded))
	require.Equal(t, req, read)
	for n := range encoded {
		require.Error(t, read.ReadFrom(encoded[:n]))
	}
}
