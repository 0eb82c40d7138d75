package peer

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

func TestMayVoteWithoutData(t *testing.T) {
	cfg := &servercfg.Config{ID: 1, Servers: []membership.ServerSpec{{ID: 1}, {ID: 2}, {ID: 3}}}
	empty := &Info{Flags: InfoEmpty}
	for name, c := range map[string]struct {
		second *Info
		want   VoteExemption
	}{
		"is empty too":                     {empty, ExemptAsFirst},
		"is absent":                        {nil, NotExempt},
		"has other voters in its settings": {&Info{Flags: InfoEmpty, VotersHash: 1}, NotExempt},
		"was the only voter":               {&Info{Flags: InfoVoters, Voters: []zab.ServerID{2}}, ExemptAsNewcomer},
		"has counted this server's vote":   {&Info{Flags: InfoVoters, Voters: []zab.ServerID{1, 2}}, NotExempt},
		"does not know who has voted":      {&Info{}, NotExempt},
		"has a partial copy":               {&Info{Flags: InfoPartial}, NotExempt},
	} {
		got, _ := MayVoteWithoutData(cfg, empty, map[zab.ServerID]*Info{2: c.second, 3: empty})
		require.Equal(t, c.want, got, "server 2 %s", name)
	}
}

func TestNoExemptionBetweenTwoEnsembles(t *testing.T) {
	cfg := &servercfg.Config{ID: 1, Servers: []membership.ServerSpec{{ID: 1}, {ID: 2}, {ID: 3}}}
	for _, soleVoter := range []zab.ServerID{2, 3} {
		second := Info{Flags: InfoVoters, Voters: []zab.ServerID{soleVoter}}
		third := second
		peers := map[zab.ServerID]*Info{2: &second, 3: &third}
		require.Same(t, peers[soleVoter], findHolder(cfg, peers))

		third.Ensemble[0]++
		require.Nil(t, findHolder(cfg, peers), "sole voter %d", soleVoter)
	}
}
