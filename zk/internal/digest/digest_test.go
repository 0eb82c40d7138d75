package digest

import (
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// threeVoters is an ensemble of the voters 1, 2 and 3.
type threeVoters struct{}

func (threeVoters) Memberships() zab.Memberships {
	return zab.Memberships{Active: &zab.Membership{Members: []zab.Member{{ID: 1}, {ID: 2}, {ID: 3}}}}
}

func (threeVoters) Votes(id zab.ServerID) bool { return id <= 3 }

func (threeVoters) Quorum(agrees func(zab.ServerID) bool) bool {
	return len(slices.DeleteFunc([]zab.ServerID{1, 2, 3}, agrees)) <= 1
}

// recorder is the Checker of server 1, whose digest at zxid 7 is 70, with what that has asked of its host.
type recorder struct {
	*Checker
	sent      []peer.Work
	snapshots int
	failed    error
}

func newRecorder() *recorder {
	r := new(recorder)
	r.Checker = New(Host{
		ID: 1, Log: slog.New(slog.DiscardHandler), Started: time.Now(), Timeout: time.Hour, Mismatches: new(atomic.Int64),
		Voters:       func() Voters { return threeVoters{} },
		Leads:        func() bool { return true },
		Send:         func(_ zab.ServerID, w *peer.Work) { r.sent = append(r.sent, *w) },
		SendSnapshot: func(zab.SnapshotWanted) { r.snapshots++ },
		Fail:         func(err error) { r.failed = err },
	})
	r.Record(7, 70)
	return r
}

func (r *recorder) receive(from zab.ServerID, digest uint64) {
	r.OnWork(from, &peer.Work{Kind: peer.WorkDigest, Zxid: 7, Seq: digest})
}

func TestQuorumDecidesADispute(t *testing.T) {
	for third, survives := range map[uint64]bool{70: true, 71: false} {
		r := newRecorder()
		r.Compare(&logentry.Envelope{DigestZxid: 7, Digest: 71})
		require.Len(t, r.sent, 2)
		r.receive(2, 71)
		require.True(t, r.Disputed())
		require.NoError(t, r.failed)

		r.receive(3, third)
		require.Equal(t, survives, r.failed == nil)
		require.Equal(t, survives, r.Idle())
	}
}

func TestOnlyVotersDispute(t *testing.T) {
	r := newRecorder()
	r.receive(4, 71)
	require.False(t, r.Disputed())
}

func TestDisputeTimesOutOnlyUnderALeader(t *testing.T) {
	r := newRecorder()
	r.receive(2, 71)
	r.Tick(2*time.Hour, false)
	require.NoError(t, r.failed)
	r.Tick(4*time.Hour, true)
	require.ErrorContains(t, r.failed, "no quorum")
}

func TestSnapshotWaitsForAQuorum(t *testing.T) {
	r := newRecorder()
	r.WantSnapshots([]zab.SnapshotWanted{{To: 3}})
	require.Zero(t, r.snapshots)
	r.receive(2, 70)
	require.Equal(t, 1, r.snapshots)
}

func TestPollWaitsForItsZxid(t *testing.T) {
	r := newRecorder()
	r.OnWork(2, &peer.Work{Kind: peer.WorkPoll, Zxid: 8, Seq: 80})
	require.Empty(t, r.sent)
	r.Record(8, 80)
	r.AnswerPolls()
	require.Equal(t, []peer.Work{{Kind: peer.WorkDigest, Zxid: 8, Seq: 80}}, r.sent)
}
