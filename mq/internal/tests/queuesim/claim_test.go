package queuesim

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// loggedStore is a store whose writes succeed at once, and whose calls and responses pass through their encodings.
type loggedStore struct {
	t     *testing.T
	store *sharepartition.Store
	log   []fsm.Record
}

// storeAt100 returns a store with a state that has finished 100 records in epoch 0.
func storeAt100(t *testing.T) *loggedStore {
	s := &loggedStore{t: t, store: sharepartition.NewStore()}
	s.serve(share.Call{Op: share.Claim, Owner: 1, End: 100, State: share.State{Next: 100}})
	return s
}

func (s *loggedStore) serve(c share.Call) share.Response {
	c, err := share.ParseCall(c.Encode())
	require.NoError(s.t, err)
	s.store.Serve(0, 1, &c)
	rd, _ := s.store.Ready()
	for _, w := range rd.Writes {
		s.log = append(s.log, w.Records...)
		s.store.Written(w.ID, 0, kerr.None)
		rd, _ = s.store.Ready()
	}
	resp := rd.Replies[0].Value.(share.Response)
	resp, err = share.ParseResponse(resp.Encode())
	require.NoError(s.t, err)
	return resp
}

// move replaces the store by one that has loaded all but the last lost records.
func (s *loggedStore) move(lost int) {
	s.store = sharepartition.NewStore()
	s.log = s.log[:len(s.log)-lost]
	for _, r := range s.log {
		require.NoError(s.t, s.store.Load(0, r.Key, r.Value))
	}
}

func (s *loggedStore) read() *share.Response { return new(s.serve(share.Call{Op: share.Read})) }

// prepareClaim reads the state, and returns a claim of epoch 2.
func (s *loggedStore) prepareClaim(owner uint64, end int64) share.Call {
	return share.Call{Op: share.Claim, LeaderEpoch: 2, Owner: owner, End: end, Number: share.IfSavedIn(s.read().SavedIn())}
}

func (s *loggedStore) requireState(next int64, epoch int32) {
	s.t.Helper()
	require.Equal(s.t, next, s.read().State.Next)
	require.Equal(s.t, wire.EpochOf(epoch), s.read().SavedIn())
}

func TestRuleClaimFailsIfTheEpochHasChangedSinceItsRead(t *testing.T) {
	nothing := share.Call{Op: share.List}
	reset := share.Call{Op: share.Reset, State: share.State{Next: 50}}
	deposed := share.Call{Op: share.Claim, LeaderEpoch: 1, Owner: 2, End: 100}
	for name, race := range map[string]struct{ beforeRead, afterRead share.Call }{
		"another epoch":  {nothing, deposed},
		"reset":          {nothing, reset},
		"deleted":        {nothing, share.Call{Op: share.Delete}},
		"becoming known": {reset, deposed},
	} {
		for _, moves := range []bool{false, true} {
			s := storeAt100(t)
			s.serve(race.beforeRead)
			claim := s.prepareClaim(3, 10)
			require.Zero(t, s.serve(race.afterRead).Code, name)
			if moves {
				s.move(0)
			}
			before := s.read()
			require.Equal(t, kerr.FencedStateEpoch, s.serve(claim).Code, name)
			require.Equal(t, before, s.read(), name)
			require.Zero(t, s.serve(s.prepareClaim(4, 200)).Code, name)
		}
	}
}

func TestRuleRepeatedClaimCutsOnce(t *testing.T) {
	s := storeAt100(t)
	claim := s.prepareClaim(2, 10)
	require.EqualValues(t, 10, s.serve(claim).State.Next)
	s.serve(share.Call{Op: share.Save, Owner: 2, Number: 1, State: share.State{Next: 30}})
	s.move(0)
	require.Zero(t, s.serve(claim).Code)
	s.requireState(30, 2)
}

func TestRuleCutAndEpochAreOneWrite(t *testing.T) {
	s := storeAt100(t)
	s.serve(s.prepareClaim(2, 10))
	s.move(0)
	s.requireState(10, 2)

	// A second attempt reads the first one's epoch, and so sees no need to cut. Then the store loses that write.
	second := s.prepareClaim(3, 200)
	s.move(1)
	require.Equal(t, kerr.FencedStateEpoch, s.serve(second).Code)
	s.requireState(100, 0)
}

func TestRuleEpochOfAResetStateOnlyFences(t *testing.T) {
	s := storeAt100(t)
	s.serve(s.prepareClaim(2, 100))
	s.serve(share.Call{Op: share.Reset, State: share.State{Next: 150}})
	s.move(0)
	s.requireState(150, -1)
	require.Equal(t, kerr.FencedLeaderEpoch, s.serve(share.Call{Op: share.Claim, LeaderEpoch: 1, Owner: 3}).Code)
}
