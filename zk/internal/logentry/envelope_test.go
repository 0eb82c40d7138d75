package logentry

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

func TestEnvelopeFormat(t *testing.T) {
	want := Envelope{Origin: 1, Seq: 2, DigestZxid: 3, Digest: 4}
	entry := append(AppendEnvelope(nil, want), 0xff)
	require.Equal(t, "010000000000000001000000000000000200000000000000030000000000000004ff", hex.EncodeToString(entry))

	got, txn, err := CutEnvelope(entry)
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.Equal(t, []byte{0xff}, txn)

	for _, bad := range [][]byte{nil, entry[:EnvelopeBytes-1], AppendEnvelopeVersion(nil, 3, want)} {
		_, _, err := CutEnvelope(bad)
		require.Error(t, err)
	}
}

func TestNoEntryProvesItsOwnCommit(t *testing.T) {
	entries := []zab.Entry{
		{Zxid: 5, Data: AppendEnvelope(nil, Envelope{DigestZxid: 4})},
		{Zxid: 6, Data: AppendEnvelope(nil, Envelope{DigestZxid: 6})},
	}
	require.EqualValues(t, 4, CommittedIn(2, entries))
}
